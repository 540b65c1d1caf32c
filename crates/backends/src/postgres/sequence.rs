//! Keeps a sequence ahead of the numbers that a table has stored.
//!
//! Logical replication copies rows, but not sequences. After such a move, new rows would get numbers that exist, or that
//! sort before those of older rows. So each store checks its sequences when it is opened.
//!
//! The columns have no index of their own, so the check reads a sample of pages, which includes the first and the last
//! ones. A sequence that was left behind is below nearly all rows. Only a repair reads the whole table.

use std::time::Duration;

use tokio::time::timeout;
use tokio_postgres::{Row, types::Type};

use super::{BACKEND, Phase, Planning, Postgres, Value, column, postgres_error};
use crate::{__private::compile_once, Error, ErrorKind, Result};

const OP: &str = "open";
/// How long a repair may take.
const REPAIR_TIMEOUT: Duration = Duration::from_mins(1);
/// The number of places at which a table is sampled. Its partitions share them.
const SAMPLES: i64 = 64;
const PAGES_PER_SAMPLE: i64 = 4;

/// Describes the table `$1`, and the sequence `$3` or else that of the column `$2`. Returns no row if the session cannot
/// write, or cannot read both.
const DESCRIBE: &str = "SELECT t.oid::regclass::text, s.oid::regclass::text, quote_literal(s.oid::regclass::text),
        pg_has_role(s.relowner, 'USAGE'), parts.count, parts.pages
    FROM pg_class t, pg_class s, LATERAL (
        SELECT count(*), coalesce(max(pg_relation_size(relid)), 0) / current_setting('block_size')::bigint AS pages
        FROM (SELECT t.oid::regclass AS relid UNION SELECT relid FROM pg_partition_tree(t.oid)) tree
    ) parts
    WHERE t.oid = to_regclass($1) AND s.oid = to_regclass(coalesce($3, pg_get_serial_sequence($1, $2)))
        AND t.relkind IN ('r', 'p') AND has_table_privilege(t.oid, 'SELECT') AND NOT row_security_active(t.oid)
        AND has_sequence_privilege(coalesce($3, pg_get_serial_sequence($1, $2)), 'USAGE')
        AND current_setting('transaction_read_only') = 'off'";

/// A column and the sequence that fills it. The names are quoted for SQL.
struct Numbered<'a> {
    table: String,
    column: &'a str,
    sequence: String,
    /// The name of the sequence as a string constant.
    literal: String,
    may_alter: bool,
    /// The number of partitions, including the table itself, and the pages of the largest.
    parts: i64,
    pages: i64,
}

/// Advances the sequence that fills `column` of `table`, if it is behind the stored numbers. `sequence` is `None` for an
/// identity column.
///
/// Does nothing in a read-only session, for a view or a table with row security, or if the role lacks `SELECT` on the
/// table or `USAGE` on the sequence. Cancel safe.
///
/// # Errors
///
/// Returns [`Config`](ErrorKind::Config) if the sequence is behind and the role does not own it. That error, and any
/// other of a repair, has the SQL for an operator. Also returns the errors of [`Postgres::query`].
pub fn catch_up_sequence(
    postgres: &Postgres,
    table: &str,
    column: &str,
    sequence: Option<&str>,
) -> impl Future<Output = Result<()>> {
    compile_once(async move {
        match Numbered::describe(postgres, table, column, sequence).await? {
            Some(numbered) if numbered.is_behind(postgres).await? => numbered.repair(postgres).await,
            _ => Ok(()),
        }
    })
}

impl<'a> Numbered<'a> {
    async fn describe(
        postgres: &Postgres,
        table: &str,
        name: &'a str,
        sequence: Option<&str>,
    ) -> Result<Option<Self>> {
        let table = postgres.with_schema(table);
        let sequence = sequence.map(|sequence| postgres.with_schema(sequence));
        let values: [Value<'_>; 3] = [(&table, Type::TEXT), (&name, Type::TEXT), (&sequence, Type::TEXT)];

        let rows = query(postgres, DESCRIBE, &values).await?;
        let Some(row) = rows.first() else { return Ok(None) };
        Ok(Some(Self {
            table: column(OP, row, 0)?,
            column: name,
            sequence: column(OP, row, 1)?,
            literal: column(OP, row, 2)?,
            may_alter: column(OP, row, 3)?,
            parts: column(OP, row, 4)?,
            pages: column(OP, row, 5)?,
        }))
    }

    /// The sequence is read after the statement's snapshot was taken, so a concurrent insert cannot make it look behind.
    /// It has no last value after a `RESTART`, so in doubt a number is drawn.
    async fn is_behind(&self, postgres: &Postgres) -> Result<bool> {
        let (table, column, literal) = (&self.table, self.column, &self.literal);
        // Without `+ 0`, the server might walk through a whole index of the column to find the rows of a page.
        let sql = format!(
            "WITH sampled AS MATERIALIZED (
                SELECT max((SELECT max({column} + 0) FROM {table} WHERE ctid >= format('(%s,0)', sample.page)::tid
                    AND ctid < format('(%s,0)', sample.page + {PAGES_PER_SAMPLE})::tid)) AS stored
                FROM unnest($1) sample (page)
            )
            SELECT FROM sampled WHERE CASE WHEN stored IS NULL OR stored <= pg_sequence_last_value({literal}) THEN false
                ELSE stored >= nextval({literal}) END"
        );

        let pages = sample_starts(self.pages, self.parts);
        let rows = query(postgres, &sql, &[(&pages, Type::INT8_ARRAY)]).await?;
        Ok(!rows.is_empty())
    }

    async fn repair(&self, postgres: &Postgres) -> Result<()> {
        let (table, column, sequence, literal) = (&self.table, self.column, &self.sequence, &self.literal);
        let advice = format!(
            "the sequence {sequence} is behind its rows, as after a move of the database: stop the writers, and run \
             `SELECT setval({literal}, greatest(nextval({literal}), max({column}))) FROM {table}` as its owner"
        );
        if !self.may_alter {
            return Err(Error::new(ErrorKind::Config, BACKEND, OP, advice));
        }

        // The scan may take longer than a request may, so it runs on a borrowed connection.
        let connection = postgres.connection().await?;
        let advance = async {
            let highest = format!("SELECT coalesce(max({column}), 0)::bigint FROM {table}");
            let highest: i64 = connection.query_typed_one(&highest, &[]).await?.try_get(0)?;

            // The statements share a transaction. `ALTER` is there for its lock, which keeps others from drawing
            // numbers between our `nextval` and `setval`.
            let set = format!(
                "SET LOCAL lock_timeout = '2s'; ALTER SEQUENCE {sequence} NO CYCLE;
                 SELECT setval({literal}, greatest(nextval({literal}), {highest}))"
            );
            connection.batch_execute(&set).await
        };

        let error = match timeout(REPAIR_TIMEOUT, advance).await {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(error)) => postgres_error(OP, Phase::Statement, error).about(&advice),
            Err(_) => Error::new(ErrorKind::Timeout, BACKEND, OP, advice),
        };
        Err(error.mark_idempotent())
    }
}

/// The first page of each sample, at even distances from the start of a table to its end.
fn sample_starts(pages: i64, parts: i64) -> Vec<i64> {
    let last = (pages - PAGES_PER_SAMPLE).max(0);
    let steps = (SAMPLES / parts.max(1) - 1).clamp(1, last / PAGES_PER_SAMPLE + 1);
    (0..=steps).map(|step| last * step / steps).collect()
}

/// Runs a statement as it is. The names in it come from the server, so they have their final schema.
async fn query(postgres: &Postgres, sql: &str, values: &[Value<'_>]) -> Result<Vec<Row>> {
    let rows = postgres
        .pool(OP)?
        .query(OP, sql, values, Planning::Plain, None)
        .await;
    rows.map_err(Error::mark_idempotent)
}
