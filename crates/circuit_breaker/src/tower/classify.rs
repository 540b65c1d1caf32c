//! Classifiers, which decide whether the result of a call counts as a failure.

use http::Response;

use crate::{CallError, Outcome};

/// Classifies the result of a call, which is a response `R` or an error `E`. Implemented for closures
/// `Fn(Result<&R, &E>) -> Outcome`.
pub trait Classify<R, E> {
    /// Returns whether `result` counts as a success or a failure, or is ignored.
    fn classify(&self, result: Result<&R, &E>) -> Outcome;
}

impl<R, E, F: Fn(Result<&R, &E>) -> Outcome> Classify<R, E> for F {
    fn classify(&self, result: Result<&R, &E>) -> Outcome {
        self(result)
    }
}

/// Treats `Err` as a failure.
#[derive(Clone, Copy, Debug, Default)]
pub struct ByResult;

impl<R, E> Classify<R, E> for ByResult {
    #[inline]
    fn classify(&self, result: Result<&R, &E>) -> Outcome {
        Outcome::of(&result)
    }
}

/// Treats `Err` and responses with a status of 500 or above as failures. In a circuit breaker, a
/// [body](super::ResponseBody) that breaks off is a failure too.
#[derive(Clone, Copy, Debug, Default)]
pub struct ByStatus;

impl<Body, E> Classify<Response<Body>, E> for ByStatus {
    #[inline]
    fn classify(&self, result: Result<&Response<Body>, &E>) -> Outcome {
        match result {
            Ok(response) if response.status().as_u16() < 500 => Outcome::Success,
            _ => Outcome::Failure,
        }
    }
}

/// Wraps a classifier of HTTP responses. In a circuit breaker, a response that it judges a success still fails if
/// its [body](super::ResponseBody) breaks off.
#[derive(Clone, Copy, Debug, Default)]
pub struct AndBody<Classifier>(pub Classifier);

impl<R, E, Classifier: Classify<R, E>> Classify<R, E> for AndBody<Classifier> {
    fn classify(&self, result: Result<&R, &E>) -> Outcome {
        self.0.classify(result)
    }
}

/// Wraps another classifier, and ignores calls that the circuit rejected.
#[derive(Clone, Copy, Debug, Default)]
pub struct IgnoreRejections<Classifier>(pub Classifier);

impl<R, E, Classifier: Classify<R, E>> Classify<R, CallError<E>> for IgnoreRejections<Classifier> {
    fn classify(&self, result: Result<&R, &CallError<E>>) -> Outcome {
        match result {
            Ok(response) => self.0.classify(Ok(response)),
            Err(CallError::Failed(error)) => self.0.classify(Err(error)),
            Err(CallError::Open(_)) => Outcome::Ignored,
        }
    }
}
