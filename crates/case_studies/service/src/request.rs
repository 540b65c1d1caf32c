//! Reads the parts of a request.

use std::ops::RangeInclusive;

use axum::{
    extract::{FromRequestParts, Path},
    http::{HeaderMap, HeaderName, Method, Uri, header, request::Parts},
};
use serde::de::DeserializeOwned;

use super::Problem;

/// Extracts the parameters of a path like [`Path`], but rejects a request with a [`Problem`].
#[derive(Debug)]
pub struct Names<T>(pub T);

impl<T: DeserializeOwned + Send, S: Send + Sync> FromRequestParts<S> for Names<T> {
    type Rejection = Problem;

    async fn from_request_parts(parts: &mut Parts, state: &S) -> Result<Self, Problem> {
        let path = Path::from_request_parts(parts, state).await;
        path.map(|Path(names)| Self(names))
            .map_err(|why| Problem::bad_request(why.body_text()))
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

/// Whether a browser asks for a page.
pub fn wants_page(headers: &HeaderMap) -> bool {
    text(headers, header::ACCEPT).is_some_and(|accept| accept.contains("text/html"))
}

/// The key by which a repeated request is recognized.
///
/// # Errors
///
/// Returns a 400 if the header is not text.
pub fn idempotency_key(headers: &HeaderMap) -> Result<Option<&str>, Problem> {
    let Some(key) = headers.get("idempotency-key") else {
        return Ok(None);
    };
    let key = key.to_str().ok().filter(|key| (1..=255).contains(&key.len()));
    key.map(Some)
        .ok_or_else(|| Problem::bad_request("an Idempotency-Key has 1 to 255 characters"))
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
    let number = text.parse().ok().filter(|number| range.contains(number));
    let detail = || format!("{name} takes a number from {} to {}", range.start(), range.end());
    number.ok_or_else(|| Problem::bad_request(detail()))
}
