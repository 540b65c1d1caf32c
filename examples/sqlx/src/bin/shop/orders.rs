//! Step 4 of the tutorial: commits an order together with the job that bills it.

use axum::{
    Json, Router,
    extract::{Path, State},
    http::StatusCode,
    routing::post,
};
use serde::{Deserialize, Serialize};
use sqlx::{PgPool, PgTransaction};
use streams::jobs::{Job, Jobs};

use crate::internal;

#[derive(Serialize, Deserialize)]
pub struct Bill {
    pub order: i64,
}

impl Job for Bill {
    const KIND: &str = "bill";
}

pub fn routes(pool: PgPool, jobs: Jobs) -> Router {
    Router::new().route("/products/{id}/orders", post(create).with_state((pool, jobs)))
}

async fn create(
    State((pool, jobs)): State<(PgPool, Jobs)>,
    Path(product): Path<i64>,
) -> Result<Json<i64>, StatusCode> {
    let mut tx = pool.begin().await.map_err(internal)?;
    let order = place(&mut tx, &jobs, product).await.map_err(internal)?;
    tx.commit().await.map_err(internal)?;
    order.map(Json).ok_or(StatusCode::NOT_FOUND)
}

/// Returns the id of the new order, or `None` if there is no such product.
pub async fn place(tx: &mut PgTransaction<'_>, jobs: &Jobs, product: i64) -> anyhow::Result<Option<i64>> {
    let sql = "INSERT INTO orders (product_id, cents)
               SELECT id, cents FROM products WHERE id = $1 RETURNING id";
    let insert = sqlx::query_scalar(sql).bind(product);
    let Some(order) = insert.fetch_optional(&mut **tx).await? else {
        return Ok(None);
    };

    jobs.push(&Bill { order }).in_tx(tx).await?;
    Ok(Some(order))
}
