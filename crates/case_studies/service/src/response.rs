//! Builds responses.

use std::sync::Arc;

use axum::{
    Extension,
    body::Body,
    http::{HeaderName, HeaderValue, StatusCode, header},
    response::{IntoResponse, Response},
};
use backends::{Error, ErrorKind};
use maud::Html;
use serde::Serialize;

use super::{Problem, PublicUrl};
use crate::page::document_at;

/// The result of a handler.
pub type HandlerResult = Result<Response, Problem>;

/// A response with this content type. Browsers must not guess another type, and caches must not store it.
pub fn typed(status: StatusCode, content_type: &'static str, body: Body) -> Response {
    let headers = [
        (header::CONTENT_TYPE, content_type),
        (header::CACHE_CONTROL, "no-store"),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
    ];
    (status, headers, body).into_response()
}

/// A [`typed`] response in JSON. If `value` cannot be serialized, the response is a [`Problem`] with status 500,
/// and the server logs the cause.
pub fn json(status: StatusCode, value: &impl Serialize) -> Response {
    match serde_json::to_string(value) {
        Ok(body) => typed(status, "application/json", body.into()),
        Err(error) => {
            let problem = Problem::new(
                StatusCode::INTERNAL_SERVER_ERROR,
                "the response cannot be serialized",
            );
            let cause = Error::new(ErrorKind::Invalid, "json", "encode", error.to_string());
            (Extension(Arc::new(cause)), problem).into_response()
        }
    }
}

/// A [`typed`] response with a page, and its content security policy.
pub fn html(public: &PublicUrl, policy: &'static str, title: &str, body: &Html) -> Response {
    let page = typed(
        StatusCode::OK,
        "text/html; charset=utf-8",
        document_at(public, title, body).into(),
    );

    // Other sites get no referrer. Our own forms still send one, which shows where they come from.
    let headers = [
        (header::CONTENT_SECURITY_POLICY, policy),
        (header::REFERRER_POLICY, "same-origin"),
    ];
    (headers, page).into_response()
}

/// Redirects with 303, so that a page after a form can be reloaded.
pub(crate) fn redirect(path: &str) -> Response {
    // The path of a parsed URL is always a valid header.
    let location = HeaderValue::from_bytes(path.as_bytes()).unwrap_or(HeaderValue::from_static("/"));
    let headers = [
        (header::LOCATION, location),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    ];
    (StatusCode::SEE_OTHER, headers).into_response()
}

/// Lets the scripts of any site read a response (CORS). Browsers then send no cookie with the request, so use
/// it only for what is public.
#[must_use]
pub fn allow_any_origin(response: Response) -> Response {
    with_header(response, header::ACCESS_CONTROL_ALLOW_ORIGIN, "*")
}

/// Sets a header, unless `value` is not valid in one.
pub fn with_header(mut response: Response, name: HeaderName, value: &str) -> Response {
    if let Ok(value) = HeaderValue::from_bytes(value.as_bytes()) {
        response.headers_mut().insert(name, value);
    }
    response
}
