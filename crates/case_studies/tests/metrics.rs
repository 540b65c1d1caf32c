//! The example whose metrics Prometheus reads.

#![cfg(feature = "metrics-0_25")]
#![expect(clippy::unwrap_used, reason = "a test may fail by panicking")]

#[path = "../examples/metrics.rs"]
#[expect(dead_code, reason = "its `main` is not called")]
mod example;

use axum::{body::Body, http::Request, response::Response};
use backends::__private::metrics::enabled::count_static;
use http_body_util::BodyExt as _;
use tower_service::Service as _;

async fn get(service: &mut axum::Router, path: &str) -> (u16, String) {
    let request = Request::get(path).body(Body::empty()).unwrap();
    let response: Response = service.call(request).await.unwrap();
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.to_vec()).unwrap())
}

#[tokio::test]
async fn metrics_show_what_a_service_did() {
    let mut service = example::router().unwrap();
    let (_, metrics) = get(&mut service, "/metrics").await;
    assert!(
        metrics.contains("patterns_circuit_breaker_circuits{state=\"closed\",name=\"prices\"} 1"),
        "{metrics}"
    );

    for (path, status) in [
        ("/price/7", 200),
        ("/price/7", 200),
        ("/price/0", 502),
        ("/price/0", 502),
        ("/price/0", 502),
    ] {
        assert_eq!(get(&mut service, path).await.0, status, "{path}");
    }

    assert_eq!(get(&mut service, "/price/7").await.0, 429);
    let (_, metrics) = get(&mut service, "/metrics").await;

    for line in [
        r#"patterns_rate_limiter_decisions{backend="memory",op="acquire",outcome="allowed",name="prices"} 5"#,
        r#"patterns_rate_limiter_decisions{backend="memory",op="acquire",outcome="denied",name="prices"} 1"#,
        r#"patterns_circuit_breaker_calls{backend="memory",op="call",outcome="failure",name="prices"} 3"#,
        r#"patterns_circuit_breaker_circuits{state="open",name="prices"} 1"#,
        r#"patterns_cache_events{backend="memory",outcome="hits",name="prices"} 1"#,
    ] {
        assert!(metrics.lines().any(|other| other == line), "{line}\n{metrics}");
    }

    // The example has no counter of this kind, which pub/sub and CQRS use.
    count_static("requests", &[("outcome", "ok"), ("name", "")], 2);
    let (_, metrics) = get(&mut service, "/metrics").await;
    assert!(
        metrics.contains("requests{outcome=\"ok\"} 2") && metrics.contains("# HELP"),
        "{metrics}"
    );
}
