//! Errors as responses of axum.

use std::{sync::Arc, time::Duration};

use axum::{
    body::to_bytes,
    response::{IntoResponse, Response},
};
use circuit_breaker::{CircuitBreaker, Error};

use crate::{SECOND, build};

async fn body(response: Response) -> String {
    let bytes = to_bytes(response.into_body(), 1_000).await.unwrap();
    String::from_utf8(bytes.into()).unwrap()
}

#[tokio::test]
async fn a_failed_call_is_502_and_a_rejected_one_says_when_to_retry() {
    let (breaker, clock) = build(
        CircuitBreaker::builder()
            .consecutive_failures(1)
            .open_for(30 * SECOND),
    );

    let handler = || breaker.call(|| Err::<(), _>("10.0.0.7 is down"));

    let failed = handler().into_response();
    assert_eq!(failed.status(), 502);

    assert!(
        failed
            .extensions()
            .get::<Arc<Error>>()
            .unwrap()
            .to_string()
            .contains("10.0.0.7")
    );

    assert_eq!(body(failed).await, "Bad Gateway");

    clock.advance(Duration::from_millis(1_500));
    let rejected = handler().into_response();
    assert_eq!(rejected.status(), 503);
    assert_eq!(rejected.headers()["retry-after"], "29");
}

#[tokio::test]
async fn a_client_reads_its_own_mistakes_but_not_those_of_the_server() {
    let invalid = Error::permanent("no such seat").into_response();
    assert_eq!(invalid.status(), 400);
    assert_eq!(body(invalid).await, "no such seat");

    let unavailable = Error::transient("10.0.0.7 is down").into_response();
    assert_eq!(unavailable.status(), 503);
    assert_eq!(body(unavailable).await, "Service Unavailable");
}
