//! Errors as responses.

use axum::{
    body::{Body, to_bytes},
    http::{HeaderValue, header},
    response::{IntoResponse, Response},
};
use backends::{Error, ErrorKind};
use serde_json::{Map, Value};
use service::{Problem, request::has_type};

/// An error that is sent as a response.
pub(super) struct ErrorResponse(Error);

impl From<Error> for ErrorResponse {
    fn from(error: Error) -> Self {
        Self(error)
    }
}

impl ErrorResponse {
    /// What is wrong with a request, without the part of this service that says so. One error may quote
    /// another.
    fn text(&self) -> String {
        let whole = self.0.to_string();
        let mut text = &*whole;
        if !self.0.backend().is_empty() {
            while let Some(rest) = text.strip_suffix(" (invalid)") {
                text = rest.split_once(": ").map_or(rest, |(_, text)| text);
            }
        }

        text.to_owned()
    }
}

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        // Other errors may name servers, files and users, so their text is for the log only.
        let is_for_client = matches!(
            self.0.kind(),
            ErrorKind::Invalid | ErrorKind::Conflict | ErrorKind::Overloaded
        );
        let text = is_for_client.then(|| self.text());
        let problem = Problem::from(self.0);
        problem.finish(super::error(
            problem.status(),
            text.as_deref().unwrap_or(problem.detail()),
        ))
    }
}

/// Makes a problem document (RFC 9457) of an error response, whatever part of the service it is from. The
/// members that it has remain, and `error` is there in any case, since clients of earlier releases read it.
/// Pages remain as they are.
pub(super) async fn in_one_form(response: Response) -> Response {
    const MOST: usize = 64 << 10;

    let status = response.status();
    let is_page = has_type(response.headers(), "text/html");
    if is_page || !(status.is_client_error() || status.is_server_error()) {
        return response;
    }

    let (mut head, body) = response.into_parts();
    let body = to_bytes(body, MOST).await.unwrap_or_default();
    let mut members: Map<String, Value> = serde_json::from_slice(&body).unwrap_or_default();
    let title = status.canonical_reason().unwrap_or("Error");

    let detail = match members.get("detail").or(members.get("error")) {
        Some(detail) => detail.clone(),
        // The framework explains some refusals in plain text, and others not at all.
        None => str::from_utf8(&body)
            .ok()
            .filter(|text| !text.is_empty())
            .unwrap_or(title)
            .into(),
    };

    for (name, value) in [
        ("title", title.into()),
        ("status", status.as_u16().into()),
        ("error", detail.clone()),
        ("detail", detail),
    ] {
        members.insert(name.to_owned(), value);
    }

    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/problem+json"),
    );
    Response::from_parts(head, Body::from(Value::from(members).to_string()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use axum::http::StatusCode;

    use super::*;

    #[test]
    fn a_storage_that_is_too_slow_asks_the_client_to_try_again() {
        let error = Error::new(ErrorKind::Timeout, "redis", "put", "no reply");
        let response = ErrorResponse(error).into_response();
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(response.headers()[header::RETRY_AFTER], "1");
    }

    #[tokio::test]
    async fn the_text_of_a_storage_is_for_the_log_only() {
        for kind in [ErrorKind::Unavailable, ErrorKind::Config, ErrorKind::Corrupt] {
            let response = ErrorResponse(Error::new(kind, "redis", "put", "10.0.0.7:6379")).into_response();
            assert!(
                response
                    .extensions()
                    .get::<Arc<Error>>()
                    .unwrap()
                    .to_string()
                    .contains("10.0.0.7")
            );

            let body = to_bytes(response.into_body(), 1_000).await.unwrap();
            assert!(!String::from_utf8_lossy(&body).contains("10.0.0.7"), "{kind:?}");
        }
    }
}
