//! What lets a pattern have one implementation for all drivers.

// For the tests of the patterns. As their dev-dependency, `sqlx` would be compiled without this feature too.
#[cfg(feature = "sqlx-0_9")]
pub use sqlx;
use tokio_postgres::{
    GenericClient,
    types::{FromSql, Type},
};

use crate::{
    Error, ErrorKind, Postgres, Result, Retry,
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

/// The transaction in which a pattern has marked a user's effect as applied, before it runs that effect.
///
/// The effect can abort or end that transaction, and even begin another, as `COMMIT AND CHAIN` does. The drivers return `Ok`
/// for a `COMMIT` that rolls back, so the pattern has to find out afterwards what has become of its mark.
#[derive(Debug)]
pub struct MarkingTx<'a> {
    postgres: &'a Postgres,
    op: &'static str,
    id: String,
}

impl<'a> MarkingTx<'a> {
    /// Reads the column `pg_current_xact_id()::text` of the statement that has written the mark.
    pub fn read(postgres: &'a Postgres, op: &'static str, row: &impl Columns, index: usize) -> Result<Self> {
        let id = column(op, row, index)?;
        Ok(Self { postgres, op, id })
    }

    /// Runs `select`, a `SELECT` without other clauses, if `tx` is still this transaction, and returns whether it is. Fails
    /// if the effect has aborted or rolled back the transaction, so `false` means that it has committed the mark.
    pub async fn select_if_current(
        &self,
        tx: &mut impl Session,
        select: &str,
        values: &[Value<'_>],
    ) -> Result<bool> {
        let id: [Value<'_>; 1] = [(&self.id, Type::TEXT)];
        let sql = format!(
            "{select} WHERE pg_current_xact_id_if_assigned()::text = ${}",
            values.len() + 1
        );
        let rows = tx
            .query(self.postgres, self.op, &sql, &[values, &id].concat())
            .await?;
        if !rows.is_empty() {
            return Ok(true);
        }

        // What the effect has written since a rollback must not be committed, or a retry would repeat it.
        let sql = "SELECT WHERE pg_xact_status($1::text::xid8) = 'committed'";
        if tx.query(self.postgres, self.op, sql, &id).await?.is_empty() {
            return Err(self.ended(
                "the effect has rolled back its transaction: return an error from the effect instead",
            ));
        }
        Ok(false)
    }

    /// Fails if no transaction is open. It recognizes one only after a write. `verify_tx` sets a savepoint instead, and one
    /// for each effect would slow the server down.
    pub async fn check_open(&self, tx: &mut impl Session) -> Result<()> {
        let sql = "SELECT WHERE pg_current_xact_id_if_assigned() IS NOT NULL";
        if tx.query(self.postgres, self.op, sql, &[]).await?.is_empty() {
            return Err(self.ended("no transaction is open after the effect: begin one before the call, and end it after the call"));
        }
        Ok(())
    }

    fn ended(&self, text: &'static str) -> Error {
        Error::new(ErrorKind::Unavailable, BACKEND, self.op, text).with_retry(Retry::Ambiguous)
    }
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
