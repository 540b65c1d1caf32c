//! Step 3 of the tutorial: reads prices through a cache, and invalidates them after a write.

use std::time::Duration;

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::get,
};
use backends::Backend;
use cache::SimpleCache;
use sqlx::PgPool;

use crate::internal;

#[derive(Clone)]
struct Prices {
    pool: PgPool,
    /// `None` means that there is no such product.
    cache: SimpleCache<i64, Option<i64>>,
}

pub async fn routes(pool: PgPool) -> backends::Result<Router> {
    let cache = SimpleCache::builder()
        // Other processes serve the old price for this long. The default is an hour.
        .time_to_live(Duration::from_secs(10))
        .open(&Backend::open("memory:").await?, "prices")
        .await?;

    let routes = Router::new().route("/products/{id}/price", get(read).put(write));
    Ok(routes.with_state(Prices { pool, cache }))
}

async fn read(State(prices): State<Prices>, Path(id): Path<i64>) -> Result<Json<i64>, StatusCode> {
    let load = sqlx::query_scalar("SELECT cents FROM products WHERE id = $1")
        .bind(id)
        .fetch_optional(&prices.pool);
    let cents = prices.cache.try_get_with(&id, load).await.map_err(internal)?;
    cents.map(Json).ok_or(StatusCode::NOT_FOUND)
}

async fn write(
    State(prices): State<Prices>,
    Path(id): Path<i64>,
    Json(cents): Json<u32>,
) -> Result<Json<i64>, StatusCode> {
    // axum cancels a handler if its client disconnects, which could skip the invalidation. A task goes on.
    let task = tokio::spawn(async move {
        let updated = sqlx::query_scalar("UPDATE products SET cents = $2 WHERE id = $1 RETURNING cents")
            .bind(id)
            .bind(i64::from(cents))
            .fetch_optional(&prices.pool)
            .await;

        // Invalidate after an error too, because the write may have been committed.
        // If the cache is in Redis and this fails, the client gets 500 although the price is saved.
        prices.cache.invalidate(&id).await?;
        anyhow::Ok(updated?)
    });

    let cents = task.await.map_err(internal)?.map_err(internal)?;
    cents.map(Json).ok_or(StatusCode::NOT_FOUND)
}
