//! The future of a service with a circuit breaker, which records the outcome of its call.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use clock::{Clock, PreciseClock};
use pin_project_lite::pin_project;

use super::{
    call::Call,
    classify::Classify,
    open::OnOpen,
    pass_on::{PassOn, succeed},
};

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
        /// The circuit admitted the call. `call` records its outcome, and is `None` afterwards.
        Calling {
            #[pin]
            future: InnerFuture,
            call: Option<Call<C>>,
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
        call: Call<C>,
        classifier: Classifier,
        on_open: OpenPolicy,
    ) -> Self {
        Self {
            state: State::Calling {
                future,
                call: Some(call),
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
    for ResponseFuture<InnerFuture, Classifier::Response, Classifier, OpenPolicy, OpenPolicy::Error, C>
where
    InnerFuture: Future<Output = Result<Response, InnerError>>,
    Classifier: Classify<Response, InnerError> + PassOn<Response, InnerError>,
    OpenPolicy: OnOpen<Response, InnerError>,
    C: Clock,
{
    type Output = Result<Classifier::Response, OpenPolicy::Error>;

    fn poll(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Self::Output> {
        match self.project().state.project() {
            StateProjection::Calling {
                future,
                call,
                classifier,
                on_open,
            } => {
                // The call is held on the stack during the poll. If the future panics, the call is dropped while
                // unwinding, and so counts as a panic instead of a dropped call.
                let mut held_call = call.take();
                let Poll::Ready(result) = future.poll(context) else {
                    if let Some(call) = &mut held_call {
                        call.note_pending();
                    }
                    *call = held_call;
                    return Poll::Pending;
                };

                let permit = held_call.and_then(|call| call.complete(classifier.classify(result.as_ref())));
                Poll::Ready(match result {
                    Ok(response) => Ok(classifier.pass_on(response, permit)),
                    Err(error) => {
                        // A classifier may count an error as a success.
                        succeed(permit);
                        Err(on_open.failed(error))
                    }
                })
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
