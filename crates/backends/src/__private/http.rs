//! Converts errors to HTTP responses.

use std::{sync::Arc, time::Duration};

pub use axum_core::response::{IntoResponse, Response};
pub use http::StatusCode;
use http::header::RETRY_AFTER;

use crate::{Error, ErrorKind};

impl Error {
    /// Returns the HTTP status code to send to a client for this error.
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) is 400, [`Conflict`](crate::ErrorKind::Conflict) 409, and
    /// [`Timeout`](crate::ErrorKind::Timeout) 504. [`Unavailable`](crate::ErrorKind::Unavailable),
    /// [`Overloaded`](crate::ErrorKind::Overloaded) and [`Closed`](crate::ErrorKind::Closed) are 503: the
    /// client may try again. [`Unsupported`](crate::ErrorKind::Unsupported) is 501.
    /// [`Corrupt`](crate::ErrorKind::Corrupt) and [`Config`](crate::ErrorKind::Config) are 500.
    ///
    /// With the feature `http`, an error is also an axum 0.8 response with this status. A 5xx response hides
    /// the error's text, but carries an `Arc<Error>` extension for logging.
    #[must_use]
    pub fn http_status(&self) -> StatusCode {
        match self.kind() {
            ErrorKind::Invalid => StatusCode::BAD_REQUEST,
            ErrorKind::Conflict => StatusCode::CONFLICT,
            ErrorKind::Timeout => StatusCode::GATEWAY_TIMEOUT,
            ErrorKind::Unavailable | ErrorKind::Overloaded | ErrorKind::Closed => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            ErrorKind::Unsupported => StatusCode::NOT_IMPLEMENTED,
            ErrorKind::Corrupt | ErrorKind::Config => StatusCode::INTERNAL_SERVER_ERROR,
        }
    }
}

/// Lets you use `?` in HTTP handlers that return `Result<_, (StatusCode, String)>`, for example in axum. The
/// response has the error's status code and message.
///
/// ```
/// use http::StatusCode;
///
/// async fn seats() -> Result<String, (StatusCode, String)> {
///     Err(backends::Error::permanent("no such concert"))?
/// }
/// ```
impl From<Error> for (StatusCode, String) {
    fn from(error: Error) -> Self {
        (error.http_status(), error.to_string())
    }
}

/// Converts an error to an axum response. The status comes from [`Error::http_status`], and the `Retry-After`
/// header from [`Error::retry_after`].
///
/// The body of a 4xx response is the error message. A 5xx response contains only the name of the status,
/// because the message may reveal servers and files. Both carry an `Arc<Error>` extension, which a layer can
/// log.
impl IntoResponse for Error {
    fn into_response(self) -> Response {
        error_response(self.http_status(), self)
    }
}

/// Builds the response for `error`, with the given status code.
#[must_use]
pub fn error_response(status: StatusCode, error: Error) -> Response {
    let body = if status.is_server_error() {
        status.canonical_reason().unwrap_or_default().to_owned()
    } else {
        error.to_string()
    };

    let mut response = (status, body).into_response();
    if let Some(delay) = error.retry_after() {
        response = with_retry_after(response, delay);
    }

    response.extensions_mut().insert(Arc::new(error));
    response
}

/// Adds a `Retry-After` header. The delay is rounded up to whole seconds, and is at least 1.
#[must_use]
pub fn with_retry_after(mut response: Response, delay: Duration) -> Response {
    let seconds = delay
        .as_secs()
        .saturating_add(u64::from(delay.subsec_nanos() > 0));
    response.headers_mut().insert(RETRY_AFTER, seconds.max(1).into());
    response
}

#[test]
fn error_kinds_map_to_client_and_server_statuses() {
    let status = |kind| Error::new(kind, "redis", "append", "").http_status().as_u16();
    assert_eq!([ErrorKind::Invalid, ErrorKind::Conflict].map(status), [400, 409]);
    assert_eq!(
        [ErrorKind::Unavailable, ErrorKind::Timeout, ErrorKind::Corrupt].map(status),
        [503, 504, 500]
    );

    let (status, text) = Error::transient("the store is down").into();
    assert_eq!(
        (status, &*text),
        (StatusCode::SERVICE_UNAVAILABLE, "the store is down")
    );
}
