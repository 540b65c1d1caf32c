//! Helpers for this workspace's PostgreSQL stores.

pub use tokio_postgres;
use tokio_postgres::{Row, error::SqlState};

pub use super::{
    Connection, Phase, Value, batches, column, migration, postgres_error, sequence::catch_up_sequence,
    shard_of,
};
use super::{Planning, Postgres};
use crate::{Error, ErrorKind, Result};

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

/// Returns `true` if the user lacks a privilege for the statement.
#[must_use]
pub fn is_forbidden(error: &Error) -> bool {
    code_of(error) == Some(&SqlState::INSUFFICIENT_PRIVILEGE)
}

/// Returns `true` if the server may have rejected the statement for one of its values. A user's trigger can do so with
/// any code, so this includes the codes that do not make an error [`Invalid`](ErrorKind::Invalid).
#[must_use]
pub fn is_rejected(error: &Error) -> bool {
    let is_rejection = matches!(error.kind(), ErrorKind::Invalid | ErrorKind::Config);
    is_rejection && code_of(error).is_some() && !is_forbidden(error)
}

pub(super) fn code_of(error: &Error) -> Option<&SqlState> {
    error.cause()?.downcast_ref::<tokio_postgres::Error>()?.code()
}
