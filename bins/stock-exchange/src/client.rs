//! A client for the WebSocket of an exchange, which many callers share.
//!
//! One task sends the queued orders in batches. Another one reads the messages of the service, and wakes each
//! caller by the id of its order.

use std::{borrow::Cow, sync::Arc, time::Duration};

use anyhow::{Context, bail, ensure};
use futures_util::{
    SinkExt, StreamExt,
    stream::{SplitSink, SplitStream},
};
use hashbrown::HashMap;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize, Serializer};
use tokio::{
    net::TcpStream,
    sync::{mpsc, oneshot},
    time::timeout,
};
use tokio_tungstenite::{
    WebSocketStream, client_async,
    tungstenite::{Message, client::IntoClientRequest, http::header::AUTHORIZATION},
};
use url::Url;

type Socket = WebSocketStream<TcpStream>;

/// Sends orders, and returns the response to each. Orders that are sent at the same time share a message.
#[derive(Clone, Debug)]
pub(crate) struct SocketClient {
    orders: mpsc::Sender<NewOrder>,
    pending: Arc<Mutex<PendingOrders>>,
}

/// The callers by the ids of their orders; `None` once the connection has ended.
type PendingOrders = Option<HashMap<Box<str>, oneshot::Sender<Response>>>;

/// An order as the service takes it.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct NewOrder {
    pub(crate) id: Box<str>,
    #[serde(serialize_with = "as_text")]
    pub(crate) symbol: Arc<str>,
    pub(crate) side: &'static str,
    pub(crate) price: u32,
    pub(crate) quantity: u32,
}

/// Writes an `Arc<str>` as a plain string.
fn as_text<S: Serializer>(symbol: &str, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_str(symbol)
}

/// The response to an order.
#[derive(Clone, Debug)]
pub(crate) enum Response {
    /// The number of the order among those of its trader.
    Placed(u64),
    /// The reason.
    Refused(Box<str>),
}

/// The fields that the client reads of a message from the service: the trader's orders that have changed,
/// refusals, and order books.
#[derive(Deserialize)]
struct Update<'a> {
    #[serde(default, borrow)]
    orders: Vec<Order<'a>>,
    #[serde(default, borrow)]
    errors: Vec<Failure<'a>>,
    #[serde(default, borrow)]
    books: Vec<Book<'a>>,
}

#[derive(Deserialize)]
struct Order<'a> {
    id: &'a str,
    number: u64,
}

#[derive(Deserialize)]
struct Failure<'a> {
    id: Option<&'a str>,
    #[serde(borrow)]
    detail: Cow<'a, str>,
}

#[derive(Deserialize)]
struct Book<'a> {
    symbol: &'a str,
}

/// The capacity of the queue, and the maximum number of orders in a message.
const MAX_BATCH: usize = 256;
/// How long a server may take to respond at all.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);

impl SocketClient {
    /// Connects as a trader, who has a token or just a name. Needs a Tokio runtime.
    pub(crate) async fn connect(service: &Url, name: &str, token: Option<&str>) -> anyhow::Result<Self> {
        // An empty list of symbols: this connection needs no order books.
        let (sink, stream) = open(service, name, token, Some("")).await?.split();
        let (orders, queue) = mpsc::channel(MAX_BATCH);
        let pending = Arc::new(Mutex::new(Some(HashMap::new())));
        binkit::spawn(send_orders(queue, sink));
        binkit::spawn(dispatch_responses(stream, Arc::clone(&pending)));
        Ok(Self { orders, pending })
    }

    /// Sends an order, and waits for the response.
    pub(crate) async fn place(&self, order: NewOrder) -> anyhow::Result<Response> {
        // The caller is registered first, because the response may come as soon as the order is queued.
        let (sender, response) = oneshot::channel();
        match &mut *self.pending.lock() {
            Some(pending) => pending.insert(order.id.clone(), sender),
            None => bail!("the service has closed the connection"),
        };

        self.orders
            .send(order)
            .await
            .context("the connection was closed")?;
        response.await.context("the service has closed the connection")
    }
}

/// The symbols of a service. They are read from the first message with books, which has all of them.
pub(crate) async fn symbols(service: &Url, name: &str, token: Option<&str>) -> anyhow::Result<Vec<Arc<str>>> {
    let mut socket = open(service, name, token, None).await?;
    let first_books = async {
        while let Some(message) = socket.next().await {
            let Message::Text(text) = message? else { continue };
            let update: Update<'_> = serde_json::from_str(&text).context("the server is not an exchange")?;
            if !update.books.is_empty() {
                return Ok(update.books.iter().map(|book| book.symbol.into()).collect());
            }
        }

        bail!("the service has closed the connection")
    };

    timeout(CONNECT_TIMEOUT, first_books)
        .await
        .context("the service sent no order books in time")?
}

/// Opens a WebSocket that gets the books of `symbols`, separated by commas; `None` stands for all.
async fn open(
    service: &Url,
    name: &str,
    token: Option<&str>,
    symbols: Option<&str>,
) -> anyhow::Result<Socket> {
    ensure!(
        service.scheme() == "http",
        "--url {service}: write it like http://127.0.0.1:8090"
    );

    let mut url = service.clone();
    // This cannot fail, since the scheme is `http`.
    let _ = url.set_scheme("ws");
    url.set_path(&format!("{}/ws", service.path().trim_end_matches('/')));

    if token.is_none() {
        url.query_pairs_mut().append_pair("trader", name);
    }

    if let Some(symbols) = symbols {
        url.query_pairs_mut().append_pair("symbols", symbols);
    }

    let mut request = url.as_str().into_client_request()?;
    if let Some(token) = token {
        request
            .headers_mut()
            .insert(AUTHORIZATION, format!("Bearer {token}").parse()?);
    }

    let connect = async {
        let host = backends::__private::without_brackets(service.host_str().unwrap_or_default());
        let port = service.port_or_known_default().unwrap_or(80);

        let stream = TcpStream::connect((host, port)).await?;
        stream.set_nodelay(true)?;
        let (socket, _response) = client_async(request, stream).await?;
        anyhow::Ok(socket)
    };

    let connected = match timeout(CONNECT_TIMEOUT, connect).await {
        Ok(connected) => connected,
        Err(elapsed) => Err(elapsed.into()),
    };
    connected.with_context(|| {
        format!("--url: no exchange answers at {service}; `stock-exchange serve` starts one")
    })
}

/// Sends the queued orders, as many in a message as are waiting.
async fn send_orders(mut queue: mpsc::Receiver<NewOrder>, mut sink: SplitSink<Socket, Message>) {
    let mut orders = Vec::new();
    while queue.recv_many(&mut orders, MAX_BATCH).await > 0 {
        // Numbers and names can always be written as JSON.
        let text = serde_json::to_string(&orders).unwrap_or_default();
        orders.clear();
        if sink.send(Message::text(text)).await.is_err() {
            return;
        }
    }

    // All clients are dropped, so nobody is left to get an error.
    let _ = sink.close().await;
}

/// Passes each response to the caller that waits for it.
async fn dispatch_responses(mut stream: SplitStream<Socket>, pending: Arc<Mutex<PendingOrders>>) {
    while let Some(Ok(message)) = stream.next().await {
        let Message::Text(text) = message else { continue };
        let Ok(update) = serde_json::from_str::<Update<'_>>(&text) else {
            break;
        };

        let placed = update
            .orders
            .iter()
            .map(|order| (order.id, Response::Placed(order.number)));
        let refused = update
            .errors
            .iter()
            .filter_map(|error| Some((error.id?, Response::Refused((*error.detail).into()))));

        let mut pending = pending.lock();
        let Some(pending) = &mut *pending else { break };

        for (id, response) in placed.chain(refused) {
            // Later changes of an order come as updates too, and find no caller. A caller may also have
            // stopped waiting.
            if let Some(sender) = pending.remove(id) {
                let _ = sender.send(response);
            }
        }
    }

    // Dropping the senders makes all callers that still wait fail.
    *pending.lock() = None;
}
