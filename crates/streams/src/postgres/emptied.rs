//! Repairs partitions whose rows somebody has deleted, for example with `DELETE FROM patterns.stream_records1`.
//!
//! The last row of a partition determines the next position. Without it, new records get positions that the groups
//! regard as handled. The repair inserts a *tombstone*, a record that all groups skip, at the last position that was
//! in use, and moves the new records behind it. No progress changes, so running consumers just read on.
//!
//! A group's progress is stored after the records that it refers to, and a trim keeps the last row. So in one snapshot,
//! a group is never ahead of its partition after a failover, a trim or an append.

use std::collections::BTreeMap;

use backends::{
    Error, Result,
    tokio_postgres_0_7::{column, tokio_postgres::types::Type},
};

use super::{ALL_GROUPS, Inner, from_sql_int, parse_progress, watch::EPOCH_SQL};
use crate::algorithm::progress::Progress;

const OP: &str = "repair";

/// What one snapshot shows of a partition. Each field but `epoch` is the position after the last one of its kind.
#[derive(Default)]
struct Ends {
    stored: u64,
    /// Of the records that any group has handled.
    handled: u64,
    /// Of the records that any group has handled, attempted or read.
    used: u64,
    epoch: i64,
}

impl Ends {
    /// The partition needs a repair if it ends before this position.
    ///
    /// Unhandled records count only if no row is left. Otherwise, somebody may have deleted just the last job, and
    /// the groups would get all earlier ones again.
    fn required(&self) -> u64 {
        self.handled.max(self.used.min(1))
    }
}

impl Inner {
    /// Repairs all partitions that need it. A failure is ignored, because the caller can do its work anyway, for
    /// example with fewer permissions. Consumers try again, and report it.
    pub(super) async fn try_repair(&self) {
        let partitions = (0..self.partitions.cast_signed()).map(|partition| (partition, 0));
        let _ = self.repair(&partitions.collect()).await;
    }

    /// Repairs those of the partitions in `read_ends` that need it, and returns them. The map says how far the caller
    /// has read each one.
    pub(super) async fn repair(&self, read_ends: &BTreeMap<i32, u64>) -> Result<Vec<i32>> {
        let mut repaired = Vec::new();
        for (partition, ends) in self.read_ends(read_ends).await? {
            if ends.stored < ends.required() {
                let sql = self.repair_sql(partition, &ends);
                self.postgres.query(OP, &sql, &[]).await?;
                repaired.push(partition);
            }
        }
        Ok(repaired)
    }

    async fn read_ends(&self, read_ends: &BTreeMap<i32, u64>) -> Result<BTreeMap<i32, Ends>> {
        let sql = format!(
            "SELECT p.name, p.partition, p.low, p.progress, coalesce((SELECT r.position + 1 FROM patterns.stream_records1 r
                WHERE r.stream = $1 AND r.partition = p.partition ORDER BY r.position DESC LIMIT 1), 0), {EPOCH_SQL}
             FROM patterns.stream_progress1 p WHERE p.stream = $1 AND p.partition = ANY ($2)"
        );
        let partitions: Vec<i32> = read_ends.keys().copied().collect();
        let rows = self.query(OP, &sql, &[(&partitions, Type::INT4_ARRAY)]).await;

        let mut all_ends = BTreeMap::<i32, Ends>::new();
        for row in rows.map_err(Error::mark_idempotent)? {
            let partition: i32 = column(OP, &row, 1)?;
            let progress = parse_progress(OP, &row, 2)?;
            let handled = handled_end(&progress);
            let attempted = progress
                .all_attempts(0)
                .last()
                .map_or(0, |(id, _)| id.offset() + 1);
            let read = read_ends.get(&partition).copied().unwrap_or(0);

            let ends = all_ends.entry(partition).or_default();
            ends.stored = from_sql_int(column(OP, &row, 4)?);
            ends.epoch = column(OP, &row, 5)?;
            ends.used = ends.used.max(handled).max(attempted).max(read);
            // Consumers of 0.1.10 have set only their own group back, and may have handled the new records since.
            if column::<&str>(OP, &row, 0)? != ALL_GROUPS {
                ends.handled = ends.handled.max(handled);
            }
        }
        Ok(all_ends)
    }

    /// A block, because the statements after the lock need a new snapshot. It does nothing if another process was
    /// faster, or if the server has changed. Nor does it touch a table without its primary key, which `pg_restore` is
    /// still filling.
    ///
    /// The update of the progress excludes a concurrent trim, and fails the append of a transaction whose snapshot
    /// shows an empty partition. Rows are moved only if the positions have started at 0 again. If only the last rows
    /// were deleted, the others are old.
    fn repair_sql(&self, partition: i32, ends: &Ends) -> String {
        let (stream, required, Ends { used, epoch, .. }) = (self.stream_id, ends.required(), ends);
        let in_partition = format!("stream = {stream} AND partition = {partition}");
        let headers = self.tombstone_headers();
        let headers: String = headers.iter().map(|byte| format!("{byte:02x}")).collect();

        format!(
            "DO $$ BEGIN
                PERFORM FROM patterns.stream_partitions1 WHERE {in_partition} FOR NO KEY UPDATE;
                UPDATE patterns.stream_progress1 SET low = low WHERE {in_partition} AND name = '';
                IF {EPOCH_SQL} <> {epoch}
                    OR NOT EXISTS (SELECT FROM pg_index WHERE indrelid = 'patterns.stream_records1'::regclass)
                    OR EXISTS (SELECT FROM patterns.stream_records1 WHERE {in_partition} AND position >= {required} - 1)
                THEN
                    RETURN;
                END IF;

                IF EXISTS (SELECT FROM patterns.stream_records1 WHERE {in_partition} AND position = 0) THEN
                    UPDATE patterns.stream_records1 SET position = position + {used} WHERE {in_partition};
                END IF;
                INSERT INTO patterns.stream_records1
                VALUES ({stream}, {partition}, {used} - 1, NULL, '', decode('{headers}', 'hex'));
            END $$"
        )
    }
}

/// The position after the last record that a group has handled.
pub(super) fn handled_end(progress: &Progress) -> u64 {
    progress.done_ranges().last().map_or(0, |positions| positions.end)
}
