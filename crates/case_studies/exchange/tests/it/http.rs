//! The service as its traders use it.

use std::{net::SocketAddr, path::Path, sync::Arc};

use axum::{
    Router,
    body::{Body, to_bytes},
    extract::ConnectInfo,
    http::{HeaderMap, Request},
};
use exchange::{Market, Setup, http::Service, journal::JournalFile};
use serde_json::{Value, json};
use service::{Access, PublicUrl, Tokens};
use testkit::Scratch;
use tower_service::Service as _;

mod description;
mod limits;
mod lists;
mod operator;
mod socket;

const TOKENS: &str = "ann 6fd1c0a8f1e94d0b read write\nben 0e5d1f7c66aa4d3c read write\nops 5f6e1f7c66aa4d3c operate\n\
                      eve 71aa1f7c66aa4d3c read";

/// A service without sockets.
struct Site {
    service: Service,
    router: Router,
}

#[derive(Debug)]
struct Response {
    status: u16,
    headers: HeaderMap,
    text: String,
}

fn setup() -> Setup {
    let symbols = ["OAK", "ELM"].map(String::from).to_vec();
    Setup {
        traders: 1,
        symbols,
        max_price: 100_000,
        cash: 1_000_000,
        shares: 500,
    }
}

fn access(tokens: &str) -> Access {
    let access = Access::new(
        PublicUrl::parse("https://example.com/market").unwrap(),
        "exchange-token",
    );

    if tokens.is_empty() {
        access.open_to_everyone()
    } else {
        access.tokens(Tokens::parse(tokens).unwrap())
    }
}

impl Site {
    fn new(service: Service) -> Self {
        Self {
            router: service.router(),
            service,
        }
    }

    fn open(tokens: &str) -> Self {
        Self::new(Service::start(Market::new(setup()).unwrap(), None, access(tokens)).unwrap())
    }

    fn with_journal(path: &Path) -> Self {
        let (journal, market) = JournalFile::open(path, &setup(), |_| {}).unwrap();
        Self::new(Service::start(market, Some(journal), access(TOKENS)).unwrap())
    }

    /// Sends a request such as `POST /orders` with the token of a trader.
    async fn request(&self, trader: &str, what: &str, body: &Value) -> Response {
        let (method, path) = what.split_once(' ').unwrap();
        let token = token(trader);
        let mut request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", "example.com");

        if let Some(token) = token {
            request = request.header("authorization", format!("Bearer {token}"));
        }

        let request = request.header("content-type", "application/json");
        let mut request = request.body(Body::from(body.to_string())).unwrap();
        request
            .extensions_mut()
            .insert(ConnectInfo(SocketAddr::from(([192, 0, 2, 1], 40_000))));

        let (parts, body) = self.router.clone().call(request).await.unwrap().into_parts();
        let text = String::from_utf8(to_bytes(body, 1 << 20).await.unwrap().to_vec()).unwrap();

        Response {
            status: parts.status.as_u16(),
            headers: parts.headers,
            text,
        }
    }

    /// Places an order, and returns the status of the response.
    async fn place(&self, trader: &str, order: &Value) -> u16 {
        self.request(trader, "POST /orders", order).await.status
    }

    async fn get(&self, trader: &str, path: &str) -> Value {
        let response = self.request(trader, &format!("GET {path}"), &Value::Null).await;
        assert_eq!(response.status, 200, "{path}: {}", response.text);
        response.json()
    }
}

impl Response {
    fn json(&self) -> Value {
        serde_json::from_str(&self.text).unwrap()
    }
}

/// The token of a trader; none for the trader without a name.
fn token(trader: &str) -> Option<&'static str> {
    let line = TOKENS
        .lines()
        .find(|line| line.split(' ').next() == Some(trader))?;
    line.split(' ').nth(1)
}

fn order(id: &str, side: &str, price: u32, quantity: u32) -> Value {
    json!({"id": id, "symbol": "OAK", "side": side, "price": price, "quantity": quantity})
}

#[tokio::test]
async fn an_order_counts_once_also_after_a_restart() {
    let directory = Scratch::new().unwrap();
    let path = directory.path().join("x.journal");
    let mut site = Site::with_journal(&path);
    let sell = order("a", "sell", 1_000, 10);
    assert_eq!(site.request("ann", "POST /orders", &sell).await.status, 201);

    // Another trader has ids of their own.
    assert_eq!(
        site.request("ben", "POST /orders", &order("a", "buy", 1_005, 4))
            .await
            .json()["filled"],
        4
    );

    let fund = site
        .request("ben", "POST /orders", &order("b", "buy", 1_005, 4_000))
        .await;

    assert_eq!(
        (fund.status, fund.json()["status"].as_u64()),
        (422, Some(422)),
        "{}",
        fund.text
    );

    for round in 0..3 {
        let again = site.request("ann", "POST /orders", &sell).await;
        assert_eq!(
            (again.status, again.json()["filled"].as_u64()),
            (200, Some(4)),
            "{}",
            again.text
        );

        // It was refused, and is not tried again.
        assert_eq!(
            site.request("ben", "POST /orders", &order("b", "buy", 1_005, 4_000))
                .await
                .text,
            fund.text
        );

        assert_eq!(
            site.request("ann", "POST /orders", &order("a", "sell", 1_001, 10))
                .await
                .status,
            409
        );

        let account = site.get("ben", "/account").await;
        assert_eq!(account["cash"], json!({"free": 996_000, "held": 0}));
        assert_eq!(account["shares"]["OAK"]["free"], 504);

        assert_eq!(
            site.get("ben", "/trades/OAK").await["trades"]
                .as_array()
                .unwrap()
                .len(),
            1
        );

        assert_eq!(
            site.get("ben", "/orders").await["orders"],
            json!([]),
            "the order of ann is hers"
        );

        let state = site.get("ops", "/state").await;
        site.service.close().await;

        assert_eq!(
            site.request("ann", "POST /orders", &order("late", "sell", 1_000, 1))
                .await
                .status,
            503
        );

        site = Site::with_journal(&path);
        assert_eq!(site.get("ops", "/state").await, state, "restart {round}");
    }

    assert_eq!(
        site.request("ann", "DELETE /orders/a", &Value::Null).await.json()["status"],
        "cancelled"
    );
    assert_eq!(site.get("eve", "/book/OAK").await["asks"], json!([]));
}

#[tokio::test]
async fn a_trader_sees_what_becomes_of_the_orders() {
    let site = Site::open(TOKENS);
    for (id, price) in [("a", 1_000), ("b", 1_001), ("c", 1_002)] {
        assert_eq!(
            site.request("ann", "POST /orders", &order(id, "sell", price, 10))
                .await
                .status,
            201
        );
    }

    let changed = site
        .request("ann", "PATCH /orders/c", &json!({"price": 999, "quantity": 5}))
        .await;
    assert_eq!(changed.json()["price"], 999);

    assert_eq!(
        site.request("ben", "POST /orders", &order("x", "buy", 1_000, 12))
            .await
            .json()["value"],
        11_995
    );

    let unnamed = json!({"symbol": "ELM", "side": "buy", "price": 7, "quantity": 1});
    let own = site.request("ann", "POST /orders", &unnamed).await;
    let location = own.headers["location"].to_str().unwrap().to_owned();

    assert_eq!(
        site.request(
            "ann",
            &format!("DELETE {}", &location["/market".len()..]),
            &Value::Null
        )
        .await
        .status,
        200
    );

    let list = async |path: &str| -> Vec<(String, u64, String)> {
        let page = site.get("ann", path).await;
        let orders = page["orders"].as_array().unwrap().iter();
        let text = |value: &Value| value.as_str().unwrap().to_owned();

        orders
            .map(|order| {
                (
                    text(&order["id"]),
                    order["filled"].as_u64().unwrap(),
                    text(&order["status"]),
                )
            })
            .collect()
    };

    let row = |id: &str, filled, status: &str| (id.to_owned(), filled, status.to_owned());
    assert_eq!(list("/orders").await, [row("b", 0, "open"), row("a", 7, "open")]);

    let all = list("/orders?status=all").await;
    assert_eq!(
        all[1..],
        [row("c", 5, "filled"), row("b", 0, "open"), row("a", 7, "open")]
    );
    assert_eq!(all[0].2, "cancelled");

    let first = site.get("ann", "/orders?limit=1").await;
    assert_eq!(
        list(&format!("/orders?limit=1&before={}", first["next"])).await,
        [row("a", 7, "open")]
    );

    // An order never trades with another one of its trader: the resting one leaves the book.
    assert_eq!(
        site.request("ann", "POST /orders", &order("d", "buy", 1_000, 1))
            .await
            .json()["status"],
        "open"
    );

    assert_eq!(site.get("ann", "/orders/a").await["status"], "cancelled");
}

#[tokio::test]
async fn a_cancelled_order_says_why_also_after_a_snapshot() {
    let directory = Scratch::new().unwrap();
    let path = directory.path().join("x.journal");
    let mut site = Site::with_journal(&path);

    site.place("ann", &order("own", "sell", 1_000, 1)).await;
    site.place("ann", &order("asked", "buy", 1_000, 1)).await;
    site.request("ann", "DELETE /orders/asked", &Value::Null).await;
    site.place(
        "ann",
        &json!({"id": "rest", "symbol": "OAK", "side": "buy", "type": "market", "quantity": 1}),
    )
    .await;

    for _ in 0..2 {
        for (id, why) in [
            ("own", "same trader"),
            ("asked", "asked for it"),
            ("rest", "no more shares"),
        ] {
            let order = site.get("ann", &format!("/orders/{id}")).await;
            assert_eq!(order["status"], "cancelled");
            assert!(
                order["reason"]
                    .as_str()
                    .is_some_and(|reason| reason.contains(why)),
                "{order}"
            );
        }

        site.service.close().await;
        let (mut journal, market) = JournalFile::open(&path, &setup(), |_| {}).unwrap();
        journal.compact(&market).unwrap();
        drop(journal);
        site = Site::with_journal(&path);
    }
}

#[tokio::test]
async fn a_write_refuses_what_it_does_not_know() {
    let site = Site::open("");
    let sell = order("a", "sell", 1_000, 10);
    site.place("", &sell).await;

    for (request, body) in [
        ("POST /orders?trder=ann", order("b", "sell", 1_000, 1)),
        ("DELETE /orders/a?quantity=1", Value::Null),
        ("PATCH /orders/a?side=buy", json!({"price": 5, "quantity": 5})),
        (
            "PATCH /orders/a",
            json!({"price": 5, "quantity": 5, "side": "buy"}),
        ),
        ("PATCH /orders/a", json!([5, 5])),
        ("PATCH /trading?symbol=OAK", json!({"paused": true})),
        ("PATCH /trading", json!({"paused": true, "symbol": "OAK"})),
        ("GET /ws?trder=ann", Value::Null),
    ] {
        let response = site.request("", request, &body).await;
        assert_eq!(response.status, 400, "{request}: {}", response.text);
    }

    assert_eq!(site.get("", "/book/OAK").await["asks"], json!([[1_000, 10]]));
    assert_eq!(site.get("", "/trading").await["paused"], false);
}

#[tokio::test]
async fn without_tokens_a_request_names_its_trader() {
    let site = Site::open("");
    assert_eq!(
        site.request("", "POST /orders?trader=ann", &order("a", "sell", 1_000, 10))
            .await
            .status,
        201
    );

    assert_eq!(
        site.request("", "POST /orders?trader=ben", &order("a", "buy", 1_000, 10))
            .await
            .json()["filled"],
        10
    );

    assert_eq!(site.get("", "/account").await["trader"], "anyone");
    assert_eq!(
        site.request("", "GET /account?trader=", &Value::Null)
            .await
            .status,
        400
    );

    let site = Site::open(TOKENS);
    assert_eq!(
        site.request("ann", "GET /account?trader=ben", &Value::Null)
            .await
            .status,
        403
    );

    assert_eq!(
        site.request("eve", "POST /orders", &order("a", "sell", 1_000, 10))
            .await
            .status,
        403
    );

    assert_eq!(site.request("", "GET /book/OAK", &Value::Null).await.status, 401);
}

#[tokio::test]
async fn orders_that_make_no_sense_are_refused_with_a_reason() {
    let site = Site::open(TOKENS);
    let good = order("a", "sell", 1_000, 10);

    let with = |name: &str, value: Value| {
        let mut order = good.clone();
        order[name] = value;
        order
    };

    for (order, status, why) in [
        (with("symbol", json!("FIR")), 422, "no symbol \"FIR\""),
        (with("quantity", json!(0)), 422, "1 share or more"),
        (with("quantity", json!(-1)), 400, "-1"),
        (with("quantity", json!(501)), 422, "enough free cash or shares"),
        (with("price", json!(100_001)), 422, "from 1 to 100000"),
        (with("price", json!(10.5)), 400, "10.5"),
        (with("price", json!(null)), 422, "no price"),
        (with("type", json!("market")), 422, "has no price"),
        (with("type", json!("stop")), 400, "`stop`"),
        (with("id", json!("a/b")), 422, "letters"),
        (with("id", json!("x".repeat(65))), 422, "1 to 64"),
        (with("action", json!("cancel")), 422, "DELETE"),
        (with("time", json!(1)), 400, "`time`"),
        (json!([]), 400, ""),
    ] {
        let response = site.request("ann", "POST /orders", &order).await;
        assert_eq!(response.status, status, "{order}: {}", response.text);

        assert!(
            response.json()["detail"].as_str().unwrap().contains(why),
            "{order}: {}",
            response.text
        );
    }

    assert_eq!(
        site.get("ann", "/account").await["shares"]["OAK"],
        json!({"free": 500, "held": 0})
    );

    let response = site.request("ann", "GET /orders/%ff", &Value::Null).await;
    assert_eq!(
        (response.status, response.json()["status"].as_u64()),
        (400, Some(400))
    );
}

#[tokio::test]
async fn orders_from_many_clients_are_executed_once_each() {
    let directory = Scratch::new().unwrap();
    let clients = 64;
    let site = Arc::new(Site::with_journal(&directory.path().join("x.journal")));

    let tasks = (0..clients).map(|client| {
        let site = Arc::clone(&site);
        tokio::spawn(async move {
            for number in 0..10 {
                // Two clients send each order.
                let id = format!("{}-{number}", client / 2);
                assert!(
                    site.request("ann", "POST /orders", &order(&id, "sell", 1_000, 1))
                        .await
                        .status
                        < 300
                );
            }
        })
    });

    for task in tasks.collect::<Vec<_>>() {
        task.await.unwrap();
    }

    assert_eq!(
        site.get("ann", "/book/OAK").await["asks"],
        json!([[1_000, clients / 2 * 10]])
    );
}
