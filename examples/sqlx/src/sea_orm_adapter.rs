//! Lets the calls that end in `_tx` take a transaction of sea-orm. Copy this file into your service.
//!
//! It needs `backends` with the feature `postgres`, and `sea-orm` 2.0 with `sqlx-postgres`.

use backends::transaction::{DriverError, Row, Statement, Transaction};
use sea_orm::{
    ConnectionTrait, DatabaseTransaction, DbBackend, DbErr, QueryResult, RuntimeErr, Value,
    sqlx::{
        Row as _,
        postgres::{PgDatabaseError, PgSeverity},
    },
};

/// Wraps a transaction for one or more calls: `jobs.enqueue_tx(&mut SeaOrm(&tx), &records)`.
#[derive(Debug)]
pub struct SeaOrm<'a>(pub &'a DatabaseTransaction);

impl Transaction for SeaOrm<'_> {
    async fn run(&mut self, statement: &Statement) -> Result<Vec<Row>, DriverError> {
        let values = statement.parameters().map(Value::from);
        let query = sea_orm::Statement::from_sql_and_values(DbBackend::Postgres, statement.sql(), values);

        let rows = self.0.query_all_raw(query).await.map_err(driver_error)?;
        rows.iter().map(columns).collect()
    }
}

fn columns(row: &QueryResult) -> Result<Row, DriverError> {
    let row = row
        .try_as_pg_row()
        .ok_or_else(|| DriverError::new("the database is not PostgreSQL"))?;

    // Without the check of its type, each column decodes to the bytes that the server sent.
    (0..row.len())
        .map(|index| row.try_get_unchecked(index).map_err(DriverError::new))
        .collect()
}

/// Passes the server's reply on, so that a pattern can tell a conflict from an outage.
fn driver_error(error: DbErr) -> DriverError {
    let Some(reply) = server_reply(&error) else {
        return DriverError::new(error);
    };

    let (code, message) = (reply.code().to_owned(), reply.message().to_owned());
    let is_fatal = reply.severity() != PgSeverity::Error;
    DriverError::new(error).with_reply(&code, &message, is_fatal)
}

fn server_reply(error: &DbErr) -> Option<&PgDatabaseError> {
    let DbErr::Query(RuntimeErr::SqlxError(error)) = error else {
        return None;
    };
    error.as_database_error()?.try_downcast_ref()
}
