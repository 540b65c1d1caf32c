//! The statements with which a member stores its progress and fetches records.
//!
//! The function `stream_take1` stores the progress. `stream_fetch3` gives positions to the *pending* records that it
//! finds by a [`Cursor`], and then reads. One statement calls both.

use backends::{
    __private::postgres::{
        Value, column,
        tokio_postgres::{Row, types::Type},
    },
    Error, Result,
};
use tokio::time::Instant;

use super::{
    Inner,
    cursor::{Cursor, Report, Writer},
    watch::EPOCH_SQL,
};

const OP: &str = "take";

/// A condition that is true, and ends the session if its client takes no bytes for 8 s during this transaction.
/// The server sends the records while it holds the locks of the progress, so a consumer whose host has vanished
/// would block its successor for 15 minutes. Other systems than Linux would log the setting for each call.
const LIMIT_SENDING_SQL: &str = "(SELECT CASE WHEN version() LIKE '%linux%'
    THEN set_config('tcp_user_timeout', '8s', true) ELSE '' END) IS NOT NULL";

const STORE: &str = "SELECT * FROM patterns.stream_take1($1, $2, $3, $4, $5, $6, $7, $8, $9, $10)";
/// The last part returns the row [`LOCKED`]. `xmax` is the last transaction that has locked a partition, and here it had not
/// ended when the statement began.
const STORE_AND_FETCH: &str =
    "SELECT *, NULL::bigint FROM patterns.stream_take1($1, $2, $3, $4, $5, $6, '{}', '{}', 0, 0)
    UNION ALL SELECT * FROM patterns.stream_fetch3($1, $7, $8, $9, $10, $12, $13, $14, $15, $16, $17, $18, $19)
    UNION ALL SELECT -1, -8, NULL, NULL, NULL, NULL WHERE EXISTS (
        SELECT FROM patterns.stream_partitions1 p WHERE p.stream = $1 AND p.partition = ANY ($7)
            AND (age(p.xmax) <= age(pg_snapshot_xmax(pg_current_snapshot())::xid)
                OR p.xmax = ANY (ARRAY(SELECT pg_snapshot_xip(pg_current_snapshot())::xid))))";
const MOVE: &str =
    "SELECT * FROM patterns.stream_fetch3($1, $2, '{}', 0, 0, $3, $4, $5, $6, $7, $8, $9, $10)";

/// The position of a row which says that one of the partitions was locked during the fetch.
pub(super) const LOCKED: i64 = -8;

/// The positions of the rows in which `stream_fetch3` reports to the cursor.
mod reported {
    pub(super) const NEW_RUN: i64 = -2;
    pub(super) const LAST_ID: i64 = -3;
    pub(super) const LISTED: i64 = -4;
    pub(super) const WRITER: i64 = -5;
    pub(super) const ENDED: i64 = -6;
    pub(super) const START: i64 = -7;
}

impl Inner {
    /// Returns rows like those of `stream_take1`, and maybe [`LOCKED`]. `values` are its parameters from `$2` on, followed by
    /// the epoch. `partitions` are those that it reads.
    pub(super) async fn take(
        &self,
        values: &[Value<'_>],
        partitions: &[i32],
        cursor: &mut Cursor,
    ) -> Result<Vec<Row>> {
        if partitions.is_empty() {
            let rows = self.query_prepared(OP, &in_epoch(STORE), values).await;
            return rows.map_err(Error::mark_idempotent);
        }

        let sql = in_epoch(STORE_AND_FETCH);
        self.query_with_cursor(OP, &sql, values, partitions, cursor).await
    }

    /// Moves pending records of `partitions` for about 100 ms, in this order.
    pub(super) async fn move_pending(
        &self,
        op: &'static str,
        partitions: &[i32],
        cursor: &mut Cursor,
    ) -> Result<()> {
        // If a call moves nothing, the caller concludes that the partitions are locked.
        cursor.search_in_one_step();

        let values: [Value<'_>; 1] = [(&partitions, Type::INT4_ARRAY)];
        let rows = self
            .query_with_cursor(op, MOVE, &values, partitions, cursor)
            .await;
        rows.map(drop)
    }

    /// Runs a statement whose last parameters come from the cursor. Returns the rows that are not meant for the cursor.
    async fn query_with_cursor(
        &self,
        op: &'static str,
        sql: &str,
        values: &[Value<'_>],
        partitions: &[i32],
        cursor: &mut Cursor,
    ) -> Result<Vec<Row>> {
        let search = cursor.search(partitions, Instant::now());
        let search_values: [Value<'_>; 8] = [
            (&search.starts, Type::INT8_ARRAY),
            (&search.horizon, Type::INT8),
            (&search.watched, Type::INT8_ARRAY),
            (&search.floors, Type::INT8_ARRAY),
            (&search.run, Type::BYTEA),
            (&search.last_id, Type::INT8),
            (&search.lists_writers, Type::BOOL),
            (&search.is_one_step, Type::BOOL),
        ];

        let rows = self
            .query_prepared(op, sql, &[values, &search_values].concat())
            .await;
        let (report, other_rows) = split_report(op, rows.map_err(Error::mark_idempotent)?)?;
        cursor.advance(report, Instant::now());
        Ok(other_rows)
    }
}

/// After a restart, a failover or a restore the epoch differs, so nothing is stored or read.
fn in_epoch(query: &str) -> String {
    format!("SELECT * FROM ({query}) taken WHERE {EPOCH_SQL} = $11 AND {LIMIT_SENDING_SQL}")
}

/// The columns are partition, position, key, payload, headers and number.
fn split_report(op: &'static str, rows: Vec<Row>) -> Result<(Report, Vec<Row>)> {
    let mut report = Report::default();
    let mut other_rows = Vec::with_capacity(rows.len());

    for row in rows {
        match column(op, &row, 1)? {
            reported::NEW_RUN => report.new_run = Some(column(op, &row, 2)?),
            reported::LAST_ID => report.last_id = Some(column(op, &row, 5)?),
            reported::LISTED => _ = report.writers.get_or_insert_default(),
            reported::WRITER => report.writers.get_or_insert_default().push(Writer {
                name: column(op, &row, 2)?,
                xid: column(op, &row, 5)?,
            }),
            reported::ENDED => report.ended.push(column(op, &row, 5)?),
            reported::START => report.starts.push((column(op, &row, 0)?, column(op, &row, 5)?)),
            position => {
                report.records += usize::from(position >= 0);
                other_rows.push(row);
            }
        }
    }

    Ok((report, other_rows))
}
