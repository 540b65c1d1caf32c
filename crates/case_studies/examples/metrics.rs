//! A service with a limit, a circuit and a cache, whose metrics Prometheus reads.
//!
//! `cargo run -p case_studies --features metrics-0_25 --example metrics -- 8090`, then `curl
//! http://127.0.0.1:8090/price/7` and `curl http://127.0.0.1:8090/metrics`.

use std::{error::Error, sync::Arc};

use axum::{Router, extract::Path, http::StatusCode, routing::get};
use backends::{ErrorKind, telemetry::metrics_0_25 as metrics};
use cache::{Cache, ReadOnly, Reads, Row, Version};
use circuit_breaker::{CallError, CircuitBreaker};
use metrics_exporter_prometheus::PrometheusBuilder;
use rate_limiter::{Limit, RateLimiter};

/// Asks another service for a price, which stands for any call that may fail.
async fn ask(item: u64) -> cache::Result<Row<String>> {
    tokio::task::yield_now().await;

    if item == 0 {
        return Err(cache::Error::new(
            ErrorKind::Unavailable,
            "prices",
            "ask",
            "connection refused",
        ));
    }

    Ok(Row::new(format!("{}.99", item % 100), Version::MAX))
}

/// The routes. Call it once: a process has one recorder.
pub(crate) fn router() -> Result<Router, Box<dyn Error>> {
    // Before all others, since circuits report their state when they are built.
    let recorder = PrometheusBuilder::new().build_recorder();
    let prometheus = recorder.handle();
    metrics::set_global_recorder(recorder)?;

    let limit = Limit::token_bucket("5/min".parse()?)?.named("prices");
    let limiter = Arc::new(RateLimiter::<rate_limiter::Memory<String>>::in_memory(limit));
    let circuit = CircuitBreaker::builder()
        .consecutive_failures(3)
        .name("prices")
        .build()?;

    let prices = ReadOnly::new(Reads::Latest, move |item: u64| {
        let circuit = circuit.clone();
        async move {
            circuit
                .call_async(|| ask(item))
                .await
                .map_err(|error| match error {
                    CallError::Failed(error) => error,
                    CallError::Open(_) => {
                        cache::Error::new(ErrorKind::Unavailable, "prices", "ask", "the circuit is open")
                    }
                })
        }
    });

    let store = cache::Memory::builder().max_capacity(10_000).build()?;
    let cache = Cache::builder(prices, store).name("prices").build()?;

    let price = async move |Path(item): Path<u64>| {
        if !limiter.try_allow("everyone").unwrap_or(false) {
            return Err(StatusCode::TOO_MANY_REQUESTS);
        }
        let price = cache.get(&item).await.map_err(|_| StatusCode::BAD_GATEWAY)?;
        price.ok_or(StatusCode::NOT_FOUND)
    };

    Ok(Router::new()
        .route("/price/{item}", get(price))
        .route("/metrics", get(async move || prometheus.render())))
}

#[tokio::main]
#[expect(clippy::print_stdout, reason = "an example")]
async fn main() -> Result<(), Box<dyn Error>> {
    let port = std::env::args()
        .nth(1)
        .map_or(Ok(8090), |port| port.parse::<u16>())?;
    let listener = tokio::net::TcpListener::bind(("127.0.0.1", port)).await?;
    println!("listening on http://{}", listener.local_addr()?);
    axum::serve(listener, router()?).await?;
    Ok(())
}
