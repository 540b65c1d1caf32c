//! The responses that handlers build.

use std::collections::BTreeMap;

use axum::{
    body::to_bytes,
    http::{StatusCode, header::CONTENT_TYPE},
};
use service::response::{json, typed};

#[tokio::test]
async fn a_value_is_sent_as_json_with_the_given_status() {
    let response = json(StatusCode::CREATED, &BTreeMap::from([("a", 1)]));

    assert_eq!(response.status(), StatusCode::CREATED);
    assert_eq!(to_bytes(response.into_body(), 100).await.unwrap(), r#"{"a":1}"#);
}

#[test]
fn a_body_is_sent_with_the_given_type() {
    let response = typed(StatusCode::OK, "text/csv", "".into());
    assert_eq!(response.headers()[CONTENT_TYPE], "text/csv");
}

#[test]
fn a_value_that_cannot_be_serialized_is_a_server_error() {
    // The keys of a JSON object cannot be tuples.
    let response = json(StatusCode::OK, &BTreeMap::from([((1, 2), 3)]));

    assert_eq!(response.status(), StatusCode::INTERNAL_SERVER_ERROR);
    assert_eq!(response.headers()[CONTENT_TYPE], "application/problem+json");
}
