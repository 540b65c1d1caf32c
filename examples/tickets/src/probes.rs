//! What Kubernetes and the monitoring ask about this copy of the shop.

use std::sync::Arc;

use axum::{Router, http::StatusCode, routing::get};
use cqrs::Backend;
use streams::{Consumer, Stream};

use crate::sale::Sales;

pub(crate) fn router(backend: Backend, sales: Sales, printers: Arc<Consumer>) -> Router {
    // A restart repairs neither the storage nor the bank, so liveness depends on neither.
    let liveness = async || "ok\n";

    // This fails if any storage is down, and the shop needs them all. If you add one that it can do without, such as
    // a cache's Redis, give that a separate `Backend`. The port opens only once the read model is built.
    let readiness = async move || respond(backend.health().await);

    // Work that fails does so in every copy. That is a reason to alert someone, and not to take them all out.
    let progress = async move || {
        let checks = tokio::try_join!(sales.health(), sales.services().paid.health(), printers.health());
        respond(checks.map(drop))
    };

    Router::new()
        .route("/healthz", get(liveness))
        .route("/readyz", get(readiness))
        .route("/progress", get(progress))
}

fn respond(health: cqrs::Result<()>) -> (StatusCode, String) {
    match health {
        Ok(()) => (StatusCode::OK, "ok\n".to_owned()),
        Err(error) => (StatusCode::SERVICE_UNAVAILABLE, format!("{error}\n")),
    }
}
