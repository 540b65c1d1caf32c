//! Errors as responses of axum.

use backends::__private::http::{IntoResponse, Response, StatusCode, with_retry_after};

use crate::Refusal;

/// Responds with 429 and `Retry-After` if the request was denied. If the cost exceeds the burst, it responds
/// with 429 without `Retry-After`, whereas the tower layer sends 413. If the store failed, it sends the
/// response for that [`Error`](crate::Error).
impl IntoResponse for Refusal {
    fn into_response(self) -> Response {
        match self {
            Self::Denied(denied) => with_retry_after(too_many_requests(&self), denied.retry_after()),
            Self::NeverFits(_) => too_many_requests(&self),
            Self::Failed(error) => error.into_response(),
        }
    }
}

fn too_many_requests(refusal: &Refusal) -> Response {
    (StatusCode::TOO_MANY_REQUESTS, refusal.to_string()).into_response()
}

#[test]
fn a_client_is_told_to_retry_only_if_that_can_help() {
    let denied = Refusal::denied(std::time::Duration::from_millis(1_001)).into_response();
    assert_eq!(denied.status(), 429);
    assert_eq!(denied.headers()["retry-after"], "2");

    let never = Refusal::NeverFits(10).into_response();
    assert_eq!(never.status(), 429);
    assert!(!never.headers().contains_key("retry-after"));
}
