//! The responses to rejected gRPC calls.

use http::{Method, Request, Response};
use rate_limiter::tower::{GrpcStatus, RateLimitLayer};
use tower_layer::Layer as _;

use super::{Mock, call, limit, limiter, now, request, text, user};

fn request_with(method: Method, content_type: &str) -> Request<()> {
    let mut request = request("ann");
    *request.method_mut() = method;
    request
        .headers_mut()
        .insert("content-type", content_type.parse().unwrap());
    request
}

fn grpc_call() -> Request<()> {
    request_with(Method::POST, "application/grpc")
}

fn statuses(response: &Response<String>) -> (u16, Option<&str>) {
    (
        response.status().as_u16(),
        text(response.headers(), "grpc-status"),
    )
}

#[test]
fn only_a_grpc_call_is_denied_with_the_http_status_200() {
    let (limiter, _clock) = limiter::<String>(limit("1/min"));
    let mut service = RateLimitLayer::builder(limiter, user)
        .build()
        .unwrap()
        .layer(Mock::default());
    assert_eq!(statuses(&call(&mut service, grpc_call())), (201, None));

    for (method, content_type, expected) in [
        (Method::POST, "application/grpc", (200, Some("8"))),
        (Method::POST, "application/grpc+proto", (200, Some("8"))),
        (Method::GET, "application/grpc", (429, Some("8"))),
        (Method::POST, "application/grpc-web", (429, None)),
        (Method::POST, "application/json", (429, None)),
    ] {
        let response = call(&mut service, request_with(method, content_type));
        assert_eq!(statuses(&response), expected, "{content_type}");
        assert_eq!(response.body().is_empty(), expected.1.is_some(), "{content_type}");
    }
}

#[test]
fn each_rejection_has_its_grpc_status() {
    let (limiter, _clock) = limiter::<Vec<u8>>(limit("1/min"));
    let limiter = limiter.into_shared();
    let cost = |request: &Request<()>| if request.uri() == "/large" { 2 } else { 1 };
    let layer = RateLimitLayer::builder(limiter.clone().into_shared(), user).cost(cost);
    let mut service = layer
        .on_denied(GrpcStatus)
        .build()
        .unwrap()
        .layer(Mock::default());
    assert_eq!(call(&mut service, grpc_call()).status(), 201);

    let denied = call(&mut service, grpc_call());
    assert_eq!(statuses(&denied), (200, Some("8")));
    assert_eq!(text(denied.headers(), "content-type"), Some("application/grpc"));
    assert_eq!(text(denied.headers(), "grpc-message"), Some("retry after 60 s"));
    assert_eq!(text(denied.headers(), "grpc-retry-pushback-ms"), Some("60000"));
    assert_eq!(call(&mut service, request("ann")).status(), 429);

    let mut large = grpc_call();
    *large.uri_mut() = "/large".parse().unwrap();
    let never_fits = call(&mut service, large);
    assert_eq!(statuses(&never_fits), (200, Some("8")));
    assert_eq!(text(never_fits.headers(), "grpc-retry-pushback-ms"), Some("-1"));

    let mut anonymous = grpc_call();
    anonymous.headers_mut().remove("x-user");
    assert_eq!(statuses(&call(&mut service, anonymous)), (200, Some("7")));

    now(limiter.close()).unwrap();
    assert_eq!(statuses(&call(&mut service, grpc_call())), (200, Some("14")));
}
