//! The statements with which a member stores its progress and fetches records.
//!
//! The function `stream_take1` can do both, and first gives positions to *pending* records. But until their table is
//! analyzed, it compares every pending record of a partition with each one that it moves, so a large backlog would make
//! each fetch time out. A fetch therefore counts the pending records of the stream first, in the same statement:
//!
//! | pending records | the fetch |
//! |---|---|
//! | none, and there is no progress to store | is *idle*, and reads without the function |
//! | up to 4,096 | lets the function move and read them |
//! | more | moves a batch as a purge does, and then reads without the function, in further requests |
//!
//! The function takes a newer snapshot than the count. Counting is slow while a transaction inserts a large backlog, so
//! the commit of that transaction often falls between the two. An idle fetch is safe from that. Any other can time out
//! once, and the next one then counts the backlog.
//!
//! All statements have the parameters of `stream_take1`, followed by the epoch as `$11`.

use backends::{
    __private::postgres::is_forbidden,
    Error, Result,
    tokio_postgres_0_7::{Value, column, tokio_postgres::Row},
};

use super::{Inner, watch::EPOCH_SQL};

const OP: &str = "take";
/// The most pending records that are left to `stream_take1`. It moves that many of a partition at once.
const MAX_PENDING: u32 = 4_096;
/// The partition of the row that reports more pending records than that.
const BACKLOG: i32 = -1;

/// A condition that is true, and ends the session if its client takes no bytes for 8 s during this transaction.
/// The server sends the records while it holds the locks of the progress, so a consumer whose host has vanished
/// would block its successor for 15 minutes. Other systems than Linux would log the setting for each call.
const LIMIT_SENDING_SQL: &str = "(SELECT CASE WHEN version() LIKE '%linux%'
    THEN set_config('tcp_user_timeout', '8s', true) ELSE '' END) IS NOT NULL";

const TAKE: &str = "SELECT * FROM patterns.stream_take1($1, $2, $3, $4, $5, $6, $7, $8, $9, $10)";

/// The query with which `stream_take1` ends. It reads the records that have a position.
const READ: &str = "SELECT partition, position, key, payload, headers FROM (
        SELECT u.partition, r.position, r.key, r.payload, r.headers,
            sum(octet_length(r.payload)) OVER (ORDER BY u.place, r.position) - octet_length(r.payload) AS before
        FROM unnest($7, $8) WITH ORDINALITY u (partition, next, place), LATERAL (
            SELECT r.position, r.key, r.payload, r.headers FROM patterns.stream_records1 r
            WHERE r.stream = $1 AND r.partition = u.partition AND r.position >= u.next ORDER BY r.position LIMIT $9
        ) r
        ORDER BY u.place, r.position LIMIT $10
    ) f WHERE before < 8388608";

impl Inner {
    /// Returns the rows of `stream_take1` for `values`, which are the parameters from `$2` on. `partitions` are those
    /// that it reads.
    pub(super) async fn take(&self, values: &[Value<'_>], partitions: &[i32]) -> Result<Vec<Row>> {
        if partitions.is_empty() {
            return self.query_in_epoch(TAKE, values).await;
        }

        let mut rows = self.query_in_epoch(&fetch_sql(), values).await?;
        let is_backlog = |row: &Row| column(OP, row, 0).is_ok_and(|partition: i32| partition == BACKLOG);
        if !rows.iter().any(is_backlog) {
            return Ok(rows);
        }

        match self.move_pending(OP, partitions).await {
            // The role may not run a PL/pgSQL block, so only the function is left.
            Err(error) if is_forbidden(&error) => {
                return self.query_in_epoch(TAKE, values).await;
            }
            moved => moved.map_err(Error::mark_idempotent)?,
        }

        rows.extend(self.query_in_epoch(READ, values).await?);
        Ok(rows)
    }

    /// After a restart, a failover or a restore the epoch differs, so nothing is stored or read.
    async fn query_in_epoch(&self, query: &str, values: &[Value<'_>]) -> Result<Vec<Row>> {
        let sql = format!("SELECT * FROM ({query}) taken WHERE {EPOCH_SQL} = $11 AND {LIMIT_SENDING_SQL}");
        let rows = self.query_prepared(OP, &sql, values).await;
        rows.map_err(Error::mark_idempotent)
    }
}

/// Stores the progress and reads. If too many records are pending, it reads nothing, and adds a row for
/// [`BACKLOG`]. Like the confirmations of progress, that row has the position -1.
///
/// The count uses a bitmap scan, which would read the index entries of dead rows again for each fetch. The `EXISTS`
/// uses a plain index scan, which marks them as dead.
fn fetch_sql() -> String {
    format!(
        "WITH pending AS MATERIALIZED (
            SELECT count(*) > {MAX_PENDING} AS is_backlog, count(*) = 0 AND cardinality($4) = 0 AS is_idle
            FROM (SELECT FROM patterns.stream_pending2 WHERE stream = $1
                AND EXISTS (SELECT FROM patterns.stream_pending2 WHERE stream = $1) LIMIT {MAX_PENDING} + 1) n
        )
        SELECT * FROM patterns.stream_take1($1, $2, $3, $4, $5, $6,
            (SELECT CASE WHEN is_backlog OR is_idle THEN '{{}}' ELSE $7 END FROM pending), $8, $9, $10)
        UNION ALL SELECT * FROM ({READ}) r WHERE (SELECT is_idle FROM pending)
        UNION ALL SELECT {BACKLOG}, -1, NULL, NULL, NULL FROM pending WHERE is_backlog"
    )
}
