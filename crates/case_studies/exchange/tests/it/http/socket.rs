//! The WebSocket, over a real connection.

use std::{assert_matches, net::SocketAddr, time::Duration};

use axum::{body::Body, http::Request};
use futures_util::{SinkExt, StreamExt};
use serde_json::{Value, json};
use tokio::{
    net::{TcpListener, TcpStream},
    time::timeout,
};
use tokio_tungstenite::{
    WebSocketStream, client_async,
    tungstenite::{self, Message, client::IntoClientRequest},
};
use tower_service::Service as _;

use super::{Site, TOKENS, description::matches, order, token};

struct Client {
    socket: WebSocketStream<TcpStream>,
    description: Value,
    /// Every state of an order that it was told.
    orders: Vec<Value>,
    /// Every list of books that it was sent, including those that arrived while it waited for an order.
    books: Vec<Value>,
}

async fn serve(site: &Site) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let app = site
        .service
        .router()
        .into_make_service_with_connect_info::<SocketAddr>();

    tokio::spawn(async move { axum::serve(listener, app).await });
    address
}

async fn connect(
    address: SocketAddr,
    path: &str,
    headers: &[(&'static str, &str)],
) -> tungstenite::Result<WebSocketStream<TcpStream>> {
    let mut request = format!("ws://{address}{path}").into_client_request().unwrap();
    for (name, value) in headers {
        request.headers_mut().insert(*name, value.parse().unwrap());
    }
    let stream = TcpStream::connect(address).await.unwrap();
    client_async(request, stream).await.map(|(socket, _)| socket)
}

impl Client {
    async fn open(site: &Site, address: SocketAddr, trader: &str, path: &str) -> Self {
        let token = token(trader).unwrap();
        let socket = connect(address, path, &[("authorization", &format!("Bearer {token}"))])
            .await
            .unwrap();

        Self {
            socket,
            description: site.get("", "/openapi.json").await,
            orders: Vec::new(),
            books: Vec::new(),
        }
    }

    async fn send(&mut self, request: Value) {
        matches(
            &self.description,
            &json!({"anyOf": [
                {"$ref": "#/components/schemas/SocketRequest"},
                {"type": "array", "items": {"$ref": "#/components/schemas/SocketRequest"}},
            ]}),
            &request,
        );

        self.socket
            .send(Message::text(request.to_string()))
            .await
            .unwrap();
    }

    /// The next message with something of this kind.
    async fn next(&mut self, kind: &str) -> Value {
        loop {
            let message = self.socket.next().await.unwrap().unwrap();
            let Message::Text(text) = message else { continue };
            let message: Value = serde_json::from_str(&text).unwrap();

            matches(
                &self.description,
                &json!({"$ref": "#/components/schemas/SocketMessage"}),
                &message,
            );

            self.orders.extend(
                message
                    .get("orders")
                    .and_then(Value::as_array)
                    .into_iter()
                    .flatten()
                    .cloned(),
            );

            self.books.extend(message.get("books").cloned());

            if let Some(found) = message.get(kind) {
                return found.clone();
            }
        }
    }

    /// Waits until an order has this status, and returns how much of it has traded.
    async fn until(&mut self, id: &str, status: &str) -> u64 {
        loop {
            let is_it = |order: &&Value| order["id"] == id && order["status"] == status;
            if let Some(order) = self.orders.iter().find(is_it) {
                return order["filled"].as_u64().unwrap();
            }
            self.next("orders").await;
        }
    }
}

#[tokio::test]
async fn it_takes_orders_and_tells_what_becomes_of_them() {
    let site = Site::open(TOKENS);
    let address = serve(&site).await;

    assert_eq!(
        site.request("ann", "POST /orders", &order("old", "sell", 1_010, 10))
            .await
            .status,
        201
    );

    let mut ann = Client::open(&site, address, "ann", "/ws").await;
    let mut second = Client::open(&site, address, "ann", "/ws?symbols=").await;
    let mut ben = Client::open(&site, address, "ben", "/ws?symbols=ELM,OAK&client=2").await;

    for client in [&mut ann, &mut second] {
        assert_eq!(client.next("open").await[0]["id"], "old");
    }

    assert_eq!(ben.next("open").await, json!([]));

    ann.send(order("a", "sell", 1_000, 10)).await;
    assert_eq!(ann.until("a", "open").await, 0);

    assert_eq!(
        second.until("a", "open").await,
        0,
        "all sockets of a trader have its orders"
    );

    ben.send(json!([
        order("x", "buy", 1_000, 4),
        order("y", "buy", 1_000, 7),
        // A client may repeat members of the order.
        {"action": "cancel", "id": "y", "symbol": "OAK", "side": "buy", "quantity": 7},
    ]))
    .await;
    assert_eq!(ben.until("x", "filled").await, 4);
    assert_eq!(ben.until("y", "cancelled").await, 6);
    assert_eq!(ann.until("a", "filled").await, 10);

    // The final book may have arrived together with the orders.
    let is_final = |books: &Value| {
        let mut books = books.as_array().unwrap().iter();
        books.any(|book| {
            book["symbol"] == "OAK" && book["asks"] == json!([[1_010, 10]]) && book["volume"] == 10
        })
    };
    while !ben.books.iter().any(is_final) {
        ben.next("books").await;
    }

    ben.send(json!({"action": "cancel", "id": "nothing"})).await;

    assert_eq!(
        ben.next("errors").await[0],
        json!({
            "id": "nothing", "title": "Not Found", "status": 404, "detail": "there is no order with this id",
        })
    );

    for (message, status) in [
        ("{", 400),
        (r#"{"action": "cancel", "id": "y", "quantity": 1}"#, 422),
        (
            r#"{"action": "replace", "id": "y", "side": "sell", "price": 1, "quantity": 1}"#,
            422,
        ),
        (&format!("[{}{{}}]", "{},".repeat(10_000)), 413),
        (
            r#"{"id": "z", "symbol": "OAK", "side": "buy", "quantity": 1}"#,
            422,
        ),
    ] {
        ben.socket.send(Message::text(message)).await.unwrap();
        assert_eq!(ben.next("errors").await[0]["status"], status);
    }

    // An error does not repeat a long id.
    let long = json!({"action": "cancel", "id": "x".repeat(100_000)});
    ben.send(long).await;
    assert_eq!(ben.next("errors").await[0]["id"], Value::Null);

    let mut eve = Client::open(&site, address, "eve", "/ws").await;
    eve.send(order("a", "sell", 1_000, 10)).await;
    assert_eq!(eve.next("errors").await[0]["status"], 403);
    assert_eq!(
        site.get("ops", "/accounts").await["total"],
        2,
        "watching opens no account"
    );

    // The service tells its clients that it ends.
    site.service.close().await;

    while let Some(Ok(message)) = ben.socket.next().await {
        if let Message::Close(frame) = message {
            assert_eq!(u16::from(frame.unwrap().code), 1_012);
            return;
        }
    }

    panic!("the socket was not closed");
}

#[tokio::test]
async fn a_slow_reader_gets_the_newest_state_and_every_answer() {
    let site = Site::open(TOKENS);
    let address = serve(&site).await;
    let mut ann = Client::open(&site, address, "ann", "/ws").await;
    assert_eq!(ann.next("open").await, json!([]));

    let sells: Vec<_> = (0..400)
        .map(|id| order(&format!("a{id}"), "sell", 1_000, 1))
        .collect();
    ann.send(json!(sells)).await;
    while site.get("ben", "/book/OAK").await["asks"] != json!([[1_000, 400]]) {}

    // She reads nothing while others change her orders and the books thousands of times.
    for round in 0..40 {
        for (action, price) in [("sell", 2_000), ("buy", 10)] {
            let id = format!("{action}{round}");
            assert_eq!(
                site.request("ben", "POST /orders", &order(&id, action, price, 1))
                    .await
                    .status,
                201
            );

            assert_eq!(
                site.request("ben", &format!("DELETE /orders/{id}"), &Value::Null)
                    .await
                    .status,
                200
            );
        }

        for number in 0..10 {
            let buy = order(&format!("b{round}-{number}"), "buy", 1_000, 1);
            assert_eq!(
                site.request("ben", "POST /orders", &buy).await.json()["filled"],
                1
            );
        }
    }

    for id in ["a0", "a399"] {
        ann.until(id, "filled").await;
    }

    let is_newest = |books: &Value| {
        let mut books = books.as_array().unwrap().iter();
        books.any(|book| book["symbol"] == "OAK" && book["volume"] == 400)
    };
    while !ann.books.iter().any(is_newest) {
        ann.next("books").await;
    }

    assert!(ann.books.len() < 400, "{}", ann.books.len());
}

#[tokio::test]
async fn the_first_message_has_the_open_orders() {
    let site = Site::open("");
    let address = serve(&site).await;

    let mut first = connect(address, "/ws", &[]).await.unwrap();
    // From here on, there are books to send.
    while !first.next().await.unwrap().unwrap().to_string().contains("books") {}

    for _ in 0..20 {
        let mut socket = connect(address, "/ws", &[]).await.unwrap();
        assert_eq!(
            socket.next().await.unwrap().unwrap().to_string(),
            r#"{"open":[]}"#
        );
    }
}

#[tokio::test]
async fn another_site_cannot_open_it() {
    let site = Site::open("");
    let address = serve(&site).await;

    for (origin, is_open) in [("https://example.org", false), ("https://example.com", true)] {
        let opened = connect(address, "/ws", &[("origin", origin)]).await;
        match opened {
            Err(tungstenite::Error::Http(response)) => {
                assert!(!is_open && response.status() == 403, "{origin}");
            }
            other => assert!(is_open && other.is_ok(), "{origin}: {other:?}"),
        }
    }
}

#[tokio::test]
async fn logging_out_closes_the_sockets_of_that_browser_only() {
    let site = Site::open(TOKENS);
    let address = serve(&site).await;
    let log_in = async || {
        let form = Body::from(format!("token={}", token("ann").unwrap()));
        let login = site
            .router
            .clone()
            .call(Request::post("/login").body(form).unwrap())
            .await;
        let cookie = login.unwrap().headers()["set-cookie"].clone();
        cookie.to_str().unwrap().split(';').next().unwrap().to_owned()
    };
    let (here, elsewhere) = (log_in().await, log_in().await);
    let mut ended = connect(address, "/ws?symbols=", &[("cookie", &here)])
        .await
        .unwrap();
    let mut other = connect(address, "/ws?symbols=", &[("cookie", &elsewhere)])
        .await
        .unwrap();
    for socket in [&mut ended, &mut other] {
        assert_eq!(
            socket.next().await.unwrap().unwrap(),
            Message::text(r#"{"open":[]}"#)
        );
    }

    let logout = Request::post("/logout")
        .header("cookie", &here)
        .body(Body::empty());
    let response = site.router.clone().call(logout.unwrap()).await.unwrap();
    assert_eq!(response.status(), 303);

    let last = timeout(Duration::from_secs(15), ended.next()).await.unwrap();
    assert_matches!(&last, Some(Ok(Message::Close(Some(frame)))) if u16::from(frame.code) == 1008);

    let request = order("a", "sell", 1_000, 1).to_string();
    other.send(Message::text(request)).await.unwrap();
    let response = other.next().await.unwrap().unwrap();
    assert!(
        response.to_text().unwrap().contains(r#""status":"open""#),
        "{response}"
    );
}
