//! The future of a service with a circuit breaker, which records the outcome of its call.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use clock::{Clock, PreciseClock};
use pin_project_lite::pin_project;

use super::{classify::Classify, open::OnOpen};
use crate::OwnedPermit;

pin_project! {
    #[project = StateProjection]
    enum State<F, R, J, O, E, C>
    where
        C: Clock,
    {
        Calling { #[pin] future: F, permit: Option<OwnedPermit<C>>, classifier: J, on_open: O },
        Rejected { response: Option<Result<R, E>> },
    }
}

pin_project! {
    /// The future of [`CircuitBreakerService`](super::CircuitBreakerService). It contains that of the inner
    /// service without boxing it.
    #[must_use = "futures do nothing unless polled"]
    pub struct ResponseFuture<F, R, J, O, E, C = PreciseClock>
    where
        C: Clock,
    {
        #[pin]
        state: State<F, R, J, O, E, C>,
    }
}

impl<F, R, J, O, E, C: Clock> ResponseFuture<F, R, J, O, E, C> {
    pub(super) const fn calling(future: F, permit: OwnedPermit<C>, classifier: J, on_open: O) -> Self {
        Self {
            state: State::Calling {
                future,
                permit: Some(permit),
                classifier,
                on_open,
            },
        }
    }

    pub(super) const fn rejected(response: Result<R, E>) -> Self {
        Self {
            state: State::Rejected {
                response: Some(response),
            },
        }
    }
}

impl<F, R, G, J, O, C> Future for ResponseFuture<F, R, J, O, O::Error, C>
where
    F: Future<Output = Result<R, G>>,
    J: Classify<R, G>,
    O: OnOpen<R, G>,
    C: Clock,
{
    type Output = Result<R, O::Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.project().state.project() {
            StateProjection::Calling {
                future,
                permit,
                classifier,
                on_open,
            } => {
                // The permit is held on the stack during the poll. If the future panics, the permit is
                // dropped while unwinding, and so counts as a panic instead of a dropped call.
                let held = permit.take();
                let Poll::Ready(result) = future.poll(context) else {
                    *permit = held;
                    return Poll::Pending;
                };

                if let Some(held) = held {
                    held.record(classifier.judge(result.as_ref()));
                }
                Poll::Ready(result.map_err(|error| on_open.failed(error)))
            }
            StateProjection::Rejected { response } => match response.take() {
                Some(response) => Poll::Ready(response),
                // Polled again after completion. Any result is allowed, and `Pending` does not panic.
                None => Poll::Pending,
            },
        }
    }
}

backends::impl_debug!(<F, R, J, O, E, C: Clock> ResponseFuture {});
