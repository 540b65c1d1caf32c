//! A driver of the user's own, which binds every parameter as text.

use std::{error::Error, time::Duration};

use backends::{
    __private::postgres::{
        Value,
        tokio_postgres::{
            self,
            types::{FromSql, Type},
        },
    },
    transaction::{DriverError, Row, Statement, Transaction},
};
use streams::{
    Record,
    inbox::{Id, PostgresInbox},
};
use testkit::Failed;

use super::Shop;

struct TextDriver<'a>(tokio_postgres::Transaction<'a>);

/// A column of any type, as the server sent it.
struct Raw(Vec<u8>);

impl Transaction for TextDriver<'_> {
    async fn run(&mut self, statement: &Statement) -> Result<Vec<Row>, DriverError> {
        let texts: Vec<Option<String>> = statement.parameters().collect();
        let values: Vec<Value<'_>> = texts.iter().map(|text| (text as _, Type::TEXT)).collect();
        let rows = self.0.query_typed(statement.sql(), &values).await;

        let columns = |row: &tokio_postgres::Row| {
            let bytes = |index| row.get::<_, Option<Raw>>(index).map(|raw| raw.0);
            (0..row.len()).map(bytes).collect()
        };
        Ok(rows.map_err(DriverError::new)?.iter().map(columns).collect())
    }
}

impl FromSql<'_> for Raw {
    fn from_sql(_: &Type, raw: &[u8]) -> Result<Self, Box<dyn Error + Send + Sync>> {
        Ok(Self(raw.to_vec()))
    }

    fn accepts(_: &Type) -> bool {
        true
    }
}

/// The inbox passes `NULL` as a parameter, and a record without a key or headers has it in an array.
pub(super) async fn null_reaches_the_server_as_null(shop: &Shop) -> Result<(), Failed> {
    let inbox = PostgresInbox::open(shop.postgres.clone(), "orders", Duration::from_hours(1)).await?;
    let records = &[Record::new("job")];
    let mut connection = shop.postgres.connection().await?;

    for is_new in [true, false] {
        let mut tx = TextDriver(connection.transaction().await?);
        let handled = inbox.once_tx(&mut tx, Id::from_text("paid"), |tx| async move {
            shop.jobs.enqueue_tx(tx, records).await?;
            Ok((tx, ()))
        });
        assert_eq!(handled.await.unwrap().is_some(), is_new);

        shop.postgres.verify_tx(&mut tx).await?;
        tx.0.commit().await?;
    }

    assert_eq!(shop.records(1).await?, records);
    Ok(())
}
