//! The recipe for the circuit breaker. It is compiled into this program, so that the tests control its clock.

use std::{
    assert_matches,
    future::pending,
    pin::pin,
    task::{Context, Waker},
    time::Duration,
};

use axum::{Router, http::StatusCode, routing::get};
use circuit_breaker::CallError;
use testkit::fast_forward;
use tokio::{net::TcpListener, time::advance};

use self::recipe::Catalog;
use crate::process::run;

#[expect(dead_code, reason = "its `main` runs as a process")]
#[path = "../../src/bin/http_client.rs"]
mod recipe;

const HEALTHY: u64 = 1;
const MISSING: u64 = 2;
const HANGING: u64 = 3;
const UNAVAILABLE: u64 = 4;
const FORBIDDEN: u64 = 5;

#[test]
fn the_client_runs_against_its_stand_in() {
    let lines = run(env!("CARGO_BIN_EXE_http_client"), "");
    assert_eq!(lines, [r#"product 1: Some(("tea", "4.50"))"#, "product 2: None"]);
}

#[tokio::test]
async fn timeouts_open_the_circuit_and_concurrent_requests_close_it() {
    let catalog = catalog().await;
    for _ in 0..2 {
        fast_forward(catalog.product(HANGING)).await.unwrap_err();
    }
    assert_matches!(catalog.product(HEALTHY).await, Err(CallError::Open(_)));

    fast_forward(advance(Duration::from_secs(31))).await;
    assert!(catalog.product(HEALTHY).await.unwrap().is_some());
}

#[tokio::test]
async fn missing_products_and_dropped_calls_leave_the_circuit_closed() {
    let catalog = catalog().await;
    for _ in 0..6 {
        assert_eq!(catalog.product(MISSING).await.unwrap(), None);
    }
    for _ in 0..6 {
        let call = pin!(catalog.product(HANGING));
        assert!(call.poll(&mut Context::from_waker(Waker::noop())).is_pending());
    }
    assert!(catalog.product(HEALTHY).await.unwrap().is_some());
}

#[tokio::test]
async fn a_server_error_is_retried_and_a_client_error_is_not() {
    let catalog = catalog().await;

    // These take 1 + 3 + 1 attempts, and the fifth failure opens the circuit.
    for product in [FORBIDDEN, UNAVAILABLE, FORBIDDEN] {
        assert_matches!(catalog.product(product).await, Err(CallError::Failed(_)));
    }
    assert_matches!(catalog.product(HEALTHY).await, Err(CallError::Open(_)));
}

async fn catalog() -> Catalog {
    let path = |product| format!("/{{detail}}/{product}");
    let service = Router::new()
        .route(&path(HEALTHY), get("found"))
        .route(&path(HANGING), get(pending::<()>))
        .route(&path(UNAVAILABLE), get(StatusCode::SERVICE_UNAVAILABLE))
        .route(&path(FORBIDDEN), get(StatusCode::FORBIDDEN));

    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let url = format!("http://{}", listener.local_addr().expect("an address"));
    tokio::spawn(axum::serve(listener, service).into_future());
    Catalog::new(url).expect("a client")
}
