//! The WebSocket of a trader: it takes requests about orders, and sends their outcomes, later changes of the
//! orders, and the books.
//!
//! One task serves a connection. It passes requests to the *sequencer*, the thread that executes all orders,
//! and finds their outcomes in its [`Outbox`].

use std::{sync::Arc, time::Duration};

use axum::{
    extract::{
        FromRequestParts, Request as HttpRequest, State,
        ws::{CloseFrame, Message, Utf8Bytes, WebSocket, WebSocketUpgrade, close_code},
    },
    http::{StatusCode, Uri},
    response::Response,
};
use futures_util::{
    FutureExt, SinkExt, StreamExt,
    stream::{SplitSink, SplitStream},
};
use serde::Serialize;
use service::{
    Login, Problem, Role, Update,
    openapi::resembles,
    request::{form, json, parameter},
};
use tokio::time::{MissedTickBehavior, interval, timeout};

use super::{
    context::{App, Context, Trader},
    order_request::OrderRequest,
    outbox::{Item, Outbox},
    publisher::Books,
    request::{Refused, Request},
    view::OrderView,
};

/// The state of one connection.
struct Socket {
    app: Arc<Context>,
    trader: Arc<str>,
    /// Whether the client has the role `write`. Without it, every request is refused.
    may_trade: bool,
    /// The connection ends when its browser logs out.
    login: Login,
    /// The symbols whose books it gets; `None` for all.
    symbols: Option<Vec<u32>>,
    outbox: Arc<Outbox>,
    /// The number of requests whose outcome has not been sent yet, including the refused ones.
    in_flight: usize,
}

/// While this many requests are in flight, no further message is read.
const MAX_IN_FLIGHT: usize = 4_096;
/// The maximum length of a message, in bytes.
const MAX_MESSAGE_LEN: usize = 256 << 10;
/// The maximum number of requests in one message. More valid requests would not fit into `MAX_MESSAGE_LEN`.
/// The limit is for short invalid ones, each of which causes an error that is longer than itself.
const MAX_REQUESTS_PER_MESSAGE: usize = 10_000;
/// Proxies close silent connections.
const PING_INTERVAL: Duration = Duration::from_secs(20);
/// A client that reads nothing for so long is gone.
const SEND_TIMEOUT: Duration = Duration::from_secs(30);
const LOGGED_OUT: &str = "this browser has logged out";

/// The handler of `/ws`.
pub(super) async fn open(
    State(app): App,
    Trader(trader): Trader,
    request: HttpRequest,
) -> Result<Response, Problem> {
    refuse_misspelt_parameters(request.uri())?;

    let socket = Socket {
        may_trade: app.access.permit(&request, Role::Write).is_ok(),
        login: app.access.login_of(request.headers()),
        symbols: wanted_symbols(&app, request.uri())?,
        app,
        trader,
        outbox: Arc::default(),
        in_flight: 0,
    };

    let (mut parts, _) = request.into_parts();
    let upgrade = WebSocketUpgrade::from_request_parts(&mut parts, &())
        .await
        .map_err(|_| Problem::new(StatusCode::UPGRADE_REQUIRED, "open this path as a WebSocket"))?;

    // A whole frame is buffered before the length of its message is checked, so both need the limit.
    let upgrade = upgrade
        .max_message_size(MAX_MESSAGE_LEN)
        .max_frame_size(MAX_MESSAGE_LEN);
    Ok(upgrade.on_upgrade(|connection| socket.run(connection)))
}

/// With a misspelt `trader`, the socket would place orders for another trader. Other parameters do no harm.
fn refuse_misspelt_parameters(uri: &Uri) -> Result<(), Problem> {
    const PARAMETERS: [&str; 2] = ["trader", "symbols"];

    let mut pairs: Vec<&str> = uri.query().unwrap_or_default().split('&').collect();
    pairs.retain(|pair| {
        let name = pair.split('=').next().unwrap_or_default();
        PARAMETERS.iter().any(|known| resembles(name, known))
    });
    form(pairs.join("&").as_bytes(), &PARAMETERS).map(drop)
}

/// The symbols that the parameter `symbols` lists; `None` without the parameter.
fn wanted_symbols(app: &Context, uri: &Uri) -> Result<Option<Vec<u32>>, Problem> {
    let Some(names) = parameter(uri, "symbols") else {
        return Ok(None);
    };

    let mut symbols = Vec::new();
    for name in names.split(',').filter(|name| !name.is_empty()) {
        symbols.push(app.known_symbol(name)?);
    }
    Ok(Some(symbols))
}

impl Socket {
    /// Serves the connection until the client leaves, logs out or stops reading, or the service ends.
    async fn run(mut self, connection: WebSocket) {
        let (mut sink, mut stream) = connection.split();
        let mut closing = self.app.closing.subscribe();
        let mut login = self.login.clone();
        let mut books = self.app.sequencer.books();
        // An empty list of symbols asks for no books at all.
        let wants_books = self.symbols.as_ref().is_none_or(|symbols| !symbols.is_empty());

        let mut ping = interval(PING_INTERVAL);
        ping.set_missed_tick_behavior(MissedTickBehavior::Delay);
        // Skip the first tick, which would come at once.
        ping.reset();

        if self.subscribe().await.is_err() {
            return;
        }
        // The first message has the open orders. Books and requests wait until it is sent.
        let mut has_sent_open_orders = false;

        let (code, reason) = loop {
            let may_read = has_sent_open_orders && self.in_flight < MAX_IN_FLIGHT;
            // Each branch yields the messages to send, unless it continues or leaves the loop.
            let messages = tokio::select! {
                received = stream.next(), if may_read => {
                    let Some(Ok(message)) = received else { return };
                    let stays_open = self.receive(message, &mut stream).await;
                    if !stays_open {
                        return;
                    }
                    continue;
                }
                (items, is_behind) = self.outbox.take() => {
                    // The outbox has dropped changes, so ask for all open orders again.
                    if is_behind && self.subscribe().await.is_err() {
                        return;
                    }
                    // No request is read before this, so the first items in the outbox are the open orders.
                    has_sent_open_orders = true;
                    self.order_messages(&items)
                }
                Some(update) = books.next(), if has_sent_open_orders && wants_books => {
                    // Both kinds of update are lists of books, and are sent alike.
                    let (Update::State(books) | Update::Change(books)) = update;
                    self.books_message(&books).into_iter().collect()
                }
                _ = ping.tick() => vec![Message::Ping(Default::default())],
                () = closing.wait_for(|closing| *closing).map(drop) => {
                    break (close_code::RESTART, "the service is shutting down");
                }
                () = login.ended() => break (close_code::POLICY, LOGGED_OUT),
            };

            let is_sent = send(&mut sink, messages).await;
            if !is_sent {
                return;
            }
        };

        // The connection ends here, so it does not matter whether the client takes these messages.
        send(&mut sink, self.last_messages(code, reason)).await;
    }

    /// Requests all open orders, and every change from then on. Fails if the service has ended.
    async fn subscribe(&self) -> backends::Result<()> {
        let trader = Arc::clone(&self.trader);
        self.app
            .sequencer
            .subscribe(trader, Arc::clone(&self.outbox))
            .await
    }

    /// Submits the requests in a message, together with those in the messages that have arrived behind it.
    /// Returns whether the connection stays open.
    async fn receive(&mut self, first: Message, stream: &mut SplitStream<WebSocket>) -> bool {
        let mut requests = Vec::new();
        let mut is_open = self.read_message(first, &mut requests);
        while is_open && self.in_flight < MAX_IN_FLIGHT {
            let Some(received) = stream.next().now_or_never() else {
                break;
            };
            is_open = match received {
                Some(Ok(message)) => self.read_message(message, &mut requests),
                _ => false,
            };
        }

        if requests.is_empty() {
            return is_open;
        }

        let trader = Arc::clone(&self.trader);
        let submitted = self
            .app
            .sequencer
            .submit(trader, requests, Arc::clone(&self.outbox))
            .await;
        is_open && submitted.is_ok()
    }

    /// Adds the valid requests of a message to `requests`, and refuses the others. Returns whether the
    /// connection stays open.
    fn read_message(&mut self, message: Message, requests: &mut Vec<Request>) -> bool {
        let parsed = match message {
            Message::Text(text) => parse(&text),
            Message::Binary(_) => Err(Problem::bad_request(
                "binary WebSocket messages are not supported; send JSON as text",
            )),
            Message::Ping(_) | Message::Pong(_) => return true,
            Message::Close(_) => return false,
        };

        match parsed {
            Ok(list) => {
                self.in_flight += list.len();
                for request in list {
                    match self.validate(&request) {
                        Ok(valid) => requests.push(valid),
                        Err(problem) => self.refuse(request.into_id(), problem),
                    }
                }
            }
            Err(problem) => {
                // The refusal passes through the outbox as an outcome, which `order_messages` subtracts.
                self.in_flight += 1;
                self.refuse(None, problem);
            }
        }

        true
    }

    fn validate(&self, request: &OrderRequest) -> Result<Request, Problem> {
        // A request may be read before the loop notices the logout.
        if self.login.has_ended() {
            return Err(Problem::new(StatusCode::UNAUTHORIZED, LOGGED_OUT));
        }
        if !self.may_trade {
            return Err(Problem::new(
                StatusCode::FORBIDDEN,
                "this needs a token with the role write",
            ));
        }
        request.validate(&self.app)
    }

    /// Refuses a request that does not reach the sequencer.
    fn refuse(&self, id: Option<Box<str>>, problem: Problem) {
        self.outbox.push_outcome(Err(Refused { id, problem }));
    }

    /// Encodes the items of the outbox.
    fn order_messages(&mut self, items: &[Item]) -> Vec<Message> {
        // Each outcome completes one request.
        self.in_flight -= items
            .iter()
            .filter(|item| matches!(item, Item::Outcome(_)))
            .count();

        let symbols = &self.app.symbols;
        let mut messages = Vec::new();
        let mut update = OrderUpdate::default();
        for item in items {
            match item {
                Item::Outcome(Ok(accepted)) => update.orders.push(OrderView::new(symbols, &accepted.order)),
                Item::Outcome(Err(refused)) => update.errors.push(ErrorView::new(refused)),
                Item::Change(order) => update.orders.push(OrderView::new(symbols, order)),
                Item::OpenOrders(orders) => {
                    // The open orders get a message of their own, so that the client can tell the changes
                    // before them from those after them.
                    update.flush(&mut messages);
                    update.open = Some(
                        orders
                            .iter()
                            .map(|order| OrderView::new(symbols, order))
                            .collect(),
                    );
                    update.flush(&mut messages);
                }
            }
        }

        update.flush(&mut messages);
        messages
    }

    /// The message with those of the books that the client wants; `None` if it wants none of them.
    fn books_message(&self, books: &Books) -> Option<Message> {
        let wanted: Vec<_> = books
            .iter()
            .filter(|(symbol, _)| self.wants_book(*symbol))
            .map(|(_, book)| book.as_str())
            .collect();
        if wanted.is_empty() {
            return None;
        }

        // The books are JSON already, so they are only joined.
        Some(Message::text(format!(r#"{{"books":[{}]}}"#, wanted.join(","))))
    }

    fn wants_book(&self, symbol: u32) -> bool {
        self.symbols
            .as_ref()
            .is_none_or(|symbols| symbols.contains(&symbol))
    }

    /// What is still in the outbox at the end, and the frame that closes the connection.
    fn last_messages(&mut self, code: u16, reason: &'static str) -> Vec<Message> {
        // Take what is there without waiting. It no longer matters whether the outbox has dropped changes.
        let (items, _) = self.outbox.take().now_or_never().unwrap_or_default();
        let mut messages = self.order_messages(&items);

        let reason = Utf8Bytes::from_static(reason);
        messages.push(Message::Close(Some(CloseFrame { code, reason })));
        messages
    }
}

/// Reads a request or a list of them.
fn parse(text: &str) -> Result<Vec<OrderRequest>, Problem> {
    if !text.trim_start().starts_with('[') {
        return Ok(vec![json(text.as_bytes())?]);
    }

    let list: Vec<OrderRequest> = json(text.as_bytes())?;
    if list.len() > MAX_REQUESTS_PER_MESSAGE {
        let detail = format!("a message must contain at most {MAX_REQUESTS_PER_MESSAGE} requests");
        return Err(Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail));
    }
    Ok(list)
}

/// Sends messages, and returns whether the client has taken them in time.
async fn send(sink: &mut SplitSink<WebSocket, Message>, messages: Vec<Message>) -> bool {
    let sending = async {
        for message in messages {
            sink.feed(message).await?;
        }
        sink.flush().await
    };
    matches!(timeout(SEND_TIMEOUT, sending).await, Ok(Ok(())))
}

/// A message about orders.
#[derive(Default, Serialize)]
struct OrderUpdate<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    open: Option<Vec<OrderView<'a>>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    orders: Vec<OrderView<'a>>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    errors: Vec<ErrorView<'a>>,
}

impl OrderUpdate<'_> {
    /// Appends this update to `messages`, unless it is empty, and begins a new one.
    fn flush(&mut self, messages: &mut Vec<Message>) {
        if self.open.is_none() && self.orders.is_empty() && self.errors.is_empty() {
            return;
        }

        // Numbers and names can always be written as JSON.
        messages.extend(serde_json::to_string(self).map(Message::text));
        *self = Self::default();
    }
}

/// Why a request was refused.
#[derive(Serialize)]
struct ErrorView<'a> {
    /// The id of the order, if the request had one.
    id: Option<&'a str>,
    title: &'static str,
    status: u16,
    detail: &'a str,
}

impl<'a> ErrorView<'a> {
    fn new(Refused { id, problem }: &'a Refused) -> Self {
        Self {
            id: id.as_deref(),
            title: problem.title(),
            status: problem.status().as_u16(),
            detail: problem.detail(),
        }
    }
}
