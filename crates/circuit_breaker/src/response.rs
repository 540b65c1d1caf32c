//! Errors as responses of axum.

use std::fmt::Display;

use backends::__private::http::{IntoResponse, Response, StatusCode, error_response};

use crate::{CallError, Error, Rejection};

/// Responds with 503 and a `Retry-After` header.
impl IntoResponse for Rejection {
    fn into_response(self) -> Response {
        Error::transient(self)
            .with_retry_after(self.retry_after)
            .into_response()
    }
}

/// Responds with 503 and `Retry-After` if the call was rejected, and with 502 if it failed. The failure's message
/// is kept out of the body. You can read it from the `Arc<Error>` in the response's extensions.
impl<E: Display> IntoResponse for CallError<E> {
    fn into_response(self) -> Response {
        match self {
            Self::Open(rejection) => rejection.into_response(),
            Self::Failed(error) => error_response(StatusCode::BAD_GATEWAY, Error::transient(error)),
        }
    }
}
