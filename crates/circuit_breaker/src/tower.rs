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
//! | `.classify_with(`[`ByStatus`]`)`, for HTTP clients | `Err`, a status of 500 or above, or a body that breaks off | [`CallError::Open`](crate::CallError::Open) |
//! | [`CircuitBreakerLayer::http`], for HTTP servers and proxies, such as axum's | `Err`, a status of 500 or above, or a body that breaks off | a 503 response with `Retry-After` |
//!
//! **Bodies.** The HTTP layers wrap the body in a [`ResponseBody`]. A failing status counts at once, and any other
//! response when its body ends, breaks off or is dropped. A probe passes once its body has lasted for a second, so an
//! endless stream can close the circuit. A body that only stalls is no failure, unless a timeout inside the layer
//! turns that into an error. A call is slow only if its headers are. Against a failing status, bodies that have not
//! ended count as successes.
//!
//! If a handler streams the request's body into its response, a client that aborts its upload breaks that response
//! off. Have such a handler end its response without an error, or those clients can open the circuit.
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
//! | the same | a caller that leaves sooner than recent calls took | nothing (ignored) |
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
    body::ResponseBody,
    budget::Budget,
    classify::{AndBody, ByResult, ByStatus, Classify, IgnoreRejections},
    future::ResponseFuture,
    open::{AsError, OnOpen, Unavailable},
    pass_on::PassOn,
    retry::{Retry, RetryFuture, RetryLayer},
    service::CircuitBreakerService,
};
use crate::CircuitBreaker;
use call::Side;
pub(crate) use waiting::ReadinessWaiters;

mod body;
mod budget;
mod call;
mod classify;
mod future;
mod open;
mod pass_on;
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
    side: Side,
}

impl<C: clock::Clock> CircuitBreakerLayer<ByResult, AsError, C> {
    /// Creates a layer for clients. Errors and calls that time out count as failures. While the circuit is open, calls
    /// return an error.
    #[must_use]
    pub const fn new(breaker: CircuitBreaker<C>) -> Self {
        Self {
            breaker,
            classifier: ByResult,
            on_open: AsError,
            side: Side::Client,
        }
    }
}

impl<C: clock::Clock> CircuitBreakerLayer<ByStatus, Unavailable, C> {
    /// Creates a layer for HTTP servers. Errors, responses with a status of 500 or above and bodies that break off
    /// count as failures, and clients that disconnect are ignored.
    /// While the circuit is open, the layer responds with 503.
    #[must_use]
    pub const fn http(breaker: CircuitBreaker<C>) -> Self {
        Self {
            breaker,
            classifier: ByStatus,
            on_open: Unavailable,
            side: Side::Server,
        }
    }
}

impl<OpenPolicy, C: clock::Clock> CircuitBreakerLayer<ByResult, OpenPolicy, C> {
    /// Sets which results count as failures. Pass [`ByStatus`], or a closure that takes a
    /// `Result<&Response, &Error>` and returns an `Outcome`. For HTTP, wrap the closure in [`AndBody`].
    #[must_use]
    pub fn classify_with<Classifier>(
        self,
        classifier: Classifier,
    ) -> CircuitBreakerLayer<Classifier, OpenPolicy, C> {
        self.with_classifier(classifier)
    }
}

impl<OpenPolicy, C: clock::Clock> CircuitBreakerLayer<ByStatus, OpenPolicy, C> {
    /// Sets which results count as failures, apart from bodies that break off. Pass a [`Classify`], or a closure
    /// that takes a `Result<&Response, &Error>` and returns an `Outcome`.
    #[must_use]
    pub fn classify_with<Classifier>(
        self,
        classifier: Classifier,
    ) -> CircuitBreakerLayer<AndBody<Classifier>, OpenPolicy, C> {
        self.with_classifier(AndBody(classifier))
    }
}

impl<Classifier, OpenPolicy, C: clock::Clock> CircuitBreakerLayer<Classifier, OpenPolicy, C> {
    fn with_classifier<NewClassifier>(
        self,
        classifier: NewClassifier,
    ) -> CircuitBreakerLayer<NewClassifier, OpenPolicy, C> {
        CircuitBreakerLayer {
            breaker: self.breaker,
            classifier,
            on_open: self.on_open,
            side: self.side,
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
            side: self.side,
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
        CircuitBreakerService::new(inner, self.breaker.clone(), classifier, on_open, self.side)
    }
}
