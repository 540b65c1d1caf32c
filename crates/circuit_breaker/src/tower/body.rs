//! The body of an HTTP response, which decides the outcome of its call.

use std::{
    pin::Pin,
    task::{Context, Poll},
};

use clock::Clock;
use http_body::{Body, Frame, SizeHint};
use pin_project_lite::pin_project;

use crate::{Outcome, OwnedPermit, atomic_circuit::streaming::call::StreamingCall};

pin_project! {
    /// The body of a response that has passed a circuit. It yields the frames of the inner body unchanged.
    ///
    /// An error counts as a failure of the call. If the body ends or is dropped, the call has succeeded.
    #[derive(Default)]
    pub struct ResponseBody<B> {
        #[pin]
        inner: B,
        // `None` once the outcome was recorded.
        call: Option<StreamingCall>,
    }
}

impl<B: Body> ResponseBody<B> {
    pub(super) fn new<C: Clock>(inner: B, permit: Option<OwnedPermit<C>>) -> Self {
        let call = match permit {
            // Nobody has to poll a body that is at its end.
            Some(permit) if inner.is_end_stream() => {
                permit.record(Outcome::Success);
                None
            }
            Some(permit) => permit.begin_streaming(),
            None => None,
        };

        Self { inner, call }
    }
}

impl<B> ResponseBody<B> {
    /// Returns the inner body. Like dropping, this counts the call as a success if it is still undecided.
    pub fn into_inner(self) -> B {
        self.inner
    }
}

impl<B: Body> Body for ResponseBody<B> {
    type Data = B::Data;
    type Error = B::Error;

    fn poll_frame(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<B::Data>, B::Error>>> {
        let mut this = self.project();

        // The call is held on the stack during the poll, so that a panic of the body counts as one.
        let call = this.call.take();
        let poll = this.inner.as_mut().poll_frame(context);
        let outcome = match &poll {
            Poll::Ready(Some(Err(_))) => Some(Outcome::Failure),
            Poll::Ready(Some(Ok(_))) => this.inner.is_end_stream().then_some(Outcome::Success),
            Poll::Ready(None) => Some(Outcome::Success),
            Poll::Pending => None,
        };

        match (call, outcome) {
            (Some(call), Some(outcome)) => call.end(outcome),
            (call, _) => *this.call = call,
        }
        poll
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}

backends::impl_debug!(<B> ResponseBody {});
