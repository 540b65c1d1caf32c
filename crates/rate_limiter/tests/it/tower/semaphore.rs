//! The layer that limits concurrent requests.

use std::{future::poll_fn, net::SocketAddr, pin::Pin};

use axum::{Router, body::Body, routing::get};
use backends::Storage;
use http::{Request, Response, StatusCode};
use http_body::Body as _;
use rate_limiter::{
    Semaphore,
    tower::{ClientIp, GrpcStatus, KeyFn, SemaphoreLayer},
};
use tower_layer::Layer as _;
use tower_service::Service as _;

use super::Mock;

fn tenant<B>(request: &Request<B>) -> Option<String> {
    Some(request.headers().get("x-tenant")?.to_str().ok()?.to_owned())
}

fn request_of<B: Default>(tenant: &str) -> Request<B> {
    Request::builder()
        .header("x-tenant", tenant)
        .body(B::default())
        .unwrap()
}

async fn one_permit() -> Semaphore {
    Semaphore::open(&Storage::Memory.into(), "requests", 1)
        .await
        .unwrap()
}

async fn call(app: &mut Router, request: Request<Body>) -> Response<Body> {
    app.call(request).await.unwrap()
}

#[tokio::test]
async fn a_request_holds_its_permit_until_its_body_has_ended_or_is_dropped() {
    let semaphore = one_permit().await;
    let layer = SemaphoreLayer::builder(semaphore.clone(), tenant)
        .build()
        .unwrap();
    let app = &mut Router::new().route("/", get(|| async { "rows" })).layer(layer);

    let mut body = call(app, request_of("ann")).await.into_body();
    let denied = call(app, request_of("ann")).await;
    assert_eq!(denied.status(), StatusCode::TOO_MANY_REQUESTS);
    assert_eq!(denied.headers()["retry-after"], "1");
    assert_eq!(call(app, request_of("bob")).await.status(), StatusCode::OK);
    assert_eq!(semaphore.held("bob").await.unwrap(), 0);

    let frame = poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await;
    assert_eq!(frame.unwrap().unwrap().into_data().unwrap(), "rows");
    assert_eq!(call(app, request_of("ann")).await.status(), StatusCode::OK);
}

#[tokio::test]
async fn each_client_address_has_its_own_permits() {
    let builder = SemaphoreLayer::builder(one_permit().await, ClientIp::direct());
    let layer: SemaphoreLayer = builder.policy("exports").build().unwrap();
    let app = &mut Router::new().route("/", get(|| async { "rows" })).layer(layer);
    let from = |host: u8| {
        let request = Request::builder().extension(SocketAddr::from(([203, 0, 113, host], 4_711)));
        request.body(Body::empty()).unwrap()
    };

    let _unread = call(app, from(1)).await;
    assert_eq!(call(app, from(2)).await.status(), StatusCode::OK);

    let denied = call(app, from(1)).await;
    assert_eq!(denied.status(), StatusCode::TOO_MANY_REQUESTS);
    let problem = axum::body::to_bytes(denied.into_body(), 1_000).await.unwrap();
    assert!(
        str::from_utf8(&problem).unwrap().contains("exports"),
        "{problem:?}"
    );

    let builder = SemaphoreLayer::builder(one_permit().await, ClientIp::direct());
    assert!(builder.policy("").build().is_err());
}

#[tokio::test]
async fn a_service_that_fails_frees_its_permit() {
    let semaphore = one_permit().await;
    let failing = Mock {
        fails: true,
        ..Mock::default()
    };
    let mut service = SemaphoreLayer::builder(semaphore.clone(), tenant)
        .build()
        .unwrap()
        .layer(failing);

    assert_eq!(service.call(request_of("ann")).await.unwrap_err(), "broken");
    assert_eq!(semaphore.held("ann").await.unwrap(), 0);
}

#[tokio::test]
async fn a_request_without_a_key_is_refused_unless_it_costs_nothing() {
    struct FreeHealthChecks;

    impl KeyFn<()> for FreeHealthChecks {
        type Key = String;

        fn key(&self, request: &Request<()>) -> Option<String> {
            tenant(request)
        }

        fn cost(&self, request: &Request<()>) -> u32 {
            u32::from(request.uri() != "/health")
        }
    }

    let inner = Mock::default();
    let mut service = SemaphoreLayer::builder(one_permit().await, FreeHealthChecks)
        .build()
        .unwrap()
        .layer(inner.clone());
    let mut status_of = async |path| {
        service
            .call(Request::get(path).body(()).unwrap())
            .await
            .unwrap()
            .status()
    };

    assert_eq!((status_of("/").await, inner.calls()), (StatusCode::FORBIDDEN, 0));
    assert_eq!(
        (status_of("/health").await, inner.calls()),
        (StatusCode::CREATED, 1)
    );
}

#[tokio::test]
async fn a_grpc_call_is_denied_with_its_status() {
    let semaphore = one_permit().await;
    let _permit = semaphore.try_acquire("ann").await.unwrap();
    let layer = SemaphoreLayer::builder(semaphore, tenant)
        .on_denied(GrpcStatus)
        .build()
        .unwrap();

    let request = Request::post("/")
        .header("x-tenant", "ann")
        .header("content-type", "application/grpc");
    let response = layer
        .layer(Mock::default())
        .call(request.body(()).unwrap())
        .await
        .unwrap();
    assert_eq!(response.status(), StatusCode::OK);
    assert_eq!(response.headers()["grpc-status"], "8");
}

#[cfg(feature = "redis")]
#[tokio::test]
async fn requests_get_503_while_the_store_fails() {
    // A port of this test, behind which no server answers.
    let silent = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!(
        "redis://{}?timeout=50ms&connect_timeout=50ms",
        silent.local_addr().unwrap()
    );
    let server = backends::Redis::connect_later(&backends::Config::parse(&url).unwrap()).unwrap();
    let semaphore = Semaphore::open(&server.into(), "requests", 1).await.unwrap();

    let inner = Mock::default();
    let mut service = SemaphoreLayer::builder(semaphore, tenant)
        .build()
        .unwrap()
        .layer(inner.clone());
    let response = service.call(request_of("ann")).await.unwrap();
    assert_eq!(
        (response.status(), inner.calls()),
        (StatusCode::SERVICE_UNAVAILABLE, 0)
    );
}
