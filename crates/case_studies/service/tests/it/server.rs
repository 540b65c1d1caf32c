//! Slow and silent clients cannot block a server.

use std::{future::pending, io::Write, net::SocketAddr, time::Duration};

use axum::{
    Router,
    body::{Body, Bytes},
    extract::WebSocketUpgrade,
    routing::get,
};
use futures_util::stream;
use service::{
    page::Live,
    server::{Limits, listen, serve},
};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
    sync::mpsc,
    time::timeout,
};

const TIMEOUT: Duration = Duration::from_secs(20);
const GET: &str = "GET / HTTP/1.1\r\n\r\n";
const EVENTS: &str = "GET /events HTTP/1.1\r\n\r\n";
const SOCKET: &str = "GET /socket HTTP/1.1\r\nconnection: upgrade\r\nupgrade: websocket\r\n\
                      sec-websocket-version: 13\r\nsec-websocket-key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n";
/// A text frame of a WebSocket with `hi`, under a mask of zeros.
const FRAME: &[u8] = b"\x81\x82\0\0\0\0hi";
/// Nothing, half a head, half a body, and a whole request that no other follows.
const SLOW_REQUESTS: [&str; 4] = [
    "",
    "GET / HT",
    "POST / HTTP/1.1\r\ncontent-length: 9\r\n\r\nhalf",
    GET,
];

async fn start(routes: Router, limits: Limits) -> SocketAddr {
    let listener = listen(([127, 0, 0, 1], 0).into()).await.unwrap();
    let address = listener.local_addr().unwrap();
    tokio::spawn(serve(listener, routes, limits, Box::pin(pending())));
    address
}

fn routes(live: &Live) -> Router {
    let live = live.clone();
    let echo = async |upgrade: WebSocketUpgrade| {
        upgrade.on_upgrade(async |mut socket| {
            while let Some(Ok(message)) = socket.recv().await {
                let _ = socket.send(message).await;
            }
        })
    };

    Router::new()
        .route("/", get(async || "hello").post(async |body: Bytes| body))
        .route("/events", get(async move || live.events()))
        .route("/socket", get(echo))
}

/// Connects and sends without yielding to the server, so that a slow machine cannot make a request late.
fn send(address: SocketAddr, request: &str) -> TcpStream {
    let mut stream = std::net::TcpStream::connect(address).unwrap();
    stream.write_all(request.as_bytes()).unwrap();
    stream.set_nonblocking(true).unwrap();
    TcpStream::from_std(stream).unwrap()
}

/// Reads until `expected` has arrived. Returns `false` if the server closes the connection before.
async fn receives(stream: &mut TcpStream, expected: &str) -> bool {
    let mut received = Vec::new();
    while !String::from_utf8_lossy(&received).contains(expected) {
        let read = timeout(TIMEOUT, stream.read_buf(&mut received))
            .await
            .expect("the server reacts");
        if !read.is_ok_and(|length| length > 0) {
            return false;
        }
    }
    true
}

/// Opens an event stream and a WebSocket.
async fn open_streams(address: SocketAddr) -> [TcpStream; 2] {
    let mut events = send(address, EVENTS);
    let mut socket = send(address, SOCKET);
    assert!(receives(&mut events, "200 OK").await && receives(&mut socket, "\r\n\r\n").await);
    [events, socket]
}

async fn assert_alive([events, socket]: &mut [TcpStream; 2], live: &Live) {
    live.publish(&"still there").unwrap();
    assert!(receives(events, "still there").await);
    socket.write_all(FRAME).await.unwrap();
    assert!(receives(socket, "hi").await);
}

#[tokio::test]
async fn slow_requests_are_closed_while_streams_go_on() {
    let live = Live::new();
    let address = start(
        routes(&live),
        Limits::default().client_timeout(Duration::from_millis(200)),
    )
    .await;
    let mut streams = open_streams(address).await;

    for mut stream in SLOW_REQUESTS.map(|request| send(address, request)) {
        assert!(!receives(&mut stream, "never sent").await);
    }
    assert_alive(&mut streams, &live).await;
}

#[tokio::test]
async fn at_the_limit_waiting_connections_make_room_and_streams_stay() {
    let live = Live::new();
    let address = start(routes(&live), Limits::default().max_connections(4)).await;
    let mut streams = open_streams(address).await;

    for request in SLOW_REQUESTS {
        let _slow: Vec<TcpStream> = (0..10).map(|_| send(address, request)).collect();
        assert!(receives(&mut send(address, GET), "hello").await, "{request}");
    }
    assert_alive(&mut streams, &live).await;
}

#[tokio::test]
async fn a_server_that_is_full_of_streams_closes_new_connections() {
    let live = Live::new();
    let address = start(routes(&live), Limits::default().max_connections(2)).await;
    let mut streams = open_streams(address).await;

    assert!(!receives(&mut send(address, GET), "hello").await);
    assert_alive(&mut streams, &live).await;
}

#[tokio::test]
async fn a_response_that_is_not_read_is_dropped() {
    // The endless body has a sender, so the channel shows when the server drops it.
    let (sender, mut receiver) = mpsc::channel::<()>(1);
    let weak_sender = sender.downgrade();
    let endless = async move || {
        let sender = weak_sender.upgrade().unwrap();
        sender.try_send(()).unwrap();
        Body::from_stream(stream::unfold(sender, async |sender| {
            Some((std::io::Result::Ok(vec![0; 1 << 16]), sender))
        }))
    };

    let limits = Limits::default().client_timeout(Duration::from_millis(100));
    let _client = send(start(Router::new().route("/", get(endless)), limits).await, GET);
    assert_eq!(timeout(TIMEOUT, receiver.recv()).await, Ok(Some(())));

    drop(sender);
    assert_eq!(timeout(TIMEOUT, receiver.recv()).await, Ok(None));
}
