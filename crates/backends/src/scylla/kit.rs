//! The requests of a [`Session`], for the crates of this workspace.
//!
//! Each request has the results, errors and cancel safety of the driver's method of the same name. Calling that method
//! directly would compile the driver's request path again in the calling crate.

#![expect(clippy::missing_errors_doc, reason = "the errors are those of the driver")]

use std::time::Duration;

use scylla::{
    client::session::Session,
    errors::{DbError, ExecutionError, PrepareError, RequestAttemptError},
    response::{PagingState, PagingStateResponse, query_result::QueryResult},
    serialize::row::SerializeRow,
    statement::{Statement, batch::Batch, bound::BoundStatement, prepared::PreparedStatement},
};

use super::Cql;
pub use super::{
    TransactionRetryPolicy, cql_error,
    index_sync::{prepare_synced, warn_of_commit_log},
    prepare, rows, was_applied,
};
use crate::{__private::compile_once, BoxFuture, Error};

type Reply = Result<QueryResult, ExecutionError>;
type Page = Result<(QueryResult, PagingStateResponse), ExecutionError>;

/// The check of [`Backend::choose`](crate::Backend::choose), for the constructors that take a connection. It fails with
/// [`Config`](crate::ErrorKind::Config) if the server would lose `what`. Cancel safe.
pub fn check_durable<'a>(cql: &'a Cql, what: &'a str) -> BoxFuture<'a, crate::Result<()>> {
    Box::pin(cql.check_durable(what))
}

/// Prepares a statement with the session's defaults, and appends a comment that names the session's keyspace.
pub fn prepare_with_defaults(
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

/// Spawns `task` on the runtime that drives the connection, because the caller's runtime may be idle or blocked.
/// Drops the task if `cql` is not connected.
pub fn spawn(cql: &Cql, task: impl Future<Output = ()> + Send + 'static) {
    if let Ok(shared) = cql.lazy_session("spawn")
        && let Some((_, runtime)) = shared.session.get()
    {
        runtime.spawn(task);
    }
}

/// Returns how long a request may take.
#[must_use]
pub fn request_timeout(cql: &Cql) -> Duration {
    cql.config.effective_request_timeout()
}

/// Returns `true` if the user lacks a permission for the statement.
#[must_use]
pub fn is_forbidden(error: &Error) -> bool {
    matches!(
        error.cause().and_then(|cause| cause.downcast_ref()),
        Some(ExecutionError::LastAttemptError(RequestAttemptError::DbError(
            DbError::Unauthorized,
            _
        )))
    )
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
