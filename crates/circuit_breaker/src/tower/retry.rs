//! A layer that retries failed calls, with exponential backoff and a budget.
//!
//! Each call adds to the budget, and each retry takes from it. That limits how much load the retries add
//! while a service is failing.

use std::{
    fmt,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};

use pin_project_lite::pin_project;
use tokio::time::{Sleep, sleep};
use tower_layer::Layer;
use tower_service::Service;

use super::{
    budget::Budget,
    classify::{ByResult, Classify, IgnoreRejections},
};
use crate::{Outcome, atomic_circuit::seed};

/// Retries failed calls as long as the [`Budget`] allows. Put it outside a
/// [`CircuitBreakerLayer`](super::CircuitBreakerLayer), so that each attempt goes through the circuit. If the
/// circuit rejects an attempt, the rejection is returned immediately.
///
/// ```
/// use circuit_breaker::{CircuitBreaker, tower::{Budget, CircuitBreakerLayer, RetryLayer}};
/// use std::time::Duration;
/// use tower_layer::Layer;
///
/// # struct Client;
/// let breaker = CircuitBreakerLayer::new(CircuitBreaker::new(5, Duration::from_secs(30)));
/// let retry = RetryLayer::new(Budget::default()).attempts(3).backoff(Duration::from_millis(50), Duration::from_secs(1));
/// let service = retry.layer(breaker.layer(Client));
/// ```
///
/// The request is cloned before each attempt except the last. Use this layer only for idempotent calls, because a
/// call may have taken effect even if it returned an error.
#[derive(Clone, Debug)]
pub struct RetryLayer<Classifier = IgnoreRejections<ByResult>> {
    policy: Arc<RetryPolicy>,
    classifier: Classifier,
}

#[derive(Clone, Debug)]
struct RetryPolicy {
    budget: Budget,
    attempts: u32,
    first_pause: Duration,
    max_pause: Duration,
    seed: u64,
}

impl RetryLayer {
    /// Creates a layer that makes up to 3 attempts. It waits up to 100 ms before the first retry, and doubles that
    /// delay for each further retry, up to 5 s.
    #[must_use]
    pub fn new(budget: Budget) -> Self {
        let first_pause = Duration::from_millis(100);
        let max_pause = Duration::from_secs(5);

        let policy = RetryPolicy {
            budget,
            attempts: 3,
            first_pause,
            max_pause,
            seed: seed(),
        };

        Self {
            policy: Arc::new(policy),
            classifier: IgnoreRejections(ByResult),
        }
    }
}

impl<Classifier> RetryLayer<Classifier> {
    /// Sets the maximum number of attempts, including the first one.
    #[must_use]
    pub fn attempts(mut self, attempts: u32) -> Self {
        Arc::make_mut(&mut self.policy).attempts = attempts;
        self
    }

    /// Sets the backoff, which starts at `first` and doubles with each retry, up to `max`. Each actual delay is a
    /// random value between 50% and 100% of the current backoff.
    #[must_use]
    pub fn backoff(mut self, first: Duration, max: Duration) -> Self {
        let policy = Arc::make_mut(&mut self.policy);
        policy.first_pause = first;
        policy.max_pause = max;
        self
    }

    /// Sets which results are retried: those that `classifier` counts as failures. For example, use
    /// `IgnoreRejections(ByStatus)` for an HTTP client with a circuit breaker, or `ByResult` for a service without
    /// one.
    #[must_use]
    pub fn classify_with<NewClassifier>(self, classifier: NewClassifier) -> RetryLayer<NewClassifier> {
        RetryLayer {
            policy: self.policy,
            classifier,
        }
    }
}

impl<S, Classifier: Clone> Layer<S> for RetryLayer<Classifier> {
    type Service = Retry<S, Classifier>;

    fn layer(&self, inner: S) -> Self::Service {
        Retry {
            inner,
            policy: Arc::clone(&self.policy),
            classifier: self.classifier.clone(),
        }
    }
}

/// A service that retries failed calls, created by [`RetryLayer`]. Clones share the budget.
#[derive(Clone)]
pub struct Retry<S, Classifier = IgnoreRejections<ByResult>> {
    inner: S,
    policy: Arc<RetryPolicy>,
    classifier: Classifier,
}

impl<S, Classifier, Request> Service<Request> for Retry<S, Classifier>
where
    S: Service<Request> + Clone,
    Classifier: Classify<S::Response, S::Error> + Clone,
    Request: Clone,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = RetryFuture<S, Classifier, Request>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        self.policy.budget.deposit();
        // The request is kept for a retry only if one is allowed.
        let next_request = (self.policy.attempts > 1).then(|| request.clone());

        RetryFuture {
            step: Step::Calling {
                future: self.inner.call(request),
            },
            service: self.inner.clone(),
            request: next_request,
            attempts_made: 1,
            policy: Arc::clone(&self.policy),
            classifier: self.classifier.clone(),
        }
    }
}

backends::impl_debug!(<S: fmt::Debug, Classifier> Retry { inner, policy });

pin_project! {
    #[project = StepProjection]
    enum Step<F> {
        Calling { #[pin] future: F },
        Pausing { #[pin] pause: Sleep },
        /// Waiting until the service is ready for another attempt.
        AwaitingReadiness,
    }
}

pin_project! {
    /// The response future of [`Retry`]. It is not boxed.
    #[must_use = "futures do nothing unless polled"]
    pub struct RetryFuture<S, Classifier, Request>
    where
        S: Service<Request>,
    {
        #[pin]
        step: Step<S::Future>,
        service: S,
        // Kept while another attempt is possible.
        request: Option<Request>,
        attempts_made: u32,
        policy: Arc<RetryPolicy>,
        classifier: Classifier,
    }
}

impl<S, Classifier, Request> Future for RetryFuture<S, Classifier, Request>
where
    S: Service<Request>,
    Classifier: Classify<S::Response, S::Error>,
    Request: Clone,
{
    type Output = Result<S::Response, S::Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.project();
        loop {
            let next_step = match this.step.as_mut().project() {
                StepProjection::Calling { future } => {
                    let result = ready!(future.poll(context));
                    let has_failed = this.classifier.classify(result.as_ref()) == Outcome::Failure;
                    let wants_retry = has_failed && this.request.is_some();
                    if !wants_retry || !this.policy.budget.try_withdraw() {
                        return Poll::Ready(result);
                    }

                    Step::Pausing {
                        pause: sleep(this.policy.pause(*this.attempts_made)),
                    }
                }
                StepProjection::Pausing { pause } => {
                    ready!(pause.poll(context));
                    Step::AwaitingReadiness
                }
                StepProjection::AwaitingReadiness => {
                    if let Err(error) = ready!(this.service.poll_ready(context)) {
                        return Poll::Ready(Err(error));
                    }

                    *this.attempts_made += 1;
                    let is_last = *this.attempts_made >= this.policy.attempts;
                    let request = if is_last {
                        this.request.take()
                    } else {
                        this.request.clone()
                    };

                    // There is always a request, otherwise there would have been no pause.
                    let Some(request) = request else {
                        return Poll::Pending;
                    };

                    Step::Calling {
                        future: this.service.call(request),
                    }
                }
            };

            this.step.set(next_step);
        }
    }
}

backends::impl_debug!(<S: Service<Request>, Classifier, Request> RetryFuture { attempts_made });

/// Keeps the factor of the backoff within a `u32`.
const MAX_DOUBLINGS: u32 = 30;

impl RetryPolicy {
    /// The pause before the next attempt: between half of the current backoff and all of it.
    fn pause(&self, attempts_made: u32) -> Duration {
        let doublings = attempts_made.saturating_sub(1).min(MAX_DOUBLINGS);
        let backoff = self
            .first_pause
            .saturating_mul(1 << doublings)
            .min(self.max_pause);
        let half = backoff / 2;
        half + half.mul_f64(self.random_fraction())
    }

    /// A number from 0 to below 1. The remaining budget differs from call to call, and so adds randomness.
    fn random_fraction(&self) -> f64 {
        const FRACTION_BITS: u32 = 10;

        // Fibonacci hashing, whose upper bits are well mixed.
        let hash = (self.seed ^ self.budget.remaining()).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        let upper_bits = hash >> (u64::BITS - FRACTION_BITS);
        upper_bits as f64 / f64::from(1_u32 << FRACTION_BITS)
    }
}
