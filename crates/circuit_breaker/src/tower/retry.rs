//! A layer that repeats failed calls, with exponential backoff and a budget.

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

/// Repeats failed calls as long as the [`Budget`] allows. Put it outside of a
/// [`CircuitBreakerLayer`](super::CircuitBreakerLayer): each attempt passes the circuit, and a rejection ends
/// the call at once.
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
/// Requests are cloned before each attempt except the last. A call must be safe to repeat: it may have taken
/// effect even if it returned an error.
#[derive(Clone, Debug)]
pub struct RetryLayer<J = IgnoreRejections<ByResult>> {
    policy: Arc<RetryPolicy>,
    classifier: J,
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
    /// Up to 3 attempts, with a pause of up to 100 ms before the second one. It doubles with each further
    /// one, up to 5 s.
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

impl<J> RetryLayer<J> {
    /// Sets the maximum number of attempts, including the first one.
    #[must_use]
    pub fn attempts(mut self, attempts: u32) -> Self {
        Arc::make_mut(&mut self.policy).attempts = attempts;
        self
    }

    /// Sets the pause before the second attempt: a random time between half of `first` and all of it. It
    /// doubles with each further attempt, up to `max`.
    #[must_use]
    pub fn backoff(mut self, first: Duration, max: Duration) -> Self {
        let policy = Arc::make_mut(&mut self.policy);
        policy.first_pause = first;
        policy.max_pause = max;
        self
    }

    /// Repeats calls whose results `classifier` classifies as failures: `IgnoreRejections(ByStatus)` for HTTP
    /// clients behind a circuit, `ByResult` for services without one.
    #[must_use]
    pub fn classify_with<K>(self, classifier: K) -> RetryLayer<K> {
        RetryLayer {
            policy: self.policy,
            classifier,
        }
    }
}

impl<S, J: Clone> Layer<S> for RetryLayer<J> {
    type Service = Retry<S, J>;

    fn layer(&self, inner: S) -> Self::Service {
        Retry {
            inner,
            policy: Arc::clone(&self.policy),
            classifier: self.classifier.clone(),
        }
    }
}

/// A service that repeats failed calls, created by [`RetryLayer`]. Clones share the budget.
#[derive(Clone)]
pub struct Retry<S, J = IgnoreRejections<ByResult>> {
    inner: S,
    policy: Arc<RetryPolicy>,
    classifier: J,
}

impl<S, J, Request> Service<Request> for Retry<S, J>
where
    S: Service<Request> + Clone,
    J: Classify<S::Response, S::Error> + Clone,
    Request: Clone,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = RetryFuture<S, J, Request>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        self.policy.budget.deposit();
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

backends::impl_debug!(<S: fmt::Debug, J> Retry { inner, policy });

pin_project! {
    #[project = StepProjection]
    enum Step<F> {
        Calling { #[pin] future: F },
        Pausing { #[pin] pause: Sleep },
        /// Waiting until the service is ready for another attempt.
        Waiting,
    }
}

pin_project! {
    /// The future of [`Retry`]. It is not boxed.
    #[must_use = "futures do nothing unless polled"]
    pub struct RetryFuture<S, J, Request>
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
        classifier: J,
    }
}

impl<S, J, Request> Future for RetryFuture<S, J, Request>
where
    S: Service<Request>,
    J: Classify<S::Response, S::Error>,
    Request: Clone,
{
    type Output = Result<S::Response, S::Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.project();
        loop {
            let next = match this.step.as_mut().project() {
                StepProjection::Calling { future } => {
                    let result = ready!(future.poll(context));
                    let has_failed = this.classifier.judge(result.as_ref()) == Outcome::Failure;
                    if !has_failed || this.request.is_none() || !this.policy.budget.withdraw() {
                        return Poll::Ready(result);
                    }

                    Step::Pausing {
                        pause: sleep(this.policy.pause(*this.attempts_made)),
                    }
                }
                StepProjection::Pausing { pause } => {
                    ready!(pause.poll(context));
                    Step::Waiting
                }
                StepProjection::Waiting => {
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

            this.step.set(next);
        }
    }
}

backends::impl_debug!(<S: Service<Request>, J, Request> RetryFuture { attempts_made });

impl RetryPolicy {
    /// The pause before the next attempt: between half of the current backoff and all of it.
    fn pause(&self, attempts_made: u32) -> Duration {
        let doubled = self
            .first_pause
            .saturating_mul(1 << attempts_made.saturating_sub(1).min(30));
        let max = doubled.min(self.max_pause);

        // The remaining budget differs from call to call, and so adds randomness. The result is below 1,024.
        let random = (self.seed ^ self.budget.remaining()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 54;
        max / 2 + (max / 2).mul_f64(random as f64 / 1_024.0)
    }
}
