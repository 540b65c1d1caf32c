//! The service that `docs/tutorial.md` builds. A tidy test checks that the two have the same code.
//!
//! `DATABASE_URL=postgres://postgres@127.0.0.1/postgres cargo run --bin shop`

mod billing;
mod limit;
mod orders;
mod prices;
mod probes;
mod shutdown;
mod tests;

use std::{env, fmt::Display, net::SocketAddr, time::Duration};

use anyhow::Context;
use axum::{Json, Router, extract::State, http::StatusCode, routing::get};
use backends::{Config, Postgres};
use sqlx::{PgPool, postgres::PgPoolOptions};
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tracing_subscriber::{filter::Targets, prelude::*};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    // A worker waits out an outage of the database, so without logs you would see nothing.
    let levels: Targets = "info,sqlx=warn".parse()?;
    tracing_subscriber::fmt().finish().with(levels).init();

    let url = env::var("DATABASE_URL").context("set DATABASE_URL")?;
    let options = PgPoolOptions::new().acquire_timeout(Duration::from_secs(5));
    let pool = options.connect(&url).await?;
    sqlx::migrate!().run(&pool).await?;

    let postgres = Postgres::connect(&Config::parse(&url)?).await?;

    let listener = TcpListener::bind(env::var("ADDRESS").unwrap_or("127.0.0.1:3000".into())).await?;
    let stop = CancellationToken::new();
    let app = Router::new().route("/products", get(products).with_state(pool.clone()));

    let limit = limit::layer(&postgres).await?;
    let app = app.route_layer(limit.clone());

    let app = app.merge(prices::routes(pool.clone()).await?);

    let jobs = streams::jobs::Jobs::open(&postgres.clone().into(), "shop").await?;
    let app = app.merge(orders::routes(pool.clone(), jobs.clone()).route_layer(limit));

    let billing = billing::Billing::open(pool.clone(), postgres.clone()).await?;
    let worker = tokio::spawn(billing.run(jobs.clone(), stop.clone()));

    let app = app.merge(probes::routes(pool.clone(), postgres.clone(), jobs));
    shutdown::cancel_on_signal(stop.clone());

    // Serve requests.
    tracing::info!("listening on {}", listener.local_addr()?);
    // Without the client's address, a limit by address answers every request with 403.
    let service = app.into_make_service_with_connect_info::<SocketAddr>();
    axum::serve(listener, service)
        .with_graceful_shutdown(stop.cancelled_owned())
        .await?;

    worker.await??;

    shutdown::close_pool(&pool).await;

    // Disconnect.
    postgres.close().await;
    Ok(())
}

async fn products(State(pool): State<PgPool>) -> Result<Json<Vec<(i64, String)>>, StatusCode> {
    let query = sqlx::query_as("SELECT id, name FROM products ORDER BY id LIMIT 100");
    query.fetch_all(&pool).await.map(Json).map_err(internal)
}

/// Logs an error, and hides its details from the client.
fn internal(error: impl Display) -> StatusCode {
    tracing::error!("{error:#}");
    StatusCode::INTERNAL_SERVER_ERROR
}
