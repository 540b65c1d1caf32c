//! What callers get while the circuit is open: an error, a 503, or a response of their choice.

use std::time::Duration;

use http::{Response, StatusCode, header::RETRY_AFTER};

use crate::{CallError, Rejection};

/// Determines what callers get while the circuit is open. `R` and `E` are the response and the error of the
/// inner service.
pub trait OnOpen<R, E> {
    /// The error type that callers get, both for rejected calls and for errors of the inner service.
    type Error;

    /// Returns the response or error for a rejected call.
    ///
    /// # Errors
    ///
    /// Returns an error if this policy reports rejections as errors.
    fn reject(&self, rejection: Rejection) -> Result<R, Self::Error>;

    /// Converts an error from the inner service to the error type that callers get.
    fn failed(&self, error: E) -> Self::Error;
}

/// Makes the service return [`CallError::Open`] while the circuit is open.
#[derive(Clone, Copy, Debug, Default)]
pub struct AsError;

impl<R, E> OnOpen<R, E> for AsError {
    type Error = CallError<E>;

    fn reject(&self, rejection: Rejection) -> Result<R, CallError<E>> {
        Err(CallError::Open(rejection))
    }

    fn failed(&self, error: E) -> CallError<E> {
        CallError::Failed(error)
    }
}

/// Makes the service respond with 503 while the circuit is open. The body is empty, and `Retry-After` is in
/// whole seconds, rounded up.
#[derive(Clone, Copy, Debug, Default)]
pub struct Unavailable;

impl<Body: Default, E> OnOpen<Response<Body>, E> for Unavailable {
    type Error = E;

    fn reject(&self, rejection: Rejection) -> Result<Response<Body>, E> {
        let mut response = Response::new(Body::default());
        *response.status_mut() = StatusCode::SERVICE_UNAVAILABLE;
        response
            .headers_mut()
            .insert(RETRY_AFTER, whole_seconds(rejection.retry_after).into());
        Ok(response)
    }

    fn failed(&self, error: E) -> E {
        error
    }
}

/// Calls the function to build the response for a rejected call.
impl<R, E, F: Fn(Rejection) -> R> OnOpen<R, E> for F {
    type Error = E;

    fn reject(&self, rejection: Rejection) -> Result<R, E> {
        Ok(self(rejection))
    }

    fn failed(&self, error: E) -> E {
        error
    }
}

/// Rounded up, and at least 1: a client that comes back at once would be rejected again.
fn whole_seconds(duration: Duration) -> u64 {
    duration
        .as_secs()
        .saturating_add(u64::from(duration.subsec_nanos() > 0))
        .max(1)
}
