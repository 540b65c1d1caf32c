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
    /// The future returned by [`CircuitBreakerService`](super::CircuitBreakerService). It wraps the inner service's
    /// future without boxing it.
    ///
    /// - `InnerFuture` is the future of the inner service.
    /// - `Response` and `Error` make up the output, `Result<Response, Error>`.
    /// - `Classifier` is the [`Classify`] that decides whether the result counts as a failure.
    /// - `OpenPolicy` is the [`OnOpen`] that converts an error of the inner service to `Error`.
    /// - `C` is the clock of the circuit.
    #[must_use = "futures do nothing unless polled"]
    pub struct ResponseFuture<InnerFuture, Response, Classifier, OpenPolicy, Error, C = PreciseClock>
    where
        C: Clock,
    {
        #[pin]
        state: State<InnerFuture, Response, Classifier, OpenPolicy, Error, C>,
    }
}

pin_project! {
    #[project = StateProjection]
    enum State<InnerFuture, Response, Classifier, OpenPolicy, Error, C>
    where
        C: Clock,
    {
        /// The circuit admitted the call. The permit records its outcome, and is `None` afterwards.
        Calling {
            #[pin]
            future: InnerFuture,
            permit: Option<OwnedPermit<C>>,
            classifier: Classifier,
            on_open: OpenPolicy,
        },
        /// The circuit rejected the call. The first poll takes the result.
        Rejected { result: Option<Result<Response, Error>> },
    }
}

impl<InnerFuture, Response, Classifier, OpenPolicy, Error, C: Clock>
    ResponseFuture<InnerFuture, Response, Classifier, OpenPolicy, Error, C>
{
    pub(super) const fn calling(
        future: InnerFuture,
        permit: OwnedPermit<C>,
        classifier: Classifier,
        on_open: OpenPolicy,
    ) -> Self {
        Self {
            state: State::Calling {
                future,
                permit: Some(permit),
                classifier,
                on_open,
            },
        }
    }

    pub(super) const fn rejected(result: Result<Response, Error>) -> Self {
        Self {
            state: State::Rejected { result: Some(result) },
        }
    }
}

impl<InnerFuture, Response, InnerError, Classifier, OpenPolicy, C> Future
    for ResponseFuture<InnerFuture, Response, Classifier, OpenPolicy, OpenPolicy::Error, C>
where
    InnerFuture: Future<Output = Result<Response, InnerError>>,
    Classifier: Classify<Response, InnerError>,
    OpenPolicy: OnOpen<Response, InnerError>,
    C: Clock,
{
    type Output = Result<Response, OpenPolicy::Error>;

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
                let held_permit = permit.take();
                let Poll::Ready(result) = future.poll(context) else {
                    *permit = held_permit;
                    return Poll::Pending;
                };

                if let Some(permit) = held_permit {
                    permit.record(classifier.judge(result.as_ref()));
                }
                Poll::Ready(result.map_err(|error| on_open.failed(error)))
            }
            StateProjection::Rejected { result } => match result.take() {
                Some(result) => Poll::Ready(result),
                // Polled again after completion. Any result is allowed, and `Pending` does not panic.
                None => Poll::Pending,
            },
        }
    }
}

backends::impl_debug!(<InnerFuture, Response, Classifier, OpenPolicy, Error, C: Clock> ResponseFuture {});
