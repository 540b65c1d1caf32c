//! The WebSocket: the books, the trades and the orders of the trader, and requests about them.

use std::{sync::Arc, time::Duration};

use axum::{
    extract::{
        FromRequestParts, Request as HttpRequest, State,
        ws::{CloseFrame, Message, Utf8Bytes, WebSocket, WebSocketUpgrade, close_code},
    },
    http::StatusCode,
};
use futures_util::{FutureExt, SinkExt, StreamExt, stream::SplitStream};
use serde::Serialize;
use service::{News, Problem, Role, request::parameter, response::Answer};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::{
    Inner, Trader,
    message::{OrderRequest, OrderView},
    outbox::{Item, Outbox},
    sequencer::{Books, Reply, Request},
};

/// A WebSocket and its trader.
struct Socket {
    service: Arc<Inner>,
    trader: Arc<str>,
    may_trade: bool,
    /// The symbols whose books it gets; all if there is no list.
    symbols: Option<Vec<u32>>,
    outbox: Arc<Outbox>,
    /// The requests without an answer.
    in_flight: usize,
}

/// The most requests of a client that wait for an answer. Further messages are not read until then.
const IN_FLIGHT: usize = 4_096;
/// The longest message, in bytes.
const LONGEST: usize = 256 << 10;
/// Proxies close silent connections.
const SILENCE: Duration = Duration::from_secs(20);
/// A client that reads nothing for so long is gone.
const PATIENCE: Duration = Duration::from_secs(30);

pub(super) async fn open(
    State(service): State<Arc<Inner>>,
    Trader(trader): Trader,
    request: HttpRequest,
) -> Answer {
    let may_trade = service.access.permit(&request, Role::Write).is_ok();
    let symbols = match parameter(request.uri(), "symbols") {
        None => None,
        Some(names) => {
            let names = names.split(',').filter(|name| !name.is_empty());
            Some(
                names
                    .map(|name| service.known_symbol(name))
                    .collect::<Result<_, _>>()?,
            )
        }
    };

    let (mut parts, _) = request.into_parts();
    let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &()).await;
    let upgrade =
        upgrade.map_err(|_| Problem::new(StatusCode::UPGRADE_REQUIRED, "open this path as a WebSocket"))?;

    let socket = Socket {
        service,
        trader,
        may_trade,
        symbols,
        outbox: Arc::default(),
        in_flight: 0,
    };

    Ok(upgrade
        .max_message_size(LONGEST)
        .on_upgrade(|stream| socket.run(stream)))
}

impl Socket {
    async fn run(mut self, socket: WebSocket) {
        let mut closing = self.service.closing.subscribe();
        let (mut sink, mut stream) = socket.split();
        let mut books = self.service.sequencer.books();
        let wants_books = self.symbols.as_ref().is_none_or(|symbols| !symbols.is_empty());

        if !self.follow().await {
            return;
        }

        let mut silence = interval(SILENCE);
        silence.set_missed_tick_behavior(MissedTickBehavior::Delay);
        silence.reset();

        loop {
            let messages = tokio::select! {
                received = stream.next(), if self.in_flight < IN_FLIGHT => match received {
                    Some(Ok(message)) => {
                        if self.receive(message, &mut stream).await {
                            continue;
                        }
                        break;
                    }
                    _ => break,
                },
                (items, is_behind) = self.outbox.take() => {
                    if is_behind && !self.follow().await {
                        break;
                    }
                    self.updates(&items)
                }
                Some(news) = books.next(), if wants_books => {
                    let (News::State(books) | News::Change(books)) = news;
                    self.books(&books).into_iter().collect()
                }
                _ = silence.tick() => vec![Message::Ping(Default::default())],
                () = async { drop(closing.wait_for(|closing| *closing).await) } => {
                    let last = self.outbox.take().now_or_never().map(|(items, _)| self.updates(&items));
                    let frame = CloseFrame { code: close_code::RESTART, reason: Utf8Bytes::from_static("the service ends") };
                    last.into_iter().flatten().chain([Message::Close(Some(frame))]).collect()
                }
            };

            let is_last = matches!(messages.last(), Some(Message::Close(_)));
            let sending = async {
                for message in messages {
                    sink.feed(message).await?;
                }
                sink.flush().await
            };

            if !matches!(timeout(PATIENCE, sending).await, Ok(Ok(()))) || is_last {
                break;
            }
        }
    }

    /// Asks for all open orders, and for every change from then on.
    async fn follow(&self) -> bool {
        self.service
            .sequencer
            .follow(Arc::clone(&self.trader), Arc::clone(&self.outbox))
            .await
            .is_ok()
    }

    /// Takes a message and those that have arrived behind it. Returns whether the connection stays open.
    async fn receive(&mut self, first: Message, stream: &mut SplitStream<WebSocket>) -> bool {
        let mut requests = Vec::new();
        let mut next = Some(first);

        let mut goes_on = true;
        while let Some(message) = next.take() {
            match message {
                Message::Text(text) => self.parse(&text, &mut requests),
                Message::Binary(_) => self.refuse(None, Problem::bad_request("send text")),
                Message::Close(_) => goes_on = false,
                Message::Ping(_) | Message::Pong(_) => {}
            }

            if goes_on && self.in_flight < IN_FLIGHT {
                match stream.next().now_or_never() {
                    Some(Some(Ok(message))) => next = Some(message),
                    Some(_) => goes_on = false,
                    None => {}
                }
            }
        }

        if requests.is_empty() {
            return goes_on;
        }

        let reply = Reply::Socket(Arc::clone(&self.outbox));
        self.service
            .sequencer
            .submit(Arc::clone(&self.trader), requests, reply)
            .await
            .is_ok()
            && goes_on
    }

    /// Reads a request or a list of them.
    fn parse(&mut self, text: &str, requests: &mut Vec<Request>) {
        let asks = if text.trim_start().starts_with('[') {
            serde_json::from_str::<Vec<OrderRequest>>(text)
        } else {
            serde_json::from_str::<OrderRequest>(text).map(|ask| vec![ask])
        };

        let asks = match asks {
            Ok(asks) => asks,
            Err(error) => {
                return self.refuse(
                    None,
                    Problem::bad_request(format!("this is not a valid order: {error}")),
                );
            }
        };

        for ask in asks {
            let request = if self.may_trade {
                ask.request(&self.service)
            } else {
                Err(Problem::new(
                    StatusCode::FORBIDDEN,
                    "this needs a token with the role write",
                ))
            };

            match request {
                Ok(request) => {
                    self.in_flight += 1;
                    requests.push(request);
                }
                Err(problem) => self.refuse(ask.into_id(), problem),
            }
        }
    }

    /// Answers a request that does not reach the exchange.
    fn refuse(&mut self, id: Option<Box<str>>, problem: Problem) {
        self.in_flight += 1;
        self.outbox.refuse(id, problem);
    }

    /// The messages about orders.
    fn updates(&mut self, items: &[Item]) -> Vec<Message> {
        let mut messages = Vec::new();
        let mut update = Update::default();
        for item in items {
            self.in_flight -= usize::from(matches!(item, Item::Answer(_) | Item::Problem(..)));

            match item {
                Item::Answer(Ok((order, _))) | Item::Change(order) => {
                    update.orders.push(OrderView::new(&self.service, order));
                }
                Item::Answer(Err((id, rejection))) => {
                    update
                        .errors
                        .push(Failure::new(id.as_deref(), &(*rejection).into()));
                }
                Item::Problem(id, problem) => update.errors.push(Failure::new(id.as_deref(), problem)),
                Item::Open(orders) => {
                    // What follows in a message of its own is newer.
                    messages.extend(update.message());
                    let open = orders
                        .iter()
                        .map(|order| OrderView::new(&self.service, order))
                        .collect();

                    messages.extend(
                        Update {
                            open: Some(open),
                            ..Update::default()
                        }
                        .message(),
                    );

                    update = Update::default();
                }
            }
        }

        messages.extend(update.message());
        messages
    }

    /// The message with those of the books that the client wants.
    fn books(&self, books: &Books) -> Option<Message> {
        let is_wanted = |symbol| {
            self.symbols
                .as_ref()
                .is_none_or(|symbols| symbols.contains(symbol))
        };

        let wanted: Vec<_> = books
            .iter()
            .filter(|(symbol, _)| is_wanted(symbol))
            .map(|(_, book)| book.as_str())
            .collect();
        (!wanted.is_empty()).then(|| Message::Text(format!("{{\"books\":[{}]}}", wanted.join(",")).into()))
    }
}

/// A message about orders.
#[derive(Default, Serialize)]
struct Update<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    open: Option<Vec<OrderView<'a>>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    orders: Vec<OrderView<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<Failure<'a>>,
}

/// Why a request was refused.
#[derive(Serialize)]
struct Failure<'a> {
    /// The id of the order, if the request had one.
    id: Option<&'a str>,
    title: &'static str,
    status: u16,
    detail: Box<str>,
}

impl Update<'_> {
    fn message(&self) -> Option<Message> {
        if self.open.is_none() && self.orders.is_empty() && self.errors.is_empty() {
            return None;
        }
        serde_json::to_string(self)
            .ok()
            .map(|text| Message::Text(text.into()))
    }
}

impl<'a> Failure<'a> {
    fn new(id: Option<&'a str>, problem: &Problem) -> Self {
        Self {
            id,
            title: problem.title(),
            status: problem.status().as_u16(),
            detail: problem.detail().into(),
        }
    }
}
