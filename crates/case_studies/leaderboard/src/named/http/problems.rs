//! The error responses that several handlers share.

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

/// The response to a removal that has found nobody. It takes the exact id, so that repeating it cannot hit a second
/// participant. A report has trimmed that id, though, so "not found" would hide that its points are still there.
pub(super) fn not_removed(id: &str) -> Problem {
    let trimmed = service::trim_name(id);
    if trimmed == id {
        return no_points(id);
    }

    Problem::bad_request(format!(
        "no participant has the id {} with its spaces; if you mean {}, remove that",
        quote(id),
        quote(trimmed)
    ))
}

/// The response to an error of the store.
pub(super) fn from_store(error: Error) -> Problem {
    match error.kind() {
        ErrorKind::Invalid => Problem::bad_request(reason(&error)),
        _ => error.into(),
    }
}

/// The message of an error and where it comes from, but not its kind.
pub(super) fn reason(error: &Error) -> String {
    let (op, message) = (error.op(), error.message());
    match error.backend() {
        "" => message.to_owned(),
        "any" => format!("{op}: {message}"),
        backend => format!("{backend} {op}: {message}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reason_is_the_displayed_error_without_its_kind() {
        assert_eq!(reason(&Error::permanent("too many points")), "too many points");

        for backend in ["any", "redis"] {
            let error = Error::new(ErrorKind::Invalid, backend, "add", "too many points");
            assert_eq!(format!("{} (invalid)", reason(&error)), error.to_string());
        }
    }
}
