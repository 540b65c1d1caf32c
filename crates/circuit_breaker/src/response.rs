//! Errors as responses of axum.

use std::fmt::Display;

use backends::http::{IntoResponse, Response, StatusCode, error_response};

use crate::{CallError, Error, Rejection};

/// 503 with `Retry-After`.
impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        Error::transient(self)
            .with_retry_after(self.retry_after)
            .into_response()
    }
}

/// A rejected call is 503 with `Retry-After`, and a failed one 502. The text of the failure is not in the
/// body, but in an `Arc<Error>` among the extensions.
impl<E: Display> IntoResponse for CallError<E> {
    fn into_response(self) -> Response {
        match self {
            Self::Open(rejection) => rejection.into_response(),
            Self::Failed(error) => error_response(StatusCode::BAD_GATEWAY, Error::transient(error)),
        }
    }
}
