//! Reads the parts of a request: path, query, headers and body. Feature `http`.

use std::{collections::HashMap, ops::RangeInclusive};

use axum::{
    body::{Bytes, to_bytes},
    extract::{FromRequestParts, Path, Request},
    http::{HeaderMap, HeaderName, Method, StatusCode, Uri, header, request::Parts},
};
use serde::de::DeserializeOwned;

use crate::{Problem, excerpt::json_reason, quote};

/// Extracts the parameters of a path like [`Path`], but rejects a request with a [`Problem`].
#[derive(Debug)]
pub struct Names<T>(pub T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Names<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let path = Path::from_request_parts(parts, state).await;
        path.map(|Path(names)| Self(names))
            .map_err(|rejection| Problem::bad_request(rejection.body_text()))
    }
}

/// Whether the method is `GET` or `HEAD`.
pub fn is_reading(method: &Method) -> bool {
    matches!(*method, Method::GET | Method::HEAD)
}

/// The value of a header, if it is valid text.
pub fn text(headers: &HeaderMap, name: HeaderName) -> Option<&str> {
    headers.get(name)?.to_str().ok()
}

/// Whether the header `Content-Type` begins with `kind`.
pub fn has_type(headers: &HeaderMap, kind: &str) -> bool {
    text(headers, header::CONTENT_TYPE).is_some_and(|sent| sent.starts_with(kind))
}

/// Whether a browser requests a page: the header `Accept` lists HTML, and does not list JSON before it.
pub fn wants_page(headers: &HeaderMap) -> bool {
    let accept = text(headers, header::ACCEPT).unwrap_or_default();

    // Java's `HttpURLConnection` sends `text/html, image/gif, image/jpeg, ..` unless it is given a header.
    if accept.starts_with("text/html, image/gif, image/jpeg") {
        return false;
    }

    let mut types = accept
        .split(',')
        .map(|range| range.split(';').next().unwrap_or_default().trim());
    types.find(|kind| matches!(*kind, "text/html" | "application/json")) == Some("text/html")
}

/// Reads the body of a request.
///
/// Not cancel safe: the request is lost.
///
/// # Errors
///
/// Returns a 413 if the body has more than `max_bytes`, or does not arrive completely.
pub async fn body(request: Request, max_bytes: usize) -> Result<Bytes, Problem> {
    to_bytes(request.into_body(), max_bytes).await.map_err(|_| {
        let limit = format_size(max_bytes);
        let detail = format!("the request body is larger than {limit}, or did not arrive completely");
        Problem::new(StatusCode::PAYLOAD_TOO_LARGE, detail)
    })
}

/// Calls `parse` with a body. A large one is parsed on a blocking thread, so that other requests are not held up.
///
/// If the future is dropped, `parse` runs to its end.
///
/// # Errors
///
/// Returns the error of `parse`, and 500 if it panics on that thread.
pub async fn parse<T: Send + 'static>(
    body: Bytes,
    parse: impl FnOnce(&[u8]) -> Result<T, Problem> + Send + 'static,
) -> Result<T, Problem> {
    /// Up to this size, parsing takes about a millisecond at most.
    const MAX_INLINE_BYTES: usize = 32 << 10;

    if body.len() <= MAX_INLINE_BYTES {
        return parse(&body);
    }

    let parsed = tokio::task::spawn_blocking(move || parse(&body)).await;
    parsed.map_err(|_| {
        Problem::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "the request body could not be parsed",
        )
    })?
}

/// A number of bytes in the largest unit that it reaches, rounded down.
fn format_size(bytes: usize) -> String {
    const KIB: usize = 1024;
    const MIB: usize = 1024 * KIB;

    match bytes {
        ..KIB => format!("{bytes} bytes"),
        KIB..MIB => format!("{} KiB", bytes / KIB),
        _ => format!("{} MiB", bytes / MIB),
    }
}

/// Parses a body as JSON. It may begin with a byte order mark, as programs on Windows write one.
///
/// # Errors
///
/// Returns a 400 with the line and the column if the body is not JSON, or does not fit `T`.
pub fn json<T: DeserializeOwned>(body: &[u8]) -> Result<T, Problem> {
    let body = body.strip_prefix("\u{feff}".as_bytes()).unwrap_or(body);
    serde_json::from_slice(body).map_err(|error| Problem::bad_request(json_reason(&error)))
}

/// Parses a submitted form that may have these `fields`, and returns their values by name.
///
/// # Errors
///
/// Returns a 400 for another field, for one that is given twice, and for text that is not UTF-8.
pub fn form(body: &[u8], fields: &[&str]) -> Result<HashMap<String, String>, Problem> {
    let mut values = HashMap::new();
    for (name, value) in url::form_urlencoded::parse(body) {
        if !fields.contains(&name.as_ref()) {
            let reason = format!("is unknown; this form has {}", fields.join(", "));
            return Err(invalid_field(&name, &reason));
        }
        if values.contains_key(name.as_ref()) {
            return Err(invalid_field(&name, "is given twice"));
        }
        // The parser puts this character in place of invalid bytes.
        if value.contains(char::REPLACEMENT_CHARACTER) {
            return Err(invalid_field(&name, "is not UTF-8"));
        }

        values.insert(name.into_owned(), value.into_owned());
    }

    Ok(values)
}

fn invalid_field(name: &str, reason: &str) -> Problem {
    Problem::bad_request(format!("the field {} {reason}", quote(name)))
}

/// The key by which a repeated request is recognized.
///
/// # Errors
///
/// Returns a 400 if the header is not text of 1 to 255 characters.
pub fn idempotency_key(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let Some(key) = headers.get("idempotency-key") else {
        return Ok(None);
    };

    match key.to_str() {
        Ok(key) if (1..=255).contains(&key.len()) => Ok(Some(key)),
        _ => Err(Problem::bad_request(
            "an Idempotency-Key must be 1 to 255 characters long",
        )),
    }
}

/// The value of a query parameter.
pub fn parameter(uri: &Uri, name: &str) -> Option<String> {
    field(uri.query()?.as_bytes(), name)
}

/// The first value of a field in a submitted form.
pub fn field(form: &[u8], name: &str) -> Option<String> {
    let mut pairs = url::form_urlencoded::parse(form);
    pairs
        .find(|(other, _)| other == name)
        .map(|(_, value)| value.into_owned())
}

/// The value of a query parameter that takes a number in `range`.
///
/// # Errors
///
/// Returns a 400 if the value is not a number in the range.
pub fn number(uri: &Uri, name: &str, default: u64, range: RangeInclusive<u64>) -> Result<u64, Problem> {
    let Some(text) = parameter(uri, name) else {
        return Ok(default);
    };

    match text.parse() {
        Ok(number) if range.contains(&number) => Ok(number),
        _ => {
            let detail = format!(
                "the parameter {name} takes a number from {} to {}",
                range.start(),
                range.end()
            );
            Err(Problem::bad_request(detail))
        }
    }
}
