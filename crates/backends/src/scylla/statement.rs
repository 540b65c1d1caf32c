//! Prepares statements, and evaluates their results.

use scylla::{
    client::session::Session,
    deserialize::row::DeserializeRow,
    errors::ExecutionError,
    response::query_result::QueryResult,
    serialize::row::SerializeRow,
    statement::{Consistency, SerialConsistency, Statement, prepared::PreparedStatement},
    value::{CqlValue, Row},
};

use super::{BACKEND, Cql, cql_error};
use crate::{Error, ErrorKind, Result, Retry};

/// Prepares a statement for a majority of all replicas, in all datacentres. A statement with a condition runs
/// as a lightweight transaction.
///
/// # Errors
///
/// The errors of the driver.
///
/// # Cancel safety
///
/// A dropped call leaves nothing behind.
pub async fn prepare(
    session: &Session,
    op: &'static str,
    statement: impl Into<Statement>,
) -> Result<PreparedStatement> {
    let mut prepared = session
        .prepare(statement)
        .await
        .map_err(|error| cql_error(op, error))?;
    prepared.set_consistency(Consistency::Quorum);
    prepared.set_serial_consistency(Some(SerialConsistency::Serial));
    Ok(prepared)
}

/// Each method executes a prepared statement once, for the operation `op` of the user. Dropped calls may have
/// written.
impl Cql {
    /// Returns the rows that a statement reads.
    ///
    /// # Errors
    ///
    /// Those of [`session`](Self::session) and [`rows`].
    pub async fn rows<T>(
        &self,
        op: &'static str,
        read: &PreparedStatement,
        values: impl SerializeRow,
    ) -> Result<Vec<T>>
    where
        T: for<'frame, 'metadata> DeserializeRow<'frame, 'metadata>,
    {
        rows(op, self.session()?.execute_unpaged(read, values).await)
    }

    /// Returns the first of these rows, if there is one.
    ///
    /// # Errors
    ///
    /// Those of [`rows`](Self::rows).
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

    /// Writes without a condition.
    ///
    /// # Errors
    ///
    /// Those of [`session`](Self::session) and of the driver.
    pub async fn write(
        &self,
        op: &'static str,
        write: &PreparedStatement,
        values: impl SerializeRow,
    ) -> Result<()> {
        let written = self.session()?.execute_unpaged(write, values).await;
        written.map(drop).map_err(|error| cql_error(op, error))
    }

    /// Executes a lightweight transaction, and returns whether it was applied.
    ///
    /// # Errors
    ///
    /// Those of [`session`](Self::session) and [`was_applied`].
    pub async fn transact(
        &self,
        op: &'static str,
        transaction: &PreparedStatement,
        values: impl SerializeRow,
    ) -> Result<bool> {
        was_applied(op, self.session()?.execute_unpaged(transaction, values).await)
    }
}

/// The rows that the read `op` returned.
///
/// # Errors
///
/// The errors of the driver, which are safe to repeat; `Corrupt` if the columns have other types.
pub fn rows<T>(op: &'static str, answer: Result<QueryResult, ExecutionError>) -> Result<Vec<T>>
where
    T: for<'frame, 'metadata> DeserializeRow<'frame, 'metadata>,
{
    let rows = answer.map_err(|error| cql_error(op, error).of_read())?;
    let rows = rows.into_rows_result().map_err(|error| unlike(op, error))?;
    let rows = rows.rows::<T>().map_err(|error| unlike(op, error))?;
    rows.collect::<Result<_, _>>().map_err(|error| unlike(op, error))
}

#[cold]
fn unlike(op: &'static str, error: impl std::error::Error + Send + Sync + 'static) -> Error {
    Error::unlike(BACKEND, op).with_source(error)
}

/// Whether the lightweight transaction `op` was applied, from the answer to a statement or a batch with `IF`.
///
/// # Errors
///
/// The errors of the driver. They are ambiguous if there were too few replicas for the last phase: the
/// remaining ones may have applied the transaction.
pub fn was_applied(op: &'static str, answer: Result<QueryResult, ExecutionError>) -> Result<bool> {
    let rows = answer
        .map_err(|error| ambiguous(cql_error(op, error)))?
        .into_rows_result();

    // The columns after the first one differ between servers.
    let row: Option<Row> = rows.ok().and_then(|rows| rows.first_row().ok());
    let first = row.and_then(|row| row.columns.into_iter().next().flatten());
    first
        .as_ref()
        .and_then(CqlValue::as_boolean)
        .ok_or_else(|| Error::unlike(BACKEND, op))
}

fn ambiguous(error: Error) -> Error {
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
        let error = |kind| ambiguous(Error::new(kind, BACKEND, "acquire", "")).retry();
        assert_eq!(error(ErrorKind::Unavailable), Retry::Ambiguous);
        assert_eq!(error(ErrorKind::Overloaded), Retry::Safe);
    }
}
