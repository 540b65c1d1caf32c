//! Step 6 of the tutorial: the routes for health checks.

use std::fmt::Display;

use axum::{Router, http::StatusCode, routing::get};
use backends::Postgres;
use sqlx::PgPool;
use streams::jobs::Jobs;

pub fn routes(pool: PgPool, postgres: Postgres, jobs: Jobs) -> Router {
    let readyz = async move || status(ready(&pool, &postgres).await);

    Router::new()
        .route("/healthz", get(async || StatusCode::OK))
        .route("/readyz", get(readyz))
        .route("/progress", get(async move || status(jobs.health().await)))
}

/// Checks both pools, because requests need both.
async fn ready(pool: &PgPool, postgres: &Postgres) -> anyhow::Result<()> {
    // This fails if no working connection is free within the pool's `acquire_timeout`.
    pool.acquire().await?;
    Ok(postgres.health().await?)
}

fn status(health: Result<(), impl Display>) -> StatusCode {
    match health {
        Ok(()) => StatusCode::OK,
        Err(error) => {
            tracing::warn!("a health check failed: {error}");
            StatusCode::SERVICE_UNAVAILABLE
        }
    }
}
