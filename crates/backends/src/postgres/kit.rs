//! Helpers for this workspace's PostgreSQL stores.

pub use tokio_postgres;
use tokio_postgres::{Row, error::SqlState};

pub use super::{
    Connection, Phase, Value, batches, column,
    listen::{Listening, listen},
    migration, postgres_error,
    sequence::catch_up_sequence,
    shard_of,
};
use super::{Planning, Postgres};
use crate::{Error, ErrorKind, Result};

/// Returns a handle for the statements that take and renew leases, so that no other use of the pool can hold them up.
///
/// From the first statement of such a handle until the last one is dropped, the pool keeps one connection for them. They
/// use the other connections too. They all share that one, so send nothing that is slow or unbounded in number. A pool of
/// one connection keeps none, and [`Postgres::connection`] never lends it.
#[must_use]
pub fn for_leases(postgres: &Postgres) -> Postgres {
    let mut handle = postgres.clone();
    handle.reserve = postgres.pool("reserve").ok().and_then(|pool| pool.reserve());
    handle
}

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
    let (sql, reserve) = (postgres.with_schema(sql), postgres.reserve.as_ref());
    postgres
        .pool(op)?
        .query(op, &sql, values, planning(postgres), reserve)
        .await
}

/// Like [`query_prepared`], for the `CALL` of a procedure that commits by itself and leaves the session as it was. The
/// procedure has to choose its own isolation level and [`synchronous_commit`](accepts_early_commits).
///
/// # Errors
///
/// As for [`Postgres::query`], except that the call is not repeated, and a timeout is always ambiguous.
pub async fn call(
    postgres: &Postgres,
    op: &'static str,
    sql: &str,
    values: &[Value<'_>],
) -> Result<Vec<Row>> {
    let (sql, reserve) = (postgres.with_schema(sql), postgres.reserve.as_ref());
    postgres
        .pool(op)?
        .call(op, &sql, values, planning(postgres), reserve)
        .await
}

/// Returns whether a commit need not wait for the disk on a server with `synchronous_commit = off`.
#[must_use]
pub fn accepts_early_commits(postgres: &Postgres) -> bool {
    super::connect::accepts_early_commits(&postgres.config)
}

fn planning(postgres: &Postgres) -> Planning {
    if postgres.may_prepare() {
        Planning::Prepared
    } else {
        Planning::Plain
    }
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
