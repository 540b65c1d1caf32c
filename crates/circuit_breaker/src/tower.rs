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
//! | `.classify_with(`[`ByStatus`]`)` | `Err`, and responses with a status of 500 or above: for HTTP clients | [`CallError::Open`](crate::CallError::Open) |
//! | [`CircuitBreakerLayer::http`] | `Err`, and a status of 500 or above | a 503 response with `Retry-After`: for HTTP servers and proxies, such as axum's |
//!
//! **Readiness.** While the circuit is open, the inner service is not polled for readiness, so no caller
//! waits for it. Callers that are waiting when the circuit opens are woken.
//! [`Builder::on_not_ready`](crate::Builder::on_not_ready) determines how an error instead of readiness is
//! counted, and a caller that stopped waiting. A probe is reserved only by the call itself, so a load
//! balancer may hold services that are ready.
//!
//! **Dropped calls.** How a dropped future is counted depends on the side of the circuit, unless
//! [`Builder::on_drop`](crate::Builder::on_drop) is set:
//!
//! | layer | the future is dropped by | counts as |
//! |---|---|---|
//! | [`CircuitBreakerLayer::new`], in a client | a timeout around it: the dependency hangs | a failure |
//! | [`CircuitBreakerLayer::http`], in a server | a client that closes its connection, for example when a user leaves a page | nothing |
//!
//! A server that hangs is then detected only by its own timeout. Put the timeout inside of the circuit,
//! with a status of 500 or above: in axum, add the layer with the timeout before the one with the circuit.
//!
//! **Retries.** [`RetryLayer`] goes outside of the circuit. It repeats failed calls, never rejected ones, and
//! no more than its [`Budget`] allows.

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
#[doc(hidden)]
#[expect(deprecated, reason = "the former names stay at their paths")]
pub use crate::deprecated::tower::{Guarded, Judge, MadeCalls};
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
/// `Classifier` is the [`Classify`] that decides which results are failures. `OpenPolicy` is the [`OnOpen`]
/// that decides what callers get while the circuit is open.
#[derive(Clone, Debug)]
pub struct CircuitBreakerLayer<Classifier = ByResult, OpenPolicy = AsError, C: clock::Clock = PreciseClock> {
    breaker: CircuitBreaker<C>,
    classifier: Classifier,
    on_open: OpenPolicy,
    on_drop: Dropped,
}

impl<C: clock::Clock> CircuitBreakerLayer<ByResult, AsError, C> {
    /// For clients: an `Err` of the service and a dropped call are failures, and an open circuit is an error.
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
    /// For servers: a response with a status of 500 or above is also a failure, and a client that disconnects
    /// is ignored. While the circuit is open, the response is 503.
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
    /// Sets how results are classified: by a [`Classify`], or a closure over `Result<&Response, &Error>`.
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
