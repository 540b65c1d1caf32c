//! The error responses that several handlers share.

use axum::http::StatusCode;
use backends::{Error, ErrorKind};
use service::{Problem, quote};

pub(super) fn no_board(name: &str) -> Problem {
    Problem::not_found(format!(
        "there is no board {}; PUT /boards/NAME creates one",
        quote(name)
    ))
}

pub(super) fn no_points(id: &str) -> Problem {
    Problem::not_found(format!("the participant {} has no points here", quote(id)))
}

/// The response to an error of the store.
pub(super) fn from_store(error: Error) -> Problem {
    match error.kind() {
        ErrorKind::Invalid => Problem::bad_request(reason(&error)),
        ErrorKind::Unsupported => Problem::new(StatusCode::NOT_IMPLEMENTED, reason(&error)),
        _ => error.into(),
    }
}

/// The text of an error, without the kind at its end.
pub(super) fn reason(error: &Error) -> String {
    let text = error.to_string();
    let kind = format!(" ({})", error.kind().as_str());
    text.strip_suffix(&kind).unwrap_or(&text).to_owned()
}
