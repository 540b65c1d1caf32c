//! Errors as answers of an HTTP server.

use http::StatusCode;

use crate::{Error, ErrorKind};

impl Error {
    /// The status of a response that reports this error to a client.
    ///
    /// `Invalid` is 400, `Conflict` 409, and `Timeout` 504. `Unavailable`, `Overloaded` and `Closed` are 503: the client may try again.
    /// `Unsupported` is 501. `Corrupt` and `Config` are 500.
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

/// For handlers that return `Result<_, (StatusCode, String)>`, as those of axum may: `?` answers with the status and the text of the error.
///
/// ```
/// use http::StatusCode;
///
/// async fn seats() -> Result<String, (StatusCode, String)> {
///     Err(backends::Error::never("no such concert"))?
/// }
/// ```
impl From<Error> for (StatusCode, String) {
    fn from(error: Error) -> Self {
        (error.http_status(), error.to_string())
    }
}

#[test]
fn a_client_learns_whose_fault_it_was() {
    let status = |kind| Error::new(kind, "redis", "append", "").http_status().as_u16();
    assert_eq!([ErrorKind::Invalid, ErrorKind::Conflict].map(status), [400, 409]);
    assert_eq!([ErrorKind::Unavailable, ErrorKind::Timeout, ErrorKind::Corrupt].map(status), [503, 504, 500]);
    let (status, text) = Error::later("the store is down").into();
    assert_eq!((status, &*text), (StatusCode::SERVICE_UNAVAILABLE, "the store is down (unavailable)"));
}
