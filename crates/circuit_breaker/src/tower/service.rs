//! A tower service with a circuit breaker.
//!
//! While the circuit is open, `poll_ready` does not poll the inner service, and `call` rejects. A caller that
//! waits for the inner service registers with the circuit, which wakes it when it opens.

use std::{
    fmt,
    task::{Context, Poll, Waker},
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
///
/// `Classifier` implements [`Classify`], and decides which results are failures. `OpenPolicy` implements
/// [`OnOpen`], and decides what callers get while the circuit is open.
pub struct CircuitBreakerService<S, Classifier = ByResult, OpenPolicy = AsError, C: Clock = PreciseClock> {
    inner: S,
    breaker: CircuitBreaker<C>,
    classifier: Classifier,
    on_open: OpenPolicy,
    /// How a dropped call is counted, unless the circuit has a setting for it.
    on_drop: Dropped,
    readiness: Readiness,
}

/// The readiness of the inner service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Readiness {
    /// It was not polled.
    Unknown,
    /// It was polled, and is not ready yet. The caller waits under this id in `ReadinessWaiters`.
    Awaited(u64),
    Ready,
    /// It was not polled, because the circuit was open.
    Skipped,
}

impl<S, Classifier, OpenPolicy, C: Clock> CircuitBreakerService<S, Classifier, OpenPolicy, C> {
    pub(super) const fn new(
        inner: S,
        breaker: CircuitBreaker<C>,
        classifier: Classifier,
        on_open: OpenPolicy,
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

    /// Returns the circuit breaker.
    pub const fn breaker(&self) -> &CircuitBreaker<C> {
        &self.breaker
    }

    /// Registers the caller to be woken when the circuit opens.
    fn register_waiter(&mut self, waker: &Waker) {
        let waiter_id = match self.readiness {
            Readiness::Awaited(waiter_id) => waiter_id,
            _ => ReadinessWaiters::new_id(),
        };

        self.readiness = Readiness::Awaited(waiter_id);
        self.breaker.circuit.readiness_waiters.register(waiter_id, waker);
    }

    /// Sets the readiness, and removes the waiting caller if there is one.
    fn set_readiness(&mut self, readiness: Readiness) {
        if let Readiness::Awaited(waiter_id) = self.readiness {
            self.breaker.circuit.readiness_waiters.unregister(waiter_id);
        }
        self.readiness = readiness;
    }

    /// Counts a call that was not made because the service was not ready. The outcome is the setting
    /// `on_not_ready`, or else `default`.
    fn count_not_ready(&self, default: Outcome) {
        // An outcome can only be recorded through a permit. If the circuit refuses one, there is none to
        // record.
        if let Ok(permit) = self.breaker.try_acquire() {
            permit.record(self.breaker.circuit.settings.on_not_ready.unwrap_or(default));
        }
    }
}

impl<S, Classifier, OpenPolicy, C, Request> Service<Request>
    for CircuitBreakerService<S, Classifier, OpenPolicy, C>
where
    S: Service<Request>,
    Classifier: Classify<S::Response, S::Error> + Clone,
    OpenPolicy: OnOpen<S::Response, S::Error> + Clone,
    C: Clock,
{
    type Response = S::Response;
    type Error = OpenPolicy::Error;
    type Future = ResponseFuture<S::Future, S::Response, Classifier, OpenPolicy, OpenPolicy::Error, C>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), OpenPolicy::Error>> {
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
                self.register_waiter(context.waker());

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

/// A clone does not inherit readiness, so call `poll_ready` on it before you use it.
impl<S: Clone, Classifier: Clone, OpenPolicy: Clone, C: Clock> Clone
    for CircuitBreakerService<S, Classifier, OpenPolicy, C>
{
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

impl<S, Classifier, OpenPolicy, C: Clock> Drop for CircuitBreakerService<S, Classifier, OpenPolicy, C> {
    fn drop(&mut self) {
        // The caller has given up waiting for the inner service. That counts as a failure only if dropped
        // calls do.
        if matches!(self.readiness, Readiness::Awaited(_)) {
            self.set_readiness(Readiness::Unknown);
            let default = if self.on_drop == Dropped::Failure {
                Outcome::Failure
            } else {
                Outcome::Ignored
            };
            self.count_not_ready(default);
        }
    }
}

backends::impl_debug!(<S: fmt::Debug, Classifier, OpenPolicy, C: Clock> CircuitBreakerService { inner, breaker });
