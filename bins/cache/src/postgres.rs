//! The database behind the cache for `--db postgres`: a table that the run creates, fills and drops.

use std::{fmt::Write, sync::Arc};

use backends::{
    BoxFuture, Postgres,
    tokio_postgres_0_7::{column, tokio_postgres::types::Type},
};
use binkit::Target;
use cache::{Error, Floor, PostgresSource, Reads, Result, Row, Source, SourceError, Version};
use serde::{Deserialize, Serialize};

use crate::{
    Args,
    row::{MIN_PAYLOAD, Value},
    server_rows::ServerRows,
};

/// A table that belongs to the run.
#[derive(Debug)]
struct PostgresRows {
    postgres: Postgres,
    table: String,
    source: PostgresSource<u64, Columns>,
}

/// The columns of a row, except for its key and its version.
#[derive(Serialize, Deserialize)]
struct Columns {
    /// As PostgreSQL writes `bytea`: `\x`, followed by hexadecimal digits.
    bytes: String,
}

/// Creates a table with all rows, which is dropped after the run.
pub(crate) fn open(args: &Args, db: &Target, postgres: &Postgres) -> anyhow::Result<Arc<dyn ServerRows>> {
    let table = format!("\"{}\"", db.name());
    let drop_table = format!("DROP TABLE IF EXISTS {table}");
    let connection = postgres.clone();
    db.defer(async move { connection.query("remove", &drop_table, &[]).await });

    // This call fails, since the table is still missing. It is made for its side effect: it creates the
    // SQL function that sets the versions of rows.
    let open_source = || db.block_on(PostgresSource::open(postgres.clone(), &table, "key"));
    let _ = open_source();
    db.block_on(create_table(postgres, &table, args))?;
    let source = open_source()?;

    let rows = PostgresRows {
        postgres: postgres.clone(),
        table,
        source,
    };
    Ok(Arc::new(rows))
}

impl Source<u64, Value> for PostgresRows {
    fn reads(&self) -> Reads {
        self.source.reads()
    }

    async fn load(&self, key: &u64) -> Result<Row<Value>> {
        let Row { value, version } = self.source.load(key).await?;
        let bytes = value.map(|columns| from_hex(&columns.bytes)).transpose()?;
        Ok(Row {
            value: bytes.map(|bytes| Value::from_bytes(&bytes, version.get())),
            version,
        })
    }

    async fn store(&self, key: &u64, value: Option<&Value>) -> Result<Floor, SourceError> {
        let columns = value.map(|value| Columns {
            bytes: to_hex(&value.bytes),
        });
        self.source.store(key, columns.as_ref()).await
    }
}

impl ServerRows for PostgresRows {
    fn latest_rows<'a>(&'a self, keys: &'a [u64]) -> BoxFuture<'a, Result<Vec<Row<Value>>>> {
        Box::pin(async move {
            // The ordinality keeps the order of `keys`, and the left join gives a row for a missing key too.
            let sql = format!(
                "SELECT t.row_version, t.bytes FROM unnest($1) WITH ORDINALITY u (key, position)
             LEFT JOIN {} t ON t.key = u.key ORDER BY u.position",
                self.table
            );

            let keys: Vec<i64> = keys.iter().map(|key| key.cast_signed()).collect();
            let rows = self
                .postgres
                .query("check", &sql, &[(&keys, Type::INT8_ARRAY)])
                .await?;

            let mut latest = Vec::with_capacity(rows.len());
            for row in &rows {
                // The version is NULL for a key without a row.
                let number: Option<i64> = column("check", row, 0)?;
                let Some(version) = number.and_then(|number| Version::new(number.unsigned_abs())) else {
                    latest.push(Row::ABSENT);
                    continue;
                };

                let value = Value::from_bytes(column("check", row, 1)?, version.get());
                latest.push(Row::new(value, version));
            }

            Ok(latest)
        })
    }
}

/// Creates `table` with all rows of the run.
async fn create_table(postgres: &Postgres, table: &str, args: &Args) -> Result<()> {
    const OP: &str = "fill";

    let create = format!("CREATE TABLE {table} (key bigint PRIMARY KEY, bytes bytea NOT NULL)");
    postgres.query(OP, &create, &[]).await?;

    // The same bytes as `Value::new` with sequence 0: the key, the sequence, and `$2` filler bytes.
    let insert = format!(
        "INSERT INTO {table} SELECT key, int8send(key) || int8send(0)
                || decode(repeat(lpad(to_hex(key * 31 & 255), 2, '0'), $2), 'hex')
             FROM generate_series(0, $1 - 1) key"
    );
    let rows = args.workload.rows.cast_signed();
    let filler_len =
        i32::try_from(args.workload.size.payload.saturating_sub(MIN_PAYLOAD)).unwrap_or(i32::MAX);
    postgres
        .query(OP, &insert, &[(&rows, Type::INT8), (&filler_len, Type::INT4)])
        .await?;

    // Add the column `row_version` and the trigger that sets it.
    let add_versions = PostgresSource::<u64, Columns>::versions("patterns", table);
    for statement in add_versions.split_inclusive(";\n") {
        postgres.query(OP, statement, &[]).await?;
    }

    postgres.query(OP, &format!("ANALYZE {table}"), &[]).await?;
    Ok(())
}

fn to_hex(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(2 + 2 * bytes.len());
    text.push_str("\\x");

    for byte in bytes {
        // Writing to a string cannot fail.
        let _ = write!(text, "{byte:02x}");
    }
    text
}

fn from_hex(text: &str) -> Result<Vec<u8>> {
    // A text without the prefix is read as no bytes.
    let digits = text.strip_prefix("\\x").unwrap_or_default().as_bytes();
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    let bytes: Option<Vec<u8>> = digits.chunks(2).map(byte).collect();
    bytes.ok_or_else(|| Error::unexpected_reply("postgres", "load"))
}

#[test]
fn bytes_are_written_as_postgres_does() {
    assert_eq!(to_hex(b"\0\xffa"), "\\x00ff61");
    assert_eq!(from_hex("\\x00ff61").unwrap(), b"\0\xffa");
    assert!(from_hex("\\x0g").is_err());
}
