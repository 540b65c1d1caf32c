//! The errors of commands and appends as responses of axum.

use std::fmt::Display;

use backends::__private::http::{IntoResponse, Response, StatusCode};

use crate::{AppendError, CommandError};

/// Responds to a rejected command with status 400 and the reason as the body. Any other failure gets the response for
/// the underlying [`Error`](crate::Error).
impl<E: Display> IntoResponse for CommandError<E> {
    fn into_response(self) -> Response {
        match self {
            Self::Refused(why) => (StatusCode::BAD_REQUEST, why.to_string()).into_response(),
            Self::Failed(error) => error.into_response(),
        }
    }
}

/// Responds to a conflict or a duplicate command with status 409. Any other failure gets the response for the
/// underlying [`Error`](crate::Error).
impl IntoResponse for AppendError {
    fn into_response(self) -> Response {
        match self {
            Self::Conflict { .. } | Self::Repeated { .. } => {
                (StatusCode::CONFLICT, self.to_string()).into_response()
            }
            Self::Failed(error) => error.into_response(),
        }
    }
}

#[test]
fn a_client_learns_whose_fault_it_was() {
    let failed = CommandError::<&str>::Failed(crate::Error::transient("the store is down"));
    assert_eq!(failed.into_response().status(), 503);
    assert_eq!(CommandError::Refused("sold out").into_response().status(), 400);
    assert_eq!(AppendError::Conflict { version: 3 }.into_response().status(), 409);
}
