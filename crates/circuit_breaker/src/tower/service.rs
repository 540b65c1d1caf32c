//! A tower service with a circuit breaker.
//!
//! While the circuit is open, `poll_ready` does not poll the inner service, and `call` rejects. A caller that
//! waits for the inner service registers with the circuit, which wakes it when it opens.

use std::{
    fmt,
    task::{Context, Poll},
};

use clock::{Clock, PreciseClock};
use tower_service::Service;

use super::{
    classify::{ByResult, Classify},
    future::ResponseFuture,
    open::{AsError, OnOpen},
    waiting::ReadinessWaiters,
};
use crate::{CircuitBreaker, Dropped, Outcome};

/// A service with a circuit breaker, created by [`CircuitBreakerLayer`](super::CircuitBreakerLayer). Clones
/// share the circuit.
pub struct CircuitBreakerService<S, J = ByResult, O = AsError, C: Clock = PreciseClock> {
    inner: S,
    breaker: CircuitBreaker<C>,
    classifier: J,
    on_open: O,
    /// How a dropped call is counted, unless the circuit has a setting for it.
    on_drop: Dropped,
    readiness: Readiness,
}

/// The readiness of the inner service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Readiness {
    /// It was not polled.
    Unknown,
    /// It was polled, and the caller with this number waits.
    Awaited(u64),
    Ready,
    /// It was not polled, because the circuit was open.
    Skipped,
}

impl<S, J, O, C: Clock> CircuitBreakerService<S, J, O, C> {
    pub(super) const fn new(
        inner: S,
        breaker: CircuitBreaker<C>,
        classifier: J,
        on_open: O,
        on_drop: Dropped,
    ) -> Self {
        Self {
            inner,
            breaker,
            classifier,
            on_open,
            on_drop,
            readiness: Readiness::Unknown,
        }
    }

    /// The circuit breaker.
    pub const fn breaker(&self) -> &CircuitBreaker<C> {
        &self.breaker
    }

    /// Sets the readiness, and removes the waiting caller if there is one.
    fn set_readiness(&mut self, readiness: Readiness) {
        if let Readiness::Awaited(number) = self.readiness {
            self.breaker.circuit.waiting.leave(number);
        }
        self.readiness = readiness;
    }

    /// Counts a call that was not made because the service was not ready. The outcome is the setting
    /// `on_not_ready`, or else `default`.
    fn count_not_ready(&self, default: Outcome) {
        if let Ok(permit) = self.breaker.try_acquire() {
            permit.record(self.breaker.circuit.settings.on_not_ready.unwrap_or(default));
        }
    }
}

impl<S, J, O, C, Request> Service<Request> for CircuitBreakerService<S, J, O, C>
where
    S: Service<Request>,
    J: Classify<S::Response, S::Error> + Clone,
    O: OnOpen<S::Response, S::Error> + Clone,
    C: Clock,
{
    type Response = S::Response;
    type Error = O::Error;
    type Future = ResponseFuture<S::Future, S::Response, J, O, O::Error, C>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), O::Error>> {
        // Reports readiness, so that the caller goes on to `call`, which rejects.
        if self.breaker.circuit.is_open() {
            self.set_readiness(Readiness::Skipped);
            return Poll::Ready(Ok(()));
        }

        match self.inner.poll_ready(context) {
            Poll::Ready(Ok(())) => {
                self.set_readiness(Readiness::Ready);
                Poll::Ready(Ok(()))
            }
            Poll::Ready(Err(error)) => {
                self.set_readiness(Readiness::Unknown);
                self.count_not_ready(Outcome::Failure);
                Poll::Ready(Err(self.on_open.failed(error)))
            }
            Poll::Pending => {
                let number = match self.readiness {
                    Readiness::Awaited(number) => number,
                    _ => ReadinessWaiters::number(),
                };

                self.readiness = Readiness::Awaited(number);
                self.breaker.circuit.waiting.enter(number, context.waker());

                // The circuit may have opened before this caller was registered for wake-ups.
                if self.breaker.circuit.is_open() {
                    self.set_readiness(Readiness::Skipped);
                    return Poll::Ready(Ok(()));
                }
                Poll::Pending
            }
        }
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let was_skipped = self.readiness == Readiness::Skipped;
        self.set_readiness(Readiness::Unknown);

        if was_skipped {
            // The inner service was not polled for readiness, so it must not be called, even if the circuit
            // is no longer open.
            let rejection = self.breaker.circuit.reject_now();
            return ResponseFuture::rejected(self.on_open.reject(rejection));
        }

        match self.breaker.try_acquire_owned() {
            Ok(permit) => {
                let permit = permit.dropped_as(self.on_drop);
                let future = self.inner.call(request);
                ResponseFuture::calling(future, permit, self.classifier.clone(), self.on_open.clone())
            }
            Err(rejection) => ResponseFuture::rejected(self.on_open.reject(rejection)),
        }
    }
}

/// A clone starts without readiness, which belongs to the instance that was polled.
impl<S: Clone, J: Clone, O: Clone, C: Clock> Clone for CircuitBreakerService<S, J, O, C> {
    fn clone(&self) -> Self {
        let classifier = self.classifier.clone();
        let on_open = self.on_open.clone();

        Self::new(
            self.inner.clone(),
            self.breaker.clone(),
            classifier,
            on_open,
            self.on_drop,
        )
    }
}

impl<S, J, O, C: Clock> Drop for CircuitBreakerService<S, J, O, C> {
    fn drop(&mut self) {
        // The caller has given up waiting for the service.
        if matches!(self.readiness, Readiness::Awaited(_)) {
            self.set_readiness(Readiness::Unknown);
            let is_failure = self.on_drop == Dropped::Failure;
            self.count_not_ready(if is_failure {
                Outcome::Failure
            } else {
                Outcome::Ignored
            });
        }
    }
}

backends::impl_debug!(<S: fmt::Debug, J, O, C: Clock> CircuitBreakerService { inner, breaker });
