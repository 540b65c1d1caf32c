//! Hands a response to the caller, and decides when its call has succeeded: at once, or at the end of its body.

use clock::Clock;
use http::Response;
use http_body::Body;

use super::{
    body::ResponseBody,
    classify::{AndBody, ByResult, ByStatus, IgnoreRejections},
};
use crate::{CallError, Outcome, OwnedPermit};

/// What the classifier of a [`CircuitBreakerLayer`](super::CircuitBreakerLayer) does with a response `R` that it
/// has judged. `E` is the error of the inner service.
pub trait PassOn<R, E> {
    /// The response that callers get.
    type Response;

    /// Converts `response`. If it was judged a success, that is not recorded yet, and `permit` is the call's permit.
    fn pass_on<C: Clock>(&self, response: R, permit: Option<OwnedPermit<C>>) -> Self::Response;
}

impl<R, E, F: Fn(Result<&R, &E>) -> Outcome> PassOn<R, E> for F {
    type Response = R;

    fn pass_on<C: Clock>(&self, response: R, permit: Option<OwnedPermit<C>>) -> R {
        succeed(permit);
        response
    }
}

impl<R, E> PassOn<R, E> for ByResult {
    type Response = R;

    fn pass_on<C: Clock>(&self, response: R, permit: Option<OwnedPermit<C>>) -> R {
        succeed(permit);
        response
    }
}

impl<R, E, Classifier: PassOn<R, E>> PassOn<R, CallError<E>> for IgnoreRejections<Classifier> {
    type Response = Classifier::Response;

    fn pass_on<C: Clock>(&self, response: R, permit: Option<OwnedPermit<C>>) -> Self::Response {
        self.0.pass_on(response, permit)
    }
}

impl<B: Body, E> PassOn<Response<B>, E> for ByStatus {
    type Response = Response<ResponseBody<B>>;

    fn pass_on<C: Clock>(&self, response: Response<B>, permit: Option<OwnedPermit<C>>) -> Self::Response {
        response.map(|body| ResponseBody::new(body, permit))
    }
}

impl<B: Body, E, Classifier> PassOn<Response<B>, E> for AndBody<Classifier> {
    type Response = Response<ResponseBody<B>>;

    fn pass_on<C: Clock>(&self, response: Response<B>, permit: Option<OwnedPermit<C>>) -> Self::Response {
        response.map(|body| ResponseBody::new(body, permit))
    }
}

#[inline]
pub(super) fn succeed<C: Clock>(permit: Option<OwnedPermit<C>>) {
    if let Some(permit) = permit {
        permit.record(Outcome::Success);
    }
}
