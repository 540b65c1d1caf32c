//! Writes and reads the index of a `CqlStore`, and reads its logs.
//!
//! The log of a shard is a sequence of *batches*, each with the appends of one transaction. An event has
//! a *number* in its log, and a *version* in its stream. The index finds events by stream and version,
//! and commands by id. Its entries follow from the log, so they can be written repeatedly. Both tables
//! are split into partitions of [`SEGMENT`] events.
//!
//! An index entry for events is in the partition of its stream and segment (0 for the first `SEGMENT`
//! versions). It has the version and the number of its last event, and the encoded append. An entry for a
//! command is in the partition of its stream and id, and has only that version and number.

use backends::Result;
use futures_util::future::{BoxFuture, FutureExt as _, try_join_all};

use super::{
    EMPTY, large,
    rows::{Rows, SEGMENT, Source, damaged, part, segment},
    stored_append,
    tables::Tables,
};
use crate::{Appended, Batch, CommandId, Position};

/// The version and the number of the last event of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct StreamHead {
    pub(super) version: u64,
    pub(super) number: u64,
}

impl StreamHead {
    pub(super) const fn of_shard(self, shard: u32) -> Appended {
        Appended {
            version: self.version,
            position: Position {
                shard,
                number: self.number,
            },
        }
    }
}

impl Tables {
    /// Writes the index entries of a batch whose first event has the number `first`. `row` is what the log
    /// stores: the same as `full_batch`, or a reference to it if the batch is large.
    pub(super) async fn index(&self, first: u64, row: &[u8], full_batch: &[u8]) -> Result<()> {
        // The number in the log that precedes the current append. `append.before` is the version of its
        // stream at that point.
        let mut before = first - 1;
        let mut writes: Vec<BoxFuture<'_, Result<()>>> = Vec::new();
        for append in stored_append::read(full_batch).ok_or_else(damaged)? {
            // Converts a version within this append to the number in the log.
            let number = |version: u64| (before + version - append.before).cast_signed();
            let end = append.before + append.count;

            let mut version = append.before;
            while version < end {
                // Each partition that contains some of the events gets the whole append.
                let segment = segment(version + 1);
                // The last version of the append that is in this segment.
                version = end.min((segment.cast_unsigned() + 1) * SEGMENT);

                let stored = if large::is_reference(row) {
                    row.to_vec()
                } else {
                    append.alone()
                };

                let last_version = version.cast_signed();
                let values = (
                    self.store,
                    append.stream,
                    part(segment),
                    last_version,
                    number(version),
                    stored,
                );

                writes.push(
                    self.cql
                        .write("append", &self.statements.add_entry, values)
                        .boxed(),
                );
            }

            for (command, count) in append.commands() {
                let version = append.before + count;
                let id = command.0.to_be_bytes().to_vec();
                let last_version = version.cast_signed();
                let values = (
                    self.store,
                    append.stream,
                    id,
                    last_version,
                    number(version),
                    EMPTY,
                );
                writes.push(
                    self.cql
                        .write("append", &self.statements.add_entry, values)
                        .boxed(),
                );
            }

            before += append.count;
        }

        try_join_all(writes).await.map(drop)
    }

    /// Reads events of a stream after the version `after`, up to the number `end` in the log.
    pub(super) async fn read_stream(
        &self,
        (shard, stream): (u32, &str),
        after: u64,
        limit: usize,
        end: u64,
    ) -> Result<Batch> {
        let mut batch = Batch::builder(shard);
        let mut rows = Rows::new(self, Source::Stream(stream), after + 1, limit);
        let mut last_read = after;
        let last_wanted = after.saturating_add(limit as u64);

        while let Some(mut row) = rows.next().await? {
            // Behind `end`, the index may be incomplete.
            if row.number > end {
                break;
            }
            if last_read == last_wanted {
                return Ok(batch.build(false));
            }

            // The row of a large batch also has the appends of other streams, and of other rows.
            let stored = row.whole(self).await?;
            let appends = stored_append::read(&stored).ok_or_else(damaged)?;
            for append in appends.iter().filter(|append| append.stream == stream) {
                for (version, event) in (append.before + 1..).zip(append.events()) {
                    if version != last_read + 1 || version > row.last {
                        continue;
                    }

                    // The events of an append are adjacent in the log, and `row.number` belongs to the
                    // version `row.last`.
                    let number = row.number + version - row.last;
                    if last_read == last_wanted || !event.push_to(&mut batch, number, stream, version) {
                        return Ok(batch.build(false));
                    }
                    last_read = version;
                }
            }

            if last_read != row.last {
                return Err(damaged());
            }
        }

        Ok(batch.build(true))
    }

    /// Returns the last event of a stream. Searches for its last partition: first by doubling, and then by
    /// bisection.
    pub(super) async fn head(&self, stream: &str) -> Result<StreamHead> {
        let mut head = StreamHead::default();
        // The first partition that is known to be empty.
        let mut first_empty = u64::MAX;
        loop {
            // The partitions before this one are full.
            let from = head.version / SEGMENT;
            if from >= first_empty {
                return Ok(head);
            }

            // Until an empty partition is found, this probes 0, 1, 3, 7 and so on.
            let probe = if first_empty == u64::MAX {
                (2 * from).saturating_sub(1)
            } else {
                from.midpoint(first_empty)
            };

            let Some(found) = self.last(stream, part(probe.cast_signed())).await? else {
                first_empty = probe;
                continue;
            };

            head = found;
            // A partition that is not full is the last one.
            if !head.version.is_multiple_of(SEGMENT) {
                return Ok(head);
            }
        }
    }

    /// Returns the last event of a command.
    pub(super) async fn command(&self, stream: &str, command: CommandId) -> Result<Option<StreamHead>> {
        self.last(stream, command.0.to_be_bytes().to_vec()).await
    }

    /// Returns the last entry in a partition of the index.
    async fn last(&self, stream: &str, part: Vec<u8>) -> Result<Option<StreamHead>> {
        let found = self
            .cql
            .row("read", &self.statements.last_entry, (self.store, stream, part))
            .await?;

        let head = |(version, number): (i64, i64)| StreamHead {
            version: version.cast_unsigned(),
            number: number.cast_unsigned(),
        };
        Ok(found.map(head))
    }

    /// Reads events of a log after the number `after`. `end` is a number at which a batch is known to end.
    /// Returns `None` if the log ends before `after`.
    pub(super) async fn read_log(
        &self,
        shard: u32,
        after: u64,
        limit: usize,
        end: u64,
    ) -> Result<Option<Batch>> {
        let mut rows = Rows::new(self, Source::Log(shard), after + 1, limit);
        let mut next = rows.next().await?;
        if next.is_none() && after > 0 && after != end {
            // No batch begins right after `after`. Either the log ends here, or `after` is inside a batch.
            let Some(stored) = self.batch_before(shard, after).await? else {
                return Ok(None);
            };

            if stored.last < after {
                return Ok(None);
            }

            if stored.last > after {
                rows.skip_to(stored.last + 1);
                next = Some(stored);
            }
        }

        let mut batch = Batch::builder(shard);
        // The last event that was added to `batch`.
        let mut number = after;
        let last_wanted = after.saturating_add(limit as u64);

        while let Some(mut row) = next {
            // Ends with a whole batch if possible, so that the next read begins with one.
            if number == last_wanted || number > after && row.last > last_wanted {
                return Ok(Some(batch.build(false)));
            }

            let mut at = row.number - 1;
            let last = row.last;

            let full_batch = row.whole(self).await?;
            for append in stored_append::read(&full_batch).ok_or_else(damaged)? {
                for (version, event) in (append.before + 1..).zip(append.events()) {
                    at += 1;
                    if at <= after {
                        continue;
                    }

                    if number == last_wanted || !event.push_to(&mut batch, at, append.stream, version) {
                        return Ok(Some(batch.build(false)));
                    }
                    number = at;
                }
            }

            if at != last {
                return Err(damaged());
            }
            next = rows.next().await?;
        }

        Ok(Some(batch.build(true)))
    }
}
