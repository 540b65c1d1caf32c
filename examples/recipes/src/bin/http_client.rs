//! An HTTP client with a circuit breaker, a timeout, retries and concurrent requests. A 404 is no failure.
//!
//! Needs `circuit_breaker` (feature `tokio`), `anyhow`, `reqwest`, `tokio` (`full`), and `axum` for the stand-in.

#![expect(clippy::print_stdout, reason = "an example")]

use std::time::Duration;

use axum::{Router, routing::get};
use circuit_breaker::{CallError, CircuitBreaker, TokioClock};
use reqwest::{Client, Error, StatusCode};
use tokio::{net::TcpListener, time::sleep, try_join};

/// Create one client and share it, so that all calls use the same circuit.
pub(crate) struct Catalog {
    url: String,
    http: Client,
    breaker: CircuitBreaker,
}

impl Catalog {
    pub(crate) fn new(url: String) -> anyhow::Result<Self> {
        // This timeout is inside the breaker's call, so it counts as a failure.
        let http = Client::builder().timeout(Duration::from_secs(5)).build()?;
        let breaker = CircuitBreaker::builder()
            .consecutive_failures(5)
            .open_for(Duration::from_secs(30))
            .clock(TokioClock::new())
            .build()?;
        Ok(Self { url, http, breaker })
    }

    /// Returns the name and the price of a product, or `None` if there is no such product.
    pub(crate) async fn product(&self, id: u64) -> Result<Option<(String, String)>, CallError<Error>> {
        let both = || async { try_join!(self.get("names", id), self.get("prices", id)) };

        // Retry only requests that are safe to repeat, and stop once the circuit is open.
        let mut delays = [100, 400].map(Duration::from_millis).into_iter();
        loop {
            match (self.breaker.call_async(both).await, delays.next()) {
                (Err(CallError::Failed(error)), Some(delay)) if is_transient(&error) => sleep(delay).await,
                (result, _) => return result.map(|(name, price)| name.zip(price)),
            }
        }
    }

    async fn get(&self, path: &str, id: u64) -> Result<Option<String>, Error> {
        let response = self.http.get(format!("{}/{path}/{id}", self.url)).send().await?;

        // Return `Ok` for each status that a user's input can cause, or one user can open the circuit for all.
        if response.status() == StatusCode::NOT_FOUND {
            return Ok(None);
        }
        response.error_for_status()?.text().await.map(Some)
    }
}

fn is_transient(error: &Error) -> bool {
    error.status().is_none_or(|status| status.is_server_error())
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // Stands in for the service that you call.
    let service = Router::new()
        .route("/names/1", get("tea"))
        .route("/prices/1", get("4.50"));
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let url = format!("http://{}", listener.local_addr()?);
    tokio::spawn(axum::serve(listener, service).into_future());

    let catalog = Catalog::new(url)?;
    for id in [1, 2] {
        println!("product {id}: {:?}", catalog.product(id).await?);
    }
    Ok(())
}
