//! A tower service with a circuit breaker.
//!
//! While the circuit is open, `poll_ready` does not poll the inner service, and `call` rejects. A caller that
//! waits for the inner service registers with the circuit, which wakes it when it opens.

use std::{
    fmt,
    task::{Context, Poll, Waker},
};

use clock::{Clock, PreciseClock, Time};
use tower_service::Service;

use super::{
    call::{Call, Side},
    classify::{ByResult, Classify},
    future::ResponseFuture,
    open::{AsError, OnOpen},
    pass_on::PassOn,
    waiting::ReadinessWaiters,
};
use crate::{CircuitBreaker, Outcome};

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
    side: Side,
    readiness: Readiness,
}

/// The readiness of the inner service.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Readiness {
    /// It was not polled.
    Unknown,
    /// It was polled, and is not ready yet. The caller waits under this id in `ReadinessWaiters`.
    Awaited {
        waiter_id: u64,
        since: Time,
    },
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
        side: Side,
    ) -> Self {
        Self {
            inner,
            breaker,
            classifier,
            on_open,
            side,
            readiness: Readiness::Unknown,
        }
    }

    /// Returns the circuit breaker.
    pub const fn breaker(&self) -> &CircuitBreaker<C> {
        &self.breaker
    }

    /// Registers the caller to be woken when the circuit opens.
    fn register_waiter(&mut self, waker: &Waker) {
        let (waiter_id, since) = match self.readiness {
            Readiness::Awaited { waiter_id, since } => (waiter_id, since),
            _ => (ReadinessWaiters::new_id(), self.breaker.circuit.now()),
        };

        self.readiness = Readiness::Awaited { waiter_id, since };
        self.breaker.circuit.readiness_waiters.register(waiter_id, waker);
    }

    /// Sets the readiness, and removes the waiting caller if there is one.
    fn set_readiness(&mut self, readiness: Readiness) {
        if let Readiness::Awaited { waiter_id, .. } = self.readiness {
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
    Classifier: Classify<S::Response, S::Error> + PassOn<S::Response, S::Error> + Clone,
    OpenPolicy: OnOpen<S::Response, S::Error> + Clone,
    C: Clock,
{
    type Response = Classifier::Response;
    type Error = OpenPolicy::Error;
    type Future =
        ResponseFuture<S::Future, Classifier::Response, Classifier, OpenPolicy, OpenPolicy::Error, C>;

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

        // If the inner service was not polled for readiness, it must not be called, even if the circuit is no
        // longer open.
        let admission = if was_skipped {
            Err(self.breaker.circuit.reject_now())
        } else {
            Call::admit(&self.breaker, self.side)
        };

        match admission {
            Ok(call) => {
                let future = self.inner.call(request);
                ResponseFuture::calling(future, call, self.classifier.clone(), self.on_open.clone())
            }
            Err(rejection) => {
                let result = self.on_open.reject(rejection);
                ResponseFuture::rejected(result.map(|response| self.classifier.pass_on::<C>(response, None)))
            }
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
            self.side,
        )
    }
}

impl<S, Classifier, OpenPolicy, C: Clock> Drop for CircuitBreakerService<S, Classifier, OpenPolicy, C> {
    fn drop(&mut self) {
        // The caller has given up waiting for the inner service, which counts like a dropped call.
        if let Readiness::Awaited { since, .. } = self.readiness {
            self.set_readiness(Readiness::Unknown);
            let default = if self.side == Side::Server || self.breaker.circuit.has_left_early(since) {
                Outcome::Ignored
            } else {
                Outcome::Failure
            };
            self.count_not_ready(default);
        }
    }
}

backends::impl_debug!(<S: fmt::Debug, Classifier, OpenPolicy, C: Clock> CircuitBreakerService { inner, breaker });
