//! Deletes the entries that all groups have acknowledged behind one that is still pending.
//!
//! A group has handled the entries up to the last one that it has read, except for those that are *pending*. A
//! *sweep* lists the pending entries of all groups, page by page, and has `reclaim.lua` delete the ranges that
//! [`reclaim::finished`] names. A long sweep continues in the next clean-up.

use std::ops::Range;

use ::redis::{Value, cmd};
use backends::{__private::redis::Batch, Error, Result};
use tokio::time::Instant;

use super::{
    Inner,
    reply::{self, GroupInfo},
};
use crate::{Position, algorithm::reclaim};

/// The number of pending entries of a group that are listed at once.
const PAGE_ENTRIES: usize = 1_024;
/// How many entries one call of the script deletes. It blocks the server for about a millisecond.
const MAX_DELETED: i64 = 512;
const OP: &str = "trim";

/// The length and the groups of a partition.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Usage {
    length: i64,
    groups: Vec<GroupInfo>,
}

/// How far the sweep of a partition is.
#[derive(Debug, Default)]
pub(super) struct Sweep {
    next: Position,
    /// The usage with which a sweep has found nothing to delete. No other one is needed until that changes.
    settled: Option<Usage>,
}

impl Usage {
    /// Adds the two commands whose replies [`parse`](Self::parse) takes.
    pub(super) fn push_commands(batch: &mut Batch, partition_key: &str) {
        batch.push(cmd("XLEN").arg(partition_key));
        batch.push(cmd("XINFO").arg("GROUPS").arg(partition_key));
    }

    /// `None` if a command has failed, as for a partition that does not exist.
    pub(super) fn parse(length: Result<Value>, groups: Result<Value>) -> Option<Self> {
        let Value::Int(length) = length.ok()? else {
            return None;
        };
        let groups = reply::group_infos(&groups.ok()?)?;
        Some(Self { length, groups })
    }

    /// Whether the partition may have entries that no group waits for.
    fn may_have_finished(&self) -> bool {
        let waiting = self
            .groups
            .iter()
            .map(|group| group.pending + group.lag.unwrap_or(0));
        waiting.max().is_some_and(|waiting| waiting < self.length)
    }
}

impl Sweep {
    /// Continues until the sweep is complete, or `deadline` has passed.
    pub(super) async fn run(
        &mut self,
        stream: &Inner,
        key: &str,
        usage: Usage,
        deadline: Instant,
    ) -> Result<()> {
        let Some(last_read) = usage.groups.iter().map(|group| group.last_read).min() else {
            return Ok(());
        };
        if !usage.may_have_finished() || self.settled.as_ref() == Some(&usage) {
            return Ok(());
        }

        let mut is_settled = self.next == Position::default();
        loop {
            let (finished, page_end) =
                next_page(stream, key, &usage.groups, self.next..last_read.next()).await?;
            let deleted = delete(stream, key, usage.groups.len(), last_read, &finished).await?;
            is_settled &= deleted == 0;

            if deleted < MAX_DELETED {
                self.next = page_end;
            }
            if self.next > last_read {
                self.next = Position::default();
                self.settled = is_settled.then_some(usage);
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Ok(());
            }
        }
    }
}

/// The finished ranges at the start of `span`, which all groups have read, and how far they were looked for.
async fn next_page(
    stream: &Inner,
    key: &str,
    groups: &[GroupInfo],
    span: Range<Position>,
) -> Result<(Vec<Range<Position>>, Position)> {
    let mut batch = Batch::with_capacity(groups.len());
    for group in groups {
        let start = span.start.to_string();
        batch.push(
            cmd("XPENDING")
                .arg(key)
                .arg(&group.name)
                .arg(start)
                .arg("+")
                .arg(PAGE_ENTRIES),
        );
    }

    let mut end = span.end;
    let mut handled = Vec::with_capacity(groups.len());
    for reply in stream.send(OP, &batch).await? {
        let pending = reply::pending(&reply?).ok_or_else(|| Error::unexpected_reply(stream.backend(), OP))?;
        // Nothing is known about the entries behind a full page.
        if let Some(last) = pending.get(PAGE_ENTRIES - 1) {
            end = end.min(last.position.next());
        }

        let pending = pending.iter().map(|entry| entry.position..entry.position.next());
        handled.push(reclaim::gaps(span.start..end, pending));
    }

    Ok((reclaim::finished(handled), end))
}

/// Deletes about [`MAX_DELETED`] entries of `ranges` at most, and returns their number.
async fn delete(
    stream: &Inner,
    key: &str,
    group_count: usize,
    last_read: Position,
    ranges: &[Range<Position>],
) -> Result<i64> {
    if ranges.is_empty() {
        return Ok(0);
    }

    let mut arguments = vec![
        group_count.to_string(),
        last_read.to_string(),
        MAX_DELETED.to_string(),
    ];
    for range in ranges {
        arguments.extend([range.start.to_string(), range.end.to_string()]);
    }

    match stream
        .scripts
        .reclaim
        .run(&stream.redis, &[key], &arguments)
        .await?
    {
        Value::Int(count) => Ok(count),
        _ => Err(Error::unexpected_reply(stream.backend(), OP)),
    }
}
