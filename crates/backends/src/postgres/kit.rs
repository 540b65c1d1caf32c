//! Helpers for this workspace's PostgreSQL stores.

pub use tokio_postgres;
use tokio_postgres::{Row, error::SqlState};

pub use super::{
    Connection, Phase, Value, batches, column,
    listen::{Listening, listen},
    migration, postgres_error,
    reserve::Reserve,
    sequence::catch_up_sequence,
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
    postgres
        .pool(op)?
        .query(op, &postgres.with_schema(sql), values, planning(postgres))
        .await
}

/// Like [`query_prepared`], for the `CALL` of a procedure that commits by itself and leaves the session as it was. The
/// procedure has to choose its own isolation level and [`synchronous_commit`](accepts_early_commits). If the call
/// `is_urgent`, it may use the pool's [`Reserve`].
///
/// # Errors
///
/// As for [`Postgres::query`], except that the call is not repeated, and a timeout is always ambiguous.
pub async fn call(
    postgres: &Postgres,
    op: &'static str,
    sql: &str,
    values: &[Value<'_>],
    is_urgent: bool,
) -> Result<Vec<Row>> {
    postgres
        .pool(op)?
        .call(
            op,
            &postgres.with_schema(sql),
            values,
            planning(postgres),
            is_urgent,
        )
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
