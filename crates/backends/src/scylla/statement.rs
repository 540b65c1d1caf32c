//! Prepares CQL statements, and evaluates their results. A lightweight transaction is a write with an `IF`
//! condition; the first column of its result says whether it was applied.

use std::sync::Arc;

use scylla::{
    client::session::Session,
    deserialize::row::DeserializeRow,
    errors::ExecutionError,
    response::query_result::QueryResult,
    serialize::row::SerializeRow,
    statement::{Consistency, SerialConsistency, Statement, prepared::PreparedStatement},
    value::Row,
};

use super::{BACKEND, Cql, TransactionRetryPolicy, cql_error, kit};
use crate::{Error, ErrorKind, Result, Retry};

/// Prepares a statement with `QUORUM` consistency, which needs a majority of the replicas across all
/// datacenters. A conditional statement runs as a lightweight transaction, with the [`TransactionRetryPolicy`].
///
/// This appends a comment that names the session's keyspace. Without it, a Cassandra cluster that has restarted
/// with a node missing can confuse the statement with an identical one from another keyspace.
///
/// # Errors
///
/// Returns [`Config`](crate::ErrorKind::Config) if the node rejects the statement, and
/// [`Unavailable`](crate::ErrorKind::Unavailable) or [`Timeout`](crate::ErrorKind::Timeout) if the request
/// fails.
///
/// # Cancel safety
///
/// A dropped call leaves nothing behind.
pub async fn prepare(
    session: &Session,
    op: &'static str,
    statement: impl Into<Statement>,
) -> Result<PreparedStatement> {
    let mut prepared = kit::prepare_with_defaults(session, statement.into())
        .await
        .map_err(|error| cql_error(op, error))?;
    prepared.set_consistency(Consistency::Quorum);
    prepared.set_serial_consistency(Some(SerialConsistency::Serial));

    let mut words = prepared.get_statement().split_whitespace();
    if words.any(|word| word.eq_ignore_ascii_case("IF")) {
        prepared.set_retry_policy(Some(Arc::new(TransactionRetryPolicy)));
    }
    Ok(prepared)
}

/// These methods execute a prepared statement once. `op` names your operation in errors. If you drop the
/// future, a write may still be applied.
impl Cql {
    /// Executes a query, and returns its rows.
    ///
    /// # Errors
    ///
    /// Returns [`Unavailable`](crate::ErrorKind::Unavailable), [`Timeout`](crate::ErrorKind::Timeout) or
    /// [`Closed`](crate::ErrorKind::Closed) if the request fails, and [`Corrupt`](crate::ErrorKind::Corrupt) if
    /// the column types do not match `T`.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn rows<T>(
        &self,
        op: &'static str,
        read: &PreparedStatement,
        values: impl SerializeRow,
    ) -> Result<Vec<T>>
    where
        T: for<'frame, 'metadata> DeserializeRow<'frame, 'metadata>,
    {
        rows(op, kit::execute_unpaged(&*self.session()?, read, values).await)
    }

    /// Executes a query, and returns its first row, if there is one.
    ///
    /// # Errors
    ///
    /// Returns [`Unavailable`](crate::ErrorKind::Unavailable), [`Timeout`](crate::ErrorKind::Timeout) or
    /// [`Closed`](crate::ErrorKind::Closed) if the request fails, and [`Corrupt`](crate::ErrorKind::Corrupt) if
    /// the column types do not match `T`.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn row<T>(
        &self,
        op: &'static str,
        read: &PreparedStatement,
        values: impl SerializeRow,
    ) -> Result<Option<T>>
    where
        T: for<'frame, 'metadata> DeserializeRow<'frame, 'metadata>,
    {
        Ok(self.rows(op, read, values).await?.into_iter().next())
    }

    /// Executes an unconditional write, which is one without an `IF` clause.
    ///
    /// # Errors
    ///
    /// Returns [`Unavailable`](crate::ErrorKind::Unavailable), [`Timeout`](crate::ErrorKind::Timeout) or
    /// [`Closed`](crate::ErrorKind::Closed) if the request fails, and [`Invalid`](crate::ErrorKind::Invalid) if
    /// the values do not match the statement.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the write may still be applied.
    pub async fn write(
        &self,
        op: &'static str,
        write: &PreparedStatement,
        values: impl SerializeRow,
    ) -> Result<()> {
        let written = kit::execute_unpaged(&*self.session()?, write, values).await;
        written.map(drop).map_err(|error| cql_error(op, error))
    }

    /// Executes a lightweight transaction, and returns whether it was applied.
    ///
    /// # Errors
    ///
    /// Returns [`Unavailable`](crate::ErrorKind::Unavailable) or [`Timeout`](crate::ErrorKind::Timeout) if the
    /// request fails, in which case the transaction may still have been applied. Returns
    /// [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close).
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the write may still be applied.
    pub async fn transact(
        &self,
        op: &'static str,
        transaction: &PreparedStatement,
        values: impl SerializeRow,
    ) -> Result<bool> {
        was_applied(
            op,
            kit::execute_unpaged(&*self.session()?, transaction, values).await,
        )
    }
}

/// Deserializes the rows in the result of a query. `op` names the operation in errors.
///
/// # Errors
///
/// Returns the driver's error, which is never `Retry::Ambiguous` because a read is safe to retry. Returns
/// [`Corrupt`](crate::ErrorKind::Corrupt) if the column types do not match `T`.
pub fn rows<T>(op: &'static str, result: Result<QueryResult, ExecutionError>) -> Result<Vec<T>>
where
    T: for<'frame, 'metadata> DeserializeRow<'frame, 'metadata>,
{
    let reply = result.map_err(|error| cql_error(op, error).mark_idempotent())?;
    let untyped_rows = reply
        .into_rows_result()
        .map_err(|error| unexpected_reply(op, error))?;
    let typed_rows = untyped_rows
        .rows::<T>()
        .map_err(|error| unexpected_reply(op, error))?;
    typed_rows
        .collect::<Result<_, _>>()
        .map_err(|error| unexpected_reply(op, error))
}

#[cold]
fn unexpected_reply(op: &'static str, error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::unexpected_reply(BACKEND, op).with_source(error)
}

/// Returns whether a lightweight transaction was applied, given the result of a statement or batch with `IF`.
/// `op` names the operation in errors.
///
/// # Errors
///
/// Returns the error in `result`, converted by [`cql_error`]. If too few replicas were available, the error is
/// `Retry::Ambiguous`, because a transaction can fail in this way after some replicas have applied it.
pub fn was_applied(op: &'static str, result: Result<QueryResult, ExecutionError>) -> Result<bool> {
    let reply = result.map_err(|error| ambiguous_if_unavailable(cql_error(op, error)))?;
    applied_column(reply).ok_or_else(|| Error::unexpected_reply(BACKEND, op))
}

/// The first column of the first row. The other columns differ between servers, so the row is read untyped.
fn applied_column(reply: QueryResult) -> Option<bool> {
    let rows = reply.into_rows_result().ok()?;
    let row: Row = rows.first_row().ok()?;
    let value = row.columns.first()?.as_ref()?;
    value.as_boolean()
}

/// `Unavailable` normally means that nothing was written. A transaction can also fail so in its last phase,
/// when some replicas have applied it.
fn ambiguous_if_unavailable(error: Error) -> Error {
    if error.kind() == ErrorKind::Unavailable {
        error.with_retry(Retry::Ambiguous)
    } else {
        error
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_transaction_that_lacked_replicas_may_be_applied() {
        let error = |kind| ambiguous_if_unavailable(Error::new(kind, BACKEND, "acquire", "")).retry();
        assert_eq!(error(ErrorKind::Unavailable), Retry::Ambiguous);
        assert_eq!(error(ErrorKind::Overloaded), Retry::Safe);
    }
}
