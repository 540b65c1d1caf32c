//! Runs the programs of this package on the PostgreSQL server in `DATABASE_URL`, and fails without one.
//!
//! `#[sqlx::test]` creates a database for each test, so the user needs the permission `CREATEDB`.

mod arguments;
mod process;
mod saga_step;
#[cfg(feature = "sea-orm")]
mod sea_orm_adapter;
mod shop;

use backends::{Config, HandlerResult, Postgres};
use sqlx::{AssertSqlSafe, ConnectOptions, PgPool};

/// Returns the URL of a test's database.
fn url(pool: &PgPool) -> String {
    pool.connect_options().to_url_lossy().into()
}

/// Connects the patterns to a test's database.
async fn connect(pool: &PgPool) -> HandlerResult<Postgres> {
    Ok(Postgres::connect(&Config::parse(&url(pool))?).await?)
}

/// Runs a query that returns one number.
async fn number(pool: &PgPool, sql: &str) -> HandlerResult<i64> {
    Ok(sqlx::query_scalar(AssertSqlSafe(sql)).fetch_one(pool).await?)
}
