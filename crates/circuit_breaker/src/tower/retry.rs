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
    judge::{ByResult, Judge, MadeCalls},
};
use crate::{Outcome, atomic_circuit::seed};

/// Repeats failed calls as long as the [`Budget`] allows. Put it outside of a
/// [`CircuitBreakerLayer`](super::CircuitBreakerLayer): each attempt asks the circuit, and a rejection ends
/// the call at once.
///
/// ```
/// use circuit_breaker::{CircuitBreaker, tower::{Budget, CircuitBreakerLayer, RetryLayer}};
/// use std::time::Duration;
/// use tower_layer::Layer;
///
/// # struct Client;
/// let breaker = CircuitBreakerLayer::new(CircuitBreaker::new(5, Duration::from_secs(30)));
/// let retry = RetryLayer::new(Budget::default()).attempts(3).pauses(Duration::from_millis(50), Duration::from_secs(1));
/// let service = retry.layer(breaker.layer(Client));
/// ```
///
/// Requests are cloned before each attempt except the last. A call must be safe to repeat: it may have taken
/// effect even if it returned an error.
#[derive(Clone, Debug)]
pub struct RetryLayer<J = MadeCalls<ByResult>> {
    plan: Arc<Plan>,
    judge: J,
}

#[derive(Clone, Debug)]
struct Plan {
    budget: Budget,
    attempts: u32,
    first_pause: Duration,
    longest_pause: Duration,
    seed: u64,
}

impl RetryLayer {
    /// Up to 3 attempts, with a pause of up to 100 ms before the second one. It doubles with each further
    /// one, up to 5 s.
    #[must_use]
    pub fn new(budget: Budget) -> Self {
        let first_pause = Duration::from_millis(100);
        let longest_pause = Duration::from_secs(5);

        let plan = Plan {
            budget,
            attempts: 3,
            first_pause,
            longest_pause,
            seed: seed(),
        };

        Self {
            plan: Arc::new(plan),
            judge: MadeCalls(ByResult),
        }
    }
}

impl<J> RetryLayer<J> {
    /// Sets the maximum number of attempts, including the first one.
    #[must_use]
    pub fn attempts(mut self, attempts: u32) -> Self {
        Arc::make_mut(&mut self.plan).attempts = attempts;
        self
    }

    /// Sets the pause before the second attempt: a random time between half of `first` and all of it. It
    /// doubles with each further attempt, up to `longest`.
    #[must_use]
    pub fn pauses(mut self, first: Duration, longest: Duration) -> Self {
        let plan = Arc::make_mut(&mut self.plan);
        plan.first_pause = first;
        plan.longest_pause = longest;
        self
    }

    /// Repeats calls whose results `judge` classifies as failures: `MadeCalls(ByStatus)` for HTTP clients
    /// behind a circuit, `ByResult` for services without one.
    #[must_use]
    pub fn judged_by<K>(self, judge: K) -> RetryLayer<K> {
        RetryLayer {
            plan: self.plan,
            judge,
        }
    }
}

impl<S, J: Clone> Layer<S> for RetryLayer<J> {
    type Service = Retry<S, J>;

    fn layer(&self, inner: S) -> Self::Service {
        Retry {
            inner,
            plan: Arc::clone(&self.plan),
            judge: self.judge.clone(),
        }
    }
}

/// A service that repeats failed calls, created by [`RetryLayer`]. Clones share the budget.
#[derive(Clone)]
pub struct Retry<S, J = MadeCalls<ByResult>> {
    inner: S,
    plan: Arc<Plan>,
    judge: J,
}

impl<S, J, Request> Service<Request> for Retry<S, J>
where
    S: Service<Request> + Clone,
    J: Judge<S::Response, S::Error> + Clone,
    Request: Clone,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = RetryFuture<S, J, Request>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        self.plan.budget.pay_in();
        let again = (self.plan.attempts > 1).then(|| request.clone());

        RetryFuture {
            step: Step::Calling {
                future: self.inner.call(request),
            },
            service: self.inner.clone(),
            request: again,
            made: 1,
            plan: Arc::clone(&self.plan),
            judge: self.judge.clone(),
        }
    }
}

backends::impl_debug!(<S: fmt::Debug, J> Retry { inner, plan });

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
        made: u32,
        plan: Arc<Plan>,
        judge: J,
    }
}

impl<S, J, Request> Future for RetryFuture<S, J, Request>
where
    S: Service<Request>,
    J: Judge<S::Response, S::Error>,
    Request: Clone,
{
    type Output = Result<S::Response, S::Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.project();
        loop {
            let next = match this.step.as_mut().project() {
                StepProjection::Calling { future } => {
                    let result = ready!(future.poll(context));
                    let has_failed = this.judge.judge(result.as_ref()) == Outcome::Failure;
                    if !has_failed || this.request.is_none() || !this.plan.budget.take() {
                        return Poll::Ready(result);
                    }

                    Step::Pausing {
                        pause: sleep(this.plan.pause(*this.made)),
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

                    *this.made += 1;
                    let is_last = *this.made >= this.plan.attempts;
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

backends::impl_debug!(<S: Service<Request>, J, Request> RetryFuture { made });

impl Plan {
    /// The pause after `made` attempts.
    fn pause(&self, made: u32) -> Duration {
        let doubled = self
            .first_pause
            .saturating_mul(1 << made.saturating_sub(1).min(30));
        let most = doubled.min(self.longest_pause);

        // The remaining budget differs from call to call, and so adds randomness.
        let luck = (self.seed ^ self.budget.left()).wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 54;
        most / 2 + (most / 2).mul_f64(luck as f64 / 1_024.0)
    }
}
