//! Helpers for this workspace's PostgreSQL stores.

use tokio_postgres::Row;

pub use super::batches;
use super::{Planning, Postgres, Value};
use crate::Result;

/// Like [`Postgres::query`], with the same cancel safety. On a direct connection, the statement is prepared, and
/// planned without sequential scans.
///
/// Use it for frequent statements that find their rows by an index, and that run no SQL of the user. The same `sql`
/// must always come with the same types.
///
/// # Errors
///
/// As for [`Postgres::query`].
pub async fn query_prepared(
    postgres: &Postgres,
    op: &'static str,
    sql: &str,
    values: &[Value<'_>],
) -> Result<Vec<Row>> {
    let planning = if postgres.may_prepare() {
        Planning::Prepared
    } else {
        Planning::Plain
    };
    postgres
        .pool(op)?
        .query(op, &postgres.with_schema(sql), values, planning)
        .await
}

/// Returns how many more connections could be taken now without waiting for another caller.
#[must_use]
pub fn free_connections(postgres: &Postgres) -> usize {
    postgres
        .pool("connection")
        .map_or(0, |pool| pool.free_connections())
}
