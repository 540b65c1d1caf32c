//! A service that depends on an unreliable upstream service. It uses a fallback during an outage, and reports the
//! state of the circuit.
//!
//! 1. Start it with `cargo run -p circuit_breaker --features tower --example axum_proxy -- 8090`.
//! 2. Run `curl -i http://127.0.0.1:8090/price` a few times.
//! 3. Take the upstream service down with `curl -X POST http://127.0.0.1:8090/upstream/down`, and request the price
//!    again. Post to `/upstream/up` to bring it back.

use std::{
    error::Error,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use axum::{
    Router,
    extract::{Path, State},
    http::StatusCode,
    routing::{get, post},
};
use circuit_breaker::{CallError, CircuitBreaker, tower::CircuitBreakerLayer};
use tokio::{net::TcpListener, time::timeout};

/// A simulated service.
#[derive(Clone, Default)]
struct Upstream {
    is_down: Arc<AtomicBool>,
}

impl Upstream {
    #[expect(clippy::unused_async, reason = "stands for a call over the network")]
    async fn price(&self) -> Result<u32, &'static str> {
        if self.is_down.load(Ordering::Relaxed) {
            Err("connection refused")
        } else {
            Ok(42)
        }
    }
}

type Shared = (CircuitBreaker, Upstream);

/// Requests the price, and falls back to an old one while the circuit is open.
async fn price(State((breaker, upstream)): State<Shared>) -> Result<String, (StatusCode, String)> {
    let ask = async || {
        timeout(Duration::from_secs(1), upstream.price())
            .await
            .unwrap_or(Err("no response in time"))
    };

    match breaker.call_async(ask).await {
        Ok(price) => Ok(format!("{price}\n")),
        Err(CallError::Open(rejection)) => Ok(format!("41 (of yesterday; {rejection})\n")),
        Err(CallError::Failed(error)) => Err((StatusCode::BAD_GATEWAY, format!("{error}\n"))),
    }
}

/// Requests the price without a fallback: while the circuit is open, the layer responds with 503 and
/// `Retry-After`.
async fn order(State((_, upstream)): State<Shared>) -> Result<String, (StatusCode, String)> {
    let price = upstream
        .price()
        .await
        .map_err(|error| (StatusCode::BAD_GATEWAY, format!("{error}\n")))?;
    Ok(format!("ordered for {price}\n"))
}

fn router() -> Result<Router, circuit_breaker::Error> {
    let rule = CircuitBreaker::builder()
        .consecutive_failures(3)
        .open_for(Duration::from_secs(5));
    let orders = CircuitBreakerLayer::http(rule.clone().build()?);

    Ok(Router::new()
        .route("/order", get(order).layer(orders))
        .route("/price", get(price))
        .route(
            "/circuit",
            get(async |State((breaker, _)): State<Shared>| format!("{breaker:#?}\n")),
        )
        .route(
            "/upstream/{state}",
            post(
                async |State((_, upstream)): State<Shared>, Path(state): Path<String>| {
                    upstream.is_down.store(state == "down", Ordering::Relaxed);
                },
            ),
        )
        .with_state((rule.build()?, Upstream::default())))
}

#[tokio::main]
#[expect(clippy::print_stdout, reason = "an example")]
async fn main() -> Result<(), Box<dyn Error>> {
    let port = std::env::args()
        .nth(1)
        .map_or(Ok(8090), |port| port.parse::<u16>())?;
    let listener = TcpListener::bind(("127.0.0.1", port)).await?;
    println!("listening on http://{}", listener.local_addr()?);

    axum::serve(listener, router()?)
        .with_graceful_shutdown(backends::shutdown_signal())
        .await?;

    Ok(())
}
