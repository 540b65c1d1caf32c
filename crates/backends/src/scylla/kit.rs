//! The requests of a [`Session`], for the crates of this workspace. They may change with any release.
//!
//! Each has the results, errors and cancel safety of the driver's method of the same name. Calling that method
//! directly would compile the driver's request path again in the calling crate.

#![expect(clippy::missing_errors_doc, reason = "the errors are those of the driver")]

use scylla::{
    client::session::Session,
    errors::{ExecutionError, PrepareError},
    response::{PagingState, PagingStateResponse, query_result::QueryResult},
    serialize::row::SerializeRow,
    statement::{Statement, batch::Batch, bound::BoundStatement, prepared::PreparedStatement},
};

use super::{Cql, keyspace::Features};
use crate::{Retry, compile_once};

type Reply = Result<QueryResult, ExecutionError>;
type Page = Result<(QueryResult, PagingStateResponse), ExecutionError>;

/// Prepares a statement with the session's defaults, and appends a comment that names the session's keyspace.
pub fn prepare(
    session: &Session,
    mut statement: Statement,
) -> impl Future<Output = Result<PreparedStatement, PrepareError>> {
    // Until a restarted Cassandra node has heard from all others, it derives a statement's id from the text
    // alone. Two keyspaces that prepare the same text would then share an id, and the tables of one of them.
    if let Some(keyspace) = session.get_keyspace() {
        statement.contents = format!("{}\n/* keyspace={keyspace} */", statement.contents);
    }
    compile_once(session.prepare(statement))
}

/// Runs a statement that has no values.
pub fn query_unpaged(session: &Session, statement: Statement) -> impl Future<Output = Reply> {
    compile_once(session.query_unpaged(statement, ()))
}

/// Runs a prepared statement.
pub async fn execute_unpaged(
    session: &Session,
    statement: &PreparedStatement,
    values: impl SerializeRow,
) -> Reply {
    let bound = statement.clone().bind(&values)?;
    execute_bound(session, &bound).await
}

/// Reads the page of a prepared statement's rows that begins at `position`.
pub async fn execute_single_page(
    session: &Session,
    statement: &PreparedStatement,
    values: impl SerializeRow,
    position: PagingState,
) -> Page {
    let bound = statement.clone().bind(&values)?;
    read_bound_page(session, &bound, position).await
}

/// Runs a batch, with one item of `values` for each of its statements.
pub fn batch(
    session: &Session,
    batch: &Batch,
    values: &[&(dyn SerializeRow + Sync)],
) -> impl Future<Output = Reply> {
    compile_once(session.batch(batch, values))
}

/// Returns whether a write must be a transaction to survive a crash of the server. By default, ScyllaDB syncs
/// transactions to disk at once, but keeps plain writes in its memory for up to 10 s.
pub async fn syncs_only_transactions(cql: &Cql, op: &'static str) -> crate::Result<bool> {
    let known = &cql.lazy_session(op)?.syncs_only_transactions;
    if let Some(known) = cql.config.sync_index().or_else(|| known.get().copied()) {
        return Ok(known);
    }

    let session = cql.connected(op).await?;
    if !Features::read(&session, op).await?.is_scylladb() {
        return Ok(*known.get_or_init(|| false));
    }

    let select = "SELECT value FROM system.config WHERE name = 'commitlog_sync'";
    let (is_periodic, warning) = match super::rows::<(String,)>(
        op,
        query_unpaged(&session, select.into()).await,
    ) {
        Ok(modes) if modes.iter().any(|(mode,)| mode.contains("periodic")) => (
            true,
            "sagas and events need extra transactions to survive a crash of this server: for faster writes, \
             set its commitlog_sync to batch",
        ),
        Ok(_) => return Ok(*known.get_or_init(|| false)),
        // A role that may not read the table must not slow down a server that is set up as required.
        Err(error) if error.retry() == Retry::Never => (
            false,
            "cannot read system.config, so a crash of this server may damage sagas and events: add \
             sync_index=true to the URL, or sync_index=false if its commitlog_sync is batch",
        ),
        Err(error) => return Err(error.mark_idempotent()),
    };

    if known.set(is_periodic).is_ok() {
        crate::warning::warn(&cql.config, warning);
    }
    Ok(is_periodic)
}

fn execute_bound(session: &Session, bound: &BoundStatement) -> impl Future<Output = Reply> {
    compile_once(session.execute_bound_unpaged(bound))
}

fn read_bound_page(
    session: &Session,
    bound: &BoundStatement,
    position: PagingState,
) -> impl Future<Output = Page> {
    compile_once(session.execute_bound_single_page(bound, position))
}
