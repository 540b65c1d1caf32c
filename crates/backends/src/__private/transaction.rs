//! What lets a pattern have one implementation for all drivers.

// For the tests of the patterns. As their dev-dependency, `sqlx` would be compiled without this feature too.
#[cfg(feature = "sqlx-0_9")]
pub use sqlx;
use tokio_postgres::{
    GenericClient,
    types::{FromSql, Type},
};

use crate::{
    Error, ErrorKind, Postgres, Result,
    postgres::{self, BACKEND, Value, column_error},
    transaction::{Row, Statement, Transaction},
};

/// A transaction of the user, of any driver.
pub trait Session: Send {
    /// A row of the driver.
    type Row: Columns + Send + Sync;

    /// Like [`Postgres::query_in`].
    fn query(
        &mut self,
        postgres: &Postgres,
        op: &'static str,
        sql: &str,
        values: &[Value<'_>],
    ) -> impl Future<Output = Result<Vec<Self::Row>>> + Send;
}

/// Runs `select`, a `SELECT` without other clauses, if `tx` can still commit what a pattern has written in it, and fails
/// otherwise. A pattern calls this after a user's effect, because the drivers return `Ok` for a `COMMIT` that rolls back.
pub async fn select_if_open(
    tx: &mut impl Session,
    postgres: &Postgres,
    op: &'static str,
    select: &str,
    values: &[Value<'_>],
) -> Result<()> {
    // An aborted transaction rejects every statement. After the end of one, the statement runs in another, which has no id
    // because it has not written. `verify_tx` sets a savepoint instead, and one for each effect would slow the server down.
    let sql = format!("{select} WHERE pg_current_xact_id_if_assigned() IS NOT NULL");
    if tx.query(postgres, op, &sql, values).await?.is_empty() {
        let text =
            "no transaction is open after the effect: begin one before the call, and end it after the call";
        return Err(Error::new(ErrorKind::Unavailable, BACKEND, op, text).with_retry(crate::Retry::Ambiguous));
    }
    Ok(())
}

/// A client of `tokio-postgres`.
#[derive(Debug)]
pub struct Native<'a, C>(pub &'a C);

impl<C: GenericClient + Sync> Session for Native<'_, C> {
    type Row = tokio_postgres::Row;

    fn query(
        &mut self,
        postgres: &Postgres,
        op: &'static str,
        sql: &str,
        values: &[Value<'_>],
    ) -> impl Future<Output = Result<Vec<Self::Row>>> + Send {
        postgres.query_in(self.0, op, sql, values)
    }
}

impl<T: Transaction> Session for T {
    type Row = Row;

    async fn query(
        &mut self,
        postgres: &Postgres,
        op: &'static str,
        sql: &str,
        values: &[Value<'_>],
    ) -> Result<Vec<Row>> {
        let statement = Statement::new(postgres, sql, values).map_err(|error| {
            Error::new(ErrorKind::Invalid, BACKEND, op, "a parameter cannot be encoded").with_source(error)
        })?;
        self.run(&statement).await.map_err(|error| error.into_error(op))
    }
}

/// A row of any driver.
pub trait Columns {
    /// See [`column`].
    fn column<'a, T: FromSql<'a>>(&'a self, op: &'static str, index: usize) -> Result<T>;
}

impl Columns for tokio_postgres::Row {
    fn column<'a, T: FromSql<'a>>(&'a self, op: &'static str, index: usize) -> Result<T> {
        postgres::column(op, self, index)
    }
}

impl Columns for Row {
    // The column's type is unknown, so an integer is checked only by its length, and text by its encoding. Do not read
    // arrays with this.
    fn column<'a, T: FromSql<'a>>(&'a self, op: &'static str, index: usize) -> Result<T> {
        let raw = self.get(index).ok_or_else(|| column_error(op))?;
        T::from_sql_nullable(&Type::UNKNOWN, raw.as_deref())
            .map_err(|error| column_error(op).with_source(error))
    }
}

/// Like the `column` of `tokio_postgres_0_7`, for a row of any driver.
pub fn column<'a, T: FromSql<'a>>(op: &'static str, row: &'a impl Columns, index: usize) -> Result<T> {
    row.column(op, index)
}
