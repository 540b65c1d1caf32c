//! Notices that somebody has deleted the rows of a partition, for example with `DELETE FROM patterns.stream_records1`.
//!
//! The last row of a partition determines the next position. Without it, new records get positions that the groups
//! regard as handled. A consumer repairs that by setting its own group back. `open` only makes `health` fail until then,
//! because a restore that has not loaded the records yet looks the same.
//!
//! A group's progress is stored after the records that it refers to, and a trim keeps the last row. So in one snapshot,
//! a group is never ahead of its partition after a failover, a trim or an append.

use backends::{
    __private::{excerpt, postgres::column},
    Error, ErrorKind, Result,
};

use super::{BACKEND, Inner, from_sql_int, parse_progress};
use crate::algorithm::progress::Progress;

/// How far a group and a partition were in one snapshot.
pub(super) struct Ends {
    group: String,
    partition: i32,
    /// The position after the last record that the group has handled.
    handled: u64,
    /// The position after the partition's last row.
    stored: u64,
}

impl Inner {
    /// Remembers the groups that are ahead of a partition, and have no consumer that would repair that.
    pub(super) async fn find_groups_ahead(&self) -> Result<()> {
        for ends in self.read_ends("open").await? {
            if ends.handled > ends.stored
                && let Some(row) = self.read_group("open", &ends.group).await?
                && row.assignor.count_members(row.now_millis) == 0
            {
                self.groups_ahead.lock().push(ends);
            }
        }
        Ok(())
    }

    /// Forgets a group that a consumer has just set back. A later `health` could not see that if the group has caught up.
    pub(super) fn forget_group_ahead(&self, group: &str, partition: i32) {
        let mut ahead = self.groups_ahead.lock();
        ahead.retain(|ends| ends.group != group || ends.partition != partition);
    }

    /// Fails until each of those groups was set back or removed. It is not enough that the partition has caught up,
    /// because the group then skips its new records.
    pub(super) async fn check_groups_ahead(&self) -> Result<()> {
        if self.groups_ahead.lock().is_empty() {
            return Ok(());
        }

        let current = self.read_ends("health").await?;
        let mut ahead = self.groups_ahead.lock();
        ahead.retain(|then| {
            let is_same = |now: &&Ends| now.partition == then.partition && now.group == then.group;
            current
                .iter()
                .find(is_same)
                .is_some_and(|now| now.handled >= then.handled)
        });

        let Some(Ends { group, partition, .. }) = ahead.first() else {
            return Ok(());
        };
        let text = format!(
            "rows of partition {partition} were deleted or lost, so the group {} may skip new records: start its \
             consumer now, or if this persists, check that those records have run, and restart this process",
            excerpt(group)
        );
        Err(Error::new(ErrorKind::Corrupt, BACKEND, "health", text))
    }

    async fn read_ends(&self, op: &'static str) -> Result<Vec<Ends>> {
        let sql = "SELECT p.name, p.partition, p.low, p.progress, coalesce((SELECT max(r.position) + 1
                FROM patterns.stream_records1 r WHERE r.stream = $1 AND r.partition = p.partition), 0)
            FROM patterns.stream_progress1 p WHERE p.stream = $1 AND p.name <> ''";

        let mut all_ends = Vec::new();
        for row in self.query(op, sql, &[]).await.map_err(Error::mark_idempotent)? {
            all_ends.push(Ends {
                group: column(op, &row, 0)?,
                partition: column(op, &row, 1)?,
                handled: handled_end(&parse_progress(op, &row, 2)?),
                stored: from_sql_int(column(op, &row, 4)?),
            });
        }
        Ok(all_ends)
    }
}

/// The position after the last record that a group has handled.
pub(super) fn handled_end(progress: &Progress) -> u64 {
    progress.done_ranges().last().map_or(0, |positions| positions.end)
}
