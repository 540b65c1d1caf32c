//! Responds with `202 Accepted` once an order is stored, and lets the client poll it: `accept_order [STORAGE]`.
//! Here the warehouse stalls, the client sends its order twice, and another order arrives during shutdown.
//!
//! Needs `saga` (features `http`, and `disk` or a server), `axum`, `reqwest`, `anyhow` and `tokio` (`full`).

#![expect(clippy::print_stdout, reason = "an example")]

use std::{env, time::Duration};

use axum::{
    Router,
    extract::{Path, State},
    http::{Method, StatusCode},
    response::Result,
    routing::put,
};
use saga::{Backend, Call, Engine, Forward, HandlerResult, Saga, SharedEngine};
use tokio::{net::TcpListener, sync::Semaphore};

/// Stands in for a service, which responds once it has a permit.
type Warehouse = Semaphore;
type Orders = SharedEngine<String, Warehouse>;

/// The client chooses the id, so that it can retry. In production, prefix it with the authenticated user.
async fn accept(State(orders): State<Orders>, Path(id): Path<String>, item: String) -> Result<StatusCode> {
    // This returns `false` for a retry, which gets the same response. Another item with the same id is an error.
    orders.start(id, item).await?;
    Ok(StatusCode::ACCEPTED)
}

/// Responds with `running`, `undoing`, `parked`, `completed` or `undone`.
async fn poll(State(orders): State<Orders>, Path(id): Path<String>) -> Result<&'static str> {
    Ok(orders.status(id).await?.ok_or(StatusCode::NOT_FOUND)?.outcome())
}

async fn ship(item: &mut String, warehouse: &Call<Warehouse>) -> HandlerResult {
    let _response = warehouse.acquire().await?;
    // Send the key with your request, because a step may be repeated, even days later. No deadline stops a step that
    // cannot be undone, so the warehouse has to store the key with the shipment.
    println!("shipped {item} for {}", warehouse.key());
    Ok(())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // Shipping cannot be undone, so it is retried for some hours, and then parked.
    let saga = Saga::new([]).pivot([Forward::new("ship", ship)]);

    // In production, open a directory or a server, so that the engine can finish orders after a crash.
    let storage = env::args().nth(1).unwrap_or("memory:".into());
    // Give each kind of saga its own log, because a log runs each id only once.
    let log = saga::open(&Backend::open(&storage).await?, "orders").await?;
    let orders = Engine::builder(saga, Warehouse::new(0), log)
        // Redis and Kafka need a retention. A removed order would ship again, so keep it while a client may repeat it.
        .retention(Duration::from_hours(730 * 24))
        .build()?;

    let app = Router::new().route("/orders/{id}", put(accept).get(poll));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}/orders", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, app.with_state(orders.clone())).into_future());

    send(Method::PUT, &url, 17, "a book").await?;
    send(Method::PUT, &url, 17, "a book").await?;
    send(Method::GET, &url, 17, "").await?;
    orders.services().add_permits(1);

    // Call this on `SIGTERM`. It waits for running orders, and rejects new ones. If some take too long, it
    // returns `Timeout`, and the next process finishes them.
    if let Err(error) = orders.close().await {
        println!("some orders are left to recovery: {error}");
    }

    send(Method::GET, &url, 17, "").await?;
    send(Method::PUT, &url, 18, "a pen").await?;
    send(Method::GET, &url, 18, "").await
}

async fn send(method: Method, url: &str, id: u32, body: &'static str) -> anyhow::Result<()> {
    let client = reqwest::Client::builder().no_proxy().build()?;
    let request = client.request(method.clone(), format!("{url}/{id}"));
    let response = request.body(body).send().await?;
    println!("{method} {id}: {} {}", response.status(), response.text().await?);
    Ok(())
}
