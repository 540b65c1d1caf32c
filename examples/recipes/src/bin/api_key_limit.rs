//! Limits an axum route by API key, with one quota for all processes: `api_key_limit [STORAGE [ADDRESS]]`.
//! Try `curl -i -H 'x-api-key: demo-ann' http://127.0.0.1:8080/search`.
//!
//! Needs `rate_limiter` (features `fallback`, `redis`, `tower`), `anyhow`, `axum` and `tokio` (`full`).

#![expect(clippy::print_stdout, reason = "an example")]

use std::env;

use axum::{Router, extract::Request, routing::get};
use rate_limiter::{
    Backend, Limit, RateLimiter, Retry,
    connection::{Config, Redis},
    fallback::{Fallback, OnOutage},
    tower::RateLimitLayer,
};
use tokio::net::TcpListener;

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let storage = env::args().nth(1).unwrap_or("memory:".into());
    let address = env::args().nth(2).unwrap_or("127.0.0.1:8080".into());
    let store = rate_limiter::open(&connect(&storage).await?, "api").await?;

    // While the store is down, each of four processes grants a quarter of the quota, instead of all of it.
    let store = Fallback::builder(OnOutage::Local { fraction: 0.25 }).build(store)?;

    // With a name, accounts keep their usage when a release changes the quota.
    let limit: Limit = "100/h sliding-window-log".parse()?;
    let limiter = RateLimiter::new(store, limit.named("searches"));

    let layer = RateLimitLayer::builder(limiter.into_shared(), account).build()?;

    let router = Router::new()
        .route("/search", get(|| async { "results\n" }))
        .layer(layer)
        // Routes that you add after the layer have no quota.
        .route("/health", get(|| async { "ok\n" }));

    let listener = TcpListener::bind(address).await?;
    println!("listening on {}", listener.local_addr()?);
    Ok(axum::serve(listener, router).await?)
}

/// Lets the service start while Redis is down. A database has to be up, because the limiter checks its table.
async fn connect(storage: &str) -> rate_limiter::Result<Backend> {
    match Backend::open(storage).await {
        Err(error) if storage.starts_with("redis") && error.retry() != Retry::Never => {
            println!("starting without the store: {error}");
            Ok(Redis::connect_later(&Config::parse(storage)?)?.into())
        }
        result => result,
    }
}

/// Stands in for your authentication. The layer answers `None` with 403.
///
/// Return the account, not the header. Otherwise a client gets a fresh quota for each key that it invents,
/// and secret keys end up in the store.
fn account(request: &Request) -> Option<String> {
    match request.headers().get("x-api-key")?.to_str().ok()? {
        "demo-ann" => Some("ann".into()),
        "demo-bob" => Some("bob".into()),
        _ => None,
    }
}
