//! Notices that somebody has deleted the rows of a partition, for example with `DELETE FROM patterns.stream_records1`.
//!
//! The last row of a partition determines the next position. Without it, new records get positions that the groups
//! regard as handled. The repair only sets progress back, so at worst it repeats records. It never changes the table of
//! records, which a restore may be loading.
//!
//! A group's progress is stored after the records that it refers to, and a trim keeps the last row. So in one snapshot,
//! a group is never ahead of its partition after a failover, a trim or an append.

use backends::{
    Error, ErrorKind, Result,
    tokio_postgres_0_7::{Value, column, tokio_postgres::types::Type},
};

use super::{BACKEND, Inner, from_sql_int, parse_progress};
use crate::algorithm::progress::Progress;

const OP: &str = "open";

impl Inner {
    /// Lets the groups start again in each partition that was emptied. Returns an error for `health` if a group is still
    /// ahead of a partition, because some of its rows may be old ones, or because the repair has failed.
    pub(super) async fn repair_emptied(&self) -> Result<Option<Error>> {
        let sql =
            "SELECT p.name, p.partition, p.low, p.progress, trim.low, coalesce((SELECT max(r.position) + 1
                FROM patterns.stream_records1 r WHERE r.stream = $1 AND r.partition = p.partition), 0)
            FROM patterns.stream_progress1 p JOIN patterns.stream_progress1 trim USING (stream, partition)
            WHERE stream = $1 AND trim.name = ''";
        // Another process may have been faster, and its group may have handled new records since.
        let reset = "UPDATE patterns.stream_progress1 SET low = 0, progress = NULL
            WHERE stream = $1 AND name = $2 AND partition = $3 AND low = $4 AND progress IS NOT DISTINCT FROM $5";

        let mut damage = None;
        for row in self.query(OP, sql, &[]).await.map_err(Error::mark_idempotent)? {
            let progress = parse_progress(OP, &row, 2)?;
            let trim_start = from_sql_int(column(OP, &row, 4)?);
            let end = from_sql_int(column(OP, &row, 5)?);
            if handled_end(&progress) <= end {
                continue;
            }

            let (group, partition): (&str, i32) = (column(OP, &row, 0)?, column(OP, &row, 1)?);
            let (low, stored): (i64, Option<&[u8]>) = (column(OP, &row, 2)?, column(OP, &row, 3)?);
            let values: [Value<'_>; 4] = [
                (&group, Type::TEXT),
                (&partition, Type::INT4),
                (&low, Type::INT8),
                (&stored, Type::BYTEA),
            ];
            if !was_emptied(trim_start, end) || self.query(OP, reset, &values).await.is_err() {
                damage = Some(damage_error(partition));
            }
        }
        Ok(damage)
    }
}

/// Whether a partition that has lost its last rows has no old ones left. That is certain if it has no rows, or if it
/// ends before `trim_start`, up to which all old rows were deleted anyway.
pub(super) const fn was_emptied(trim_start: u64, end: u64) -> bool {
    end == 0 || end < trim_start
}

/// The position after the last record that a group has handled.
pub(super) fn handled_end(progress: &Progress) -> u64 {
    progress.done_ranges().last().map_or(0, |positions| positions.end)
}

fn damage_error(partition: i32) -> Error {
    let text = format!(
        "the last rows of partition {partition} were deleted or lost, so new records may have been skipped: \
         let a consumer of each group run, append those records again, and restart this process"
    );
    Error::new(ErrorKind::Corrupt, BACKEND, "health", text)
}
