//! The error responses of all services.

use std::{fmt, sync::Arc, time::Duration};

use axum::{
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use backends::{__private::shorten, Error, ErrorKind};
use serde::Serialize;

use crate::response::typed;

/// The max length of a detail, in bytes.
const MAX_DETAIL_LENGTH: usize = 4096;

/// An error response: `application/problem+json` (RFC 9457), or the reason on a page.
///
/// If it was made of an [`Error`], the response has this as an extension, an `Arc<Error>`, which the service
/// can log. A response in JSON also has the problem itself as one, so that
/// [`Access::show_problems`](crate::Access::show_problems) can make a page of it.
#[derive(Clone, Debug)]
pub struct Problem {
    status: StatusCode,
    detail: Box<str>,
    /// In seconds.
    retry_after: Option<u64>,
    cause: Option<Arc<Error>>,
}

impl Problem {
    /// A response with this status, and a sentence that says what is wrong. Words of more than 200 characters
    /// are cut, and the whole to 4 KiB, since it may repeat input.
    pub fn new(status: StatusCode, detail: impl Into<Box<str>>) -> Self {
        Self {
            status,
            detail: shorten(detail.into(), MAX_DETAIL_LENGTH),
            retry_after: None,
            cause: None,
        }
    }

    /// 400: the request is malformed.
    pub fn bad_request(detail: impl Into<Box<str>>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, detail)
    }

    /// 404: what the request names does not exist.
    pub fn not_found(detail: impl Into<Box<str>>) -> Self {
        Self::new(StatusCode::NOT_FOUND, detail)
    }

    /// 429: the client sent too much of something, and may try again after this time.
    #[must_use]
    pub fn too_many(what: &str, retry_after: Duration) -> Self {
        // Rounded up, so that the client does not come back too early.
        let seconds = retry_after.as_secs() + u64::from(retry_after.subsec_nanos() > 0);
        let detail = format!("{what}; try again in {seconds} s");
        Self::new(StatusCode::TOO_MANY_REQUESTS, detail).retry_after(seconds)
    }

    /// 503: the service cannot respond now; the client may try again after a second.
    pub fn unavailable(detail: impl Into<Box<str>>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, detail).retry_after(1)
    }

    /// Adds the header `Retry-After`, in seconds.
    #[must_use]
    pub fn retry_after(self, seconds: u64) -> Self {
        Self {
            retry_after: Some(seconds),
            ..self
        }
    }

    /// The status of the response.
    #[must_use]
    pub const fn status(&self) -> StatusCode {
        self.status
    }

    /// What the status means, such as `Not Found`.
    #[must_use]
    pub fn title(&self) -> &'static str {
        self.status.canonical_reason().unwrap_or("Error")
    }

    /// What is wrong.
    #[must_use]
    pub fn detail(&self) -> &str {
        &self.detail
    }

    /// Adds the status and the headers of this error to a response with another body, such as a page.
    #[must_use]
    pub fn finish(&self, mut response: Response) -> Response {
        *response.status_mut() = self.status;
        if let Some(cause) = &self.cause {
            response.extensions_mut().insert(Arc::clone(cause));
        }

        if let Some(seconds) = self.retry_after {
            response.headers_mut().insert(header::RETRY_AFTER, seconds.into());
        }

        if self.status == StatusCode::UNAUTHORIZED {
            response
                .headers_mut()
                .insert(header::WWW_AUTHENTICATE, HeaderValue::from_static("Bearer"));
        }

        response
    }
}

impl IntoResponse for Problem {
    fn into_response(self) -> Response {
        #[derive(Serialize)]
        struct Body<'a> {
            title: &'a str,
            status: u16,
            detail: &'a str,
        }

        let body = Body {
            title: self.title(),
            status: self.status.as_u16(),
            detail: &self.detail,
        };

        // Text and numbers can always be written as JSON.
        let body = serde_json::to_string(&body).unwrap_or_default();
        let mut response = self.finish(typed(self.status, "application/problem+json", body.into()));
        response.extensions_mut().insert(self);
        response
    }
}

/// Hides what the storage reports from clients, except what is wrong with the request.
impl From<Error> for Problem {
    fn from(error: Error) -> Self {
        let problem = match error.kind() {
            ErrorKind::Invalid => Self::bad_request(error.to_string()),
            ErrorKind::Conflict => Self::new(StatusCode::CONFLICT, error.to_string()),
            ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Overloaded | ErrorKind::Closed => {
                Self::unavailable("the store does not answer; try again")
            }
            _ => Self::new(StatusCode::INTERNAL_SERVER_ERROR, "the store has failed"),
        };

        Self {
            cause: Some(Arc::new(error)),
            ..problem
        }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.detail)
    }
}
