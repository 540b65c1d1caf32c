//! JSON in requests and responses, and errors as problem documents (RFC 9457).

use axum::{
    body::{Body, to_bytes},
    http::{HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use backends::{__private::shorten, Error, ErrorKind};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};
pub(super) use service::response::json as response;
use service::{__private::json_reason, Problem, quote, request::has_type};

use crate::invalid;

pub(super) type HandlerResult = Result<Response, ErrorResponse>;

/// An error response, which [`as_problem`] completes.
pub(super) fn error(status: StatusCode, text: &str) -> Response {
    response(status, &json!({ "error": text }))
}

pub(super) fn not_found(what: &str) -> Response {
    error(StatusCode::NOT_FOUND, &format!("there is no such {what}"))
}

/// Parses the body of a request. A byte order mark is skipped.
pub(super) fn parse<T: DeserializeOwned>(body: &[u8]) -> backends::Result<T> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    serde_json::from_slice(body).map_err(|error| invalid("read", json_reason(&error)))
}

/// Parses the members of an object. An error names the member that is wrong, with its path if it is nested.
pub(super) fn parse_members<T: DeserializeOwned>(members: &Map<String, Value>) -> backends::Result<T> {
    serde_path_to_error::deserialize(members).map_err(|error| {
        let reason = json_reason(error.inner());
        match error.path().iter().next() {
            Some(_) => invalid("read", format!("{}: {reason}", quote(&error.path().to_string()))),
            None => invalid("read", reason),
        }
    })
}

/// Refuses a body with members for an operation that takes none: they might be meant to restrict it.
pub(super) fn refuse_members(body: &[u8]) -> backends::Result<()> {
    match body.trim_ascii() {
        b"" | b"null" => Ok(()),
        body if parse::<Map<String, Value>>(body).is_ok_and(|members| members.is_empty()) => Ok(()),
        _ => Err(invalid("read", "this operation takes no body")),
    }
}

/// An error that is sent as a response.
pub(super) enum ErrorResponse {
    Failed(Error),
    Refused(Problem),
}

impl From<Error> for ErrorResponse {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl From<Problem> for ErrorResponse {
    fn from(problem: Problem) -> Self {
        Self::Refused(problem)
    }
}

/// The text of an error for a client. If an operation has rejected the input, this is only the message, without the
/// operation and the kind.
pub(crate) fn bare_message(error: &Error) -> String {
    if error.kind() == ErrorKind::Invalid && !error.backend().is_empty() {
        error.message().to_owned()
    } else {
        error.to_string()
    }
}

impl IntoResponse for ErrorResponse {
    fn into_response(self) -> Response {
        let cause = match self {
            Self::Failed(cause) => cause,
            Self::Refused(problem) => return problem.into_response(),
        };

        // Other errors may name servers, files and users, so their text is for the log only.
        let is_for_client = matches!(
            cause.kind(),
            ErrorKind::Invalid | ErrorKind::Conflict | ErrorKind::Overloaded
        );
        let message = is_for_client.then(|| bare_message(&cause));

        // `Problem` has a status and a general text for each kind of error. `finish` adds headers such as
        // `Retry-After`, and attaches the error for the log.
        let problem = Problem::from(cause);
        let text = message.as_deref().unwrap_or(problem.detail());
        problem.finish(error(problem.status(), text))
    }
}

/// Makes a problem document (RFC 9457) of an error response, whatever part of the service it is from. The
/// members that it has remain, and `error` is there in any case, since the API description promises it.
/// Pages remain as they are.
pub(super) async fn as_problem(response: Response) -> Response {
    /// An error may quote a whole request, and escape it twice.
    const MAX_BODY_BYTES: usize = 1 << 20;
    const MAX_DETAIL_BYTES: usize = 900;

    let status = response.status();
    let is_page = has_type(response.headers(), "text/html");
    let is_error = status.is_client_error() || status.is_server_error();
    if is_page || !is_error {
        return response;
    }

    let (mut head, body) = response.into_parts();
    // A body that cannot be read, or is no JSON object, gives no members.
    let body = to_bytes(body, MAX_BODY_BYTES).await.unwrap_or_default();
    let mut members: Map<String, Value> = serde_json::from_slice(&body).unwrap_or_default();
    let title = status.canonical_reason().unwrap_or("Error");

    // The framework explains some refusals in plain text, and others not at all.
    let plain_text = str::from_utf8(&body).ok().filter(|text| !text.is_empty());
    let detail = members
        .get("detail")
        .or(members.get("error"))
        .and_then(Value::as_str);
    let detail = detail.or(plain_text).unwrap_or(title).into();
    let problem = Problem::new(status, shorten(detail, MAX_DETAIL_BYTES));
    let detail = Value::from(problem.detail());

    for (name, value) in [
        ("title", title.into()),
        ("status", status.as_u16().into()),
        ("error", detail.clone()),
        ("detail", detail),
    ] {
        members.insert(name.to_owned(), value);
    }

    // The length is that of the old body.
    head.headers.remove(header::CONTENT_LENGTH);
    head.headers.insert(
        header::CONTENT_TYPE,
        HeaderValue::from_static("application/problem+json"),
    );
    // `Access::show_problems` makes a page of this for a browser.
    head.extensions.insert(problem);
    Response::from_parts(head, Body::from(Value::from(members).to_string()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;

    #[test]
    fn an_error_names_the_path_of_the_wrong_member() {
        #[derive(Debug, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        struct Body {
            #[serde(rename = "hours")]
            _hours: Vec<u8>,
        }

        for (body, expected) in [
            (json!({ "hours": 7 }), r#""hours": invalid type"#),
            (json!({ "hours": [7, "x"] }), r#""hours[1]": invalid type"#),
            (json!({ "days": 7 }), r#""days": unknown field"#),
            (json!({}), "missing field `hours`"),
        ] {
            let error = parse_members::<Body>(body.as_object().unwrap()).unwrap_err();
            assert!(error.message().starts_with(expected), "{error}");
        }
    }

    #[test]
    fn a_storage_that_is_too_slow_asks_the_client_to_try_again() {
        let error = Error::new(ErrorKind::Timeout, "redis", "put", "no reply");
        let response = ErrorResponse::from(error).into_response();
        assert_eq!(response.status(), StatusCode::SERVICE_UNAVAILABLE);
        assert_eq!(response.headers()[header::RETRY_AFTER], "1");
    }

    #[tokio::test]
    async fn storage_error_details_are_logged_but_not_sent_to_the_client() {
        for kind in [ErrorKind::Unavailable, ErrorKind::Config, ErrorKind::Corrupt] {
            // The log takes the error from the extensions of the response, which the client does not get.
            let response =
                ErrorResponse::from(Error::new(kind, "redis", "put", "10.0.0.7:6379")).into_response();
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
