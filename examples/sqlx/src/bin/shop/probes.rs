//! Step 6 of the tutorial: the routes for health checks.

use std::sync::Arc;

use axum::{Router, http::StatusCode, routing::get};
use backends::Postgres;
use streams::Consumer;

pub fn routes(postgres: Postgres, consumer: Arc<Consumer>) -> Router {
    Router::new()
        .route("/healthz", get(async || StatusCode::OK))
        .route("/readyz", get(async move || status(postgres.health().await)))
        .route("/progress", get(async move || status(consumer.health())))
}

fn status(health: backends::Result<()>) -> StatusCode {
    match health {
        Ok(()) => StatusCode::OK,
        Err(error) => {
            tracing::warn!("a health check failed: {error}");
            StatusCode::SERVICE_UNAVAILABLE
        }
    }
}
