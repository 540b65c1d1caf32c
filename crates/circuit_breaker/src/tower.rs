//! Layers for [`tower`](https://docs.rs/tower) services: a circuit breaker, and retries with a budget.
//!
//! ```
//! use circuit_breaker::{CallError, CircuitBreaker, tower::CircuitBreakerLayer};
//! use std::time::Duration;
//! use tower_layer::Layer;
//! use tower_service::Service;
//!
//! # #[derive(Clone)] struct Client;
//! # impl Service<&'static str> for Client {
//! #     type Response = String;
//! #     type Error = String;
//! #     type Future = std::future::Ready<Result<String, String>>;
//! #     fn poll_ready(&mut self, _: &mut std::task::Context<'_>) -> std::task::Poll<Result<(), String>> {
//! #         std::task::Poll::Ready(Ok(()))
//! #     }
//! #     fn call(&mut self, _: &'static str) -> Self::Future { std::future::ready(Err("refused".into())) }
//! # }
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() {
//! let breaker = CircuitBreaker::new(2, Duration::from_secs(30));
//! let mut service = CircuitBreakerLayer::new(breaker).layer(Client);
//! assert_eq!(service.call("/").await, Err(CallError::Failed("refused".to_owned())));
//! assert_eq!(service.call("/").await, Err(CallError::Failed("refused".to_owned())));
//! assert!(matches!(service.call("/").await, Err(CallError::Open(_))));
//! # }
//! ```
//!
//! | layer | failures | while the circuit is open |
//! |---|---|---|
//! | [`CircuitBreakerLayer::new`] | `Err` | [`CallError::Open`](crate::CallError::Open) |
//! | `.classify_with(`[`ByStatus`]`)`, for HTTP clients | `Err`, or a status of 500 or above | [`CallError::Open`](crate::CallError::Open) |
//! | [`CircuitBreakerLayer::http`], for HTTP servers and proxies, such as axum's | `Err`, or a status of 500 or above | a 503 response with `Retry-After` |
//!
//! **Readiness.** While the circuit is open, the inner service is not polled for readiness, so no caller waits for
//! it. Callers that are already waiting are woken when the circuit opens.
//! [`Builder::on_not_ready`](crate::Builder::on_not_ready) determines how a call is counted if `poll_ready` fails
//! or the caller stops waiting. Only `call` reserves a probe, so a load balancer can hold on to ready services
//! without blocking recovery.
//!
//! **Dropped calls.** Unless you set [`Builder::on_drop`](crate::Builder::on_drop), the way a dropped future is
//! counted depends on the layer:
//!
//! | layer | the future is dropped by | counts as |
//! |---|---|---|
//! | [`CircuitBreakerLayer::new`], in a client | a timeout around it, because the dependency hangs | a failure |
//! | [`CircuitBreakerLayer::http`], in a server | a client that closes its connection, for example when a user leaves a page | nothing (ignored) |
//!
//! Because a server ignores dropped calls, it needs its own timeout to detect a handler that hangs. Put the timeout
//! inside the circuit breaker, and have it respond with a 5xx status. In axum, this means adding the timeout layer
//! before the circuit breaker layer.
//!
//! **Retries.** Put [`RetryLayer`] outside the circuit breaker. It retries failed calls as far as its [`Budget`]
//! allows, and by default never retries rejected ones.

use clock::PreciseClock;
use tower_layer::Layer;

pub use self::{
    budget::Budget,
    classify::{ByResult, ByStatus, Classify, IgnoreRejections},
    future::ResponseFuture,
    open::{AsError, OnOpen, Unavailable},
    retry::{Retry, RetryFuture, RetryLayer},
    service::CircuitBreakerService,
};
use crate::{CircuitBreaker, Dropped};
pub(crate) use waiting::ReadinessWaiters;

mod budget;
mod classify;
mod future;
mod open;
mod retry;
mod service;
mod waiting;

/// Adds a circuit breaker to services. All services that it wraps share the circuit.
///
/// `Classifier` implements [`Classify`], and decides which results are failures. `OpenPolicy` implements
/// [`OnOpen`], and decides what callers get while the circuit is open.
#[derive(Clone, Debug)]
pub struct CircuitBreakerLayer<Classifier = ByResult, OpenPolicy = AsError, C: clock::Clock = PreciseClock> {
    breaker: CircuitBreaker<C>,
    classifier: Classifier,
    on_open: OpenPolicy,
    on_drop: Dropped,
}

impl<C: clock::Clock> CircuitBreakerLayer<ByResult, AsError, C> {
    /// Creates a layer for clients. Errors and dropped calls count as failures. While the circuit is open, calls
    /// return an error.
    #[must_use]
    pub const fn new(breaker: CircuitBreaker<C>) -> Self {
        Self {
            breaker,
            classifier: ByResult,
            on_open: AsError,
            on_drop: Dropped::Failure,
        }
    }
}

impl<C: clock::Clock> CircuitBreakerLayer<ByStatus, Unavailable, C> {
    /// Creates a layer for HTTP servers. Errors and responses with a status of 500 or above count as failures, and
    /// clients that disconnect are ignored. While the circuit is open, the layer responds with 503.
    #[must_use]
    pub const fn http(breaker: CircuitBreaker<C>) -> Self {
        Self {
            breaker,
            classifier: ByStatus,
            on_open: Unavailable,
            on_drop: Dropped::Ignored,
        }
    }
}

impl<Classifier, OpenPolicy, C: clock::Clock> CircuitBreakerLayer<Classifier, OpenPolicy, C> {
    /// Sets which results count as failures. Pass a [`Classify`], or a closure that takes a
    /// `Result<&Response, &Error>` and returns an `Outcome`.
    #[must_use]
    pub fn classify_with<NewClassifier>(
        self,
        classifier: NewClassifier,
    ) -> CircuitBreakerLayer<NewClassifier, OpenPolicy, C> {
        CircuitBreakerLayer {
            breaker: self.breaker,
            classifier,
            on_open: self.on_open,
            on_drop: self.on_drop,
        }
    }

    /// Sets what callers get while the circuit is open.
    #[must_use]
    pub fn on_open<NewOpenPolicy>(
        self,
        on_open: NewOpenPolicy,
    ) -> CircuitBreakerLayer<Classifier, NewOpenPolicy, C> {
        CircuitBreakerLayer {
            breaker: self.breaker,
            classifier: self.classifier,
            on_open,
            on_drop: self.on_drop,
        }
    }
}

impl<S, Classifier: Clone, OpenPolicy: Clone, C: clock::Clock> Layer<S>
    for CircuitBreakerLayer<Classifier, OpenPolicy, C>
{
    type Service = CircuitBreakerService<S, Classifier, OpenPolicy, C>;

    fn layer(&self, inner: S) -> Self::Service {
        let classifier = self.classifier.clone();
        let on_open = self.on_open.clone();
        CircuitBreakerService::new(inner, self.breaker.clone(), classifier, on_open, self.on_drop)
    }
}
