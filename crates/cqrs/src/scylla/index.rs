//! Writes and reads the index of a `CqlStore`, and reads its logs.
//!
//! The log of a shard is a sequence of stored *batches*, each with the appends of one transaction. (The type
//! `Batch` is something else: the events that a read returns.) An event has a *number* in its log, and a
//! *version* in its stream. The index finds events by stream and version, and commands by id. Its entries
//! follow from the log, so they can be written repeatedly. Both tables are split into partitions, or
//! *segments*, of [`SEGMENT_LEN`] events.
//!
//! An index entry for events is in the partition of its stream and segment (0 for the first `SEGMENT_LEN`
//! versions). It has the version and the number of its last event, and the encoded append. An entry for a
//! command is in the partition of its stream and id, and has only that version and number.

use backends::{Error, Result};
use futures_util::future::{FutureExt as _, try_join_all};

use super::{
    damaged, large,
    rows::{Rows, SEGMENT_LEN, Source, part, segment},
    stored_append::{self, StoredAppend},
    tables::Tables,
};
use crate::{Appended, CommandId, Position, backend::Batch};

/// The maximum number of concurrent transactions that write the entries of one batch.
const MAX_TRANSACTIONS: usize = 32;

/// The columns `store`, `name`, `part`, `place`, `number` and `lot`.
type IndexRow<'a> = (i64, &'a str, Vec<u8>, i64, i64, Vec<u8>);

/// The version and the number of the last event of a stream.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct StreamHead {
    pub(super) version: u64,
    pub(super) number: u64,
}

/// An entry of the index, for the events of an append in one segment, or for a command.
struct IndexEntry {
    /// Selects the partition within the stream: the encoded segment, or the id of the command.
    part: Vec<u8>,
    /// The version of the last event.
    version: u64,
    /// The encoded append, or a reference to its batch; empty for a command.
    batch: Vec<u8>,
}

impl StreamHead {
    pub(super) const fn to_appended(self, shard: u32) -> Appended {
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
        self.add_entries(self.index_rows(first, row, full_batch)?).await
    }

    fn index_rows<'a>(&self, first: u64, row: &[u8], full_batch: &'a [u8]) -> Result<Vec<IndexRow<'a>>> {
        let mut rows = Vec::new();
        let mut first_number = first;
        for append in stored_append::read(full_batch).ok_or_else(damaged)? {
            for entry in entries_of(&append, row) {
                // The events of an append are adjacent in the log.
                let number = first_number + (entry.version - append.version_before) - 1;
                let values = (
                    self.store,
                    append.stream,
                    entry.part,
                    entry.version.cast_signed(),
                    number.cast_signed(),
                    entry.batch,
                );
                rows.push(values);
            }

            first_number += append.count;
        }

        Ok(rows)
    }

    /// Writes rows of the index so that they are as durable as the log.
    pub(super) async fn add_entries(&self, mut rows: Vec<IndexRow<'_>>) -> Result<()> {
        let Some(transaction) = &self.statements.add_entry_synced else {
            let write = |row| self.cql.write("append", &self.statements.add_entry, row).boxed();
            return try_join_all(rows.into_iter().map(write)).await.map(drop);
        };

        // Transactions time out if too many wait on the server, so those of one partition take turns.
        rows.sort_unstable();
        let partitions: Vec<_> = rows.chunk_by(|a, b| (a.1, &a.2) == (b.1, &b.2)).collect();
        for group in partitions.chunks(MAX_TRANSACTIONS) {
            let writes = group.iter().map(async |partition| {
                for row in *partition {
                    self.cql.write("append", transaction, row).await?;
                }
                Ok(())
            });
            try_join_all(writes).await.map_err(Error::mark_idempotent)?;
        }
        Ok(())
    }

    /// Reads events of a stream after the version `after`, up to the number `end` in the log. Each `row` is
    /// an index entry: `row.last` is the version of its last event, and `row.number` the number of that
    /// event.
    pub(super) async fn read_stream(
        &self,
        shard: u32,
        stream: &str,
        after: u64,
        limit: usize,
        end: u64,
    ) -> Result<Batch> {
        let mut batch = Batch::builder(shard);
        let mut rows = Rows::new(self, Source::Stream(stream), after + 1, limit);
        let mut last_read = after;
        let last_wanted = after.saturating_add(limit as u64);
        let mut last_gap = None;

        while let Some(mut row) = rows.next().await? {
            // For events after the number `end`, the index may be incomplete.
            if row.number > end {
                break;
            }
            if last_read == last_wanted {
                return Ok(batch.build_partial());
            }

            // The entry for a large batch refers to the whole batch. That also has appends of other streams,
            // and events that other entries cover. Both are skipped.
            let stored = row.take_full_batch(self).await?;
            let appends = stored_append::read(&stored).ok_or_else(damaged)?;
            for append in appends.iter().filter(|append| append.stream == stream) {
                for (version, event) in (append.version_before + 1..).zip(append.events()) {
                    if version != last_read + 1 || version > row.last {
                        continue;
                    }

                    // The events of an append are adjacent in the log, and `row.number` belongs to the
                    // version `row.last`.
                    let number = row.number + version - row.last;
                    if last_read == last_wanted || !event.push_to(&mut batch, number, stream, version) {
                        return Ok(batch.build_partial());
                    }
                    last_read = version;
                }
            }

            // A crash of the server can lose entries. If the same gap remains after a repair, the log is damaged.
            if last_read != row.last {
                if last_gap.replace(last_read) == Some(last_read) {
                    return Err(damaged());
                }
                self.restore_entries(shard, stream, last_read, row.number).await?;
                rows.skip_to(last_read + 1);
            }
        }

        Ok(batch.build_to_end())
    }

    /// Restores the entries of `stream` after the version `after`, by reading the log backwards from the event `number`.
    async fn restore_entries(&self, shard: u32, stream: &str, after: u64, mut number: u64) -> Result<()> {
        while number > 0
            && let Some(row) = self.batch_before(shard, number).await?
        {
            let full_batch = large::get(self, row.batch.clone()).await?;
            // Another stream may have reused the versions that it lost, so its entries must stay as they are.
            let mut entries = self.index_rows(row.number, &row.batch, &full_batch)?;
            entries.retain(|(_, name, ..)| *name == stream);
            self.add_entries(entries).await?;

            let appends = stored_append::read(&full_batch).ok_or_else(damaged)?;
            let mut own = appends.iter().filter(|append| append.stream == stream);
            if own.any(|append| append.version_before <= after) {
                break;
            }
            number = row.number - 1;
        }

        Ok(())
    }

    /// Returns the last event of a stream. Searches for its last partition: first by doubling, and then by
    /// bisection.
    pub(super) async fn head(&self, stream: &str) -> Result<StreamHead> {
        let mut head = StreamHead::default();
        // The first partition that is known to be empty.
        let mut first_empty = u64::MAX;
        loop {
            // The partitions before this one are full.
            let full_segments = head.version / SEGMENT_LEN;
            if full_segments >= first_empty {
                return Ok(head);
            }

            // Until an empty partition is found, this probes 0, 1, 3, 7 and so on.
            let probe = if first_empty == u64::MAX {
                (2 * full_segments).saturating_sub(1)
            } else {
                full_segments.midpoint(first_empty)
            };

            let Some(found) = self.last_entry(stream, part(probe.cast_signed())).await? else {
                first_empty = probe;
                continue;
            };

            head = found;
            // A partition that is not full is the last one.
            if !head.version.is_multiple_of(SEGMENT_LEN) {
                return Ok(head);
            }
        }
    }

    /// Returns the last event of a command.
    pub(super) async fn command(&self, stream: &str, command: CommandId) -> Result<Option<StreamHead>> {
        self.last_entry(stream, command.0.to_be_bytes().to_vec()).await
    }

    /// Returns the last entry in a partition of the index.
    async fn last_entry(&self, stream: &str, part: Vec<u8>) -> Result<Option<StreamHead>> {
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
        let mut next_row = rows.next().await?;
        let is_known_boundary = after == 0 || after == end;
        if next_row.is_none() && !is_known_boundary {
            // No batch begins right after `after`. Either the log ends here, or `after` is inside a batch.
            let Some(stored) = self.batch_before(shard, after).await? else {
                return Ok(None);
            };

            if stored.last < after {
                return Ok(None);
            }

            // `after` is inside this batch, so the read begins with it.
            if stored.last > after {
                rows.skip_to(stored.last + 1);
                next_row = Some(stored);
            }
        }

        let mut batch = Batch::builder(shard);
        let mut last_read = after;
        let last_wanted = after.saturating_add(limit as u64);

        while let Some(mut row) = next_row {
            // If possible, a read ends where a batch ends. The next read then finds its first row without the
            // extra query above.
            let has_events = last_read > after;
            let exceeds_limit = row.last > last_wanted;
            if last_read == last_wanted || (has_events && exceeds_limit) {
                return Ok(Some(batch.build_partial()));
            }

            // In a row of the log, `number` is that of the first event, and `last` that of the last one.
            let mut number = row.number - 1;
            let last = row.last;

            let full_batch = row.take_full_batch(self).await?;
            for append in stored_append::read(&full_batch).ok_or_else(damaged)? {
                for (version, event) in (append.version_before + 1..).zip(append.events()) {
                    number += 1;
                    if number <= after {
                        continue;
                    }

                    if last_read == last_wanted || !event.push_to(&mut batch, number, append.stream, version)
                    {
                        return Ok(Some(batch.build_partial()));
                    }
                    last_read = number;
                }
            }

            // The stored batch must have as many events as its row says.
            if number != last {
                return Err(damaged());
            }
            next_row = rows.next().await?;
        }

        Ok(Some(batch.build_to_end()))
    }
}

/// The index entries of an append. `row` is what the log stores for its batch.
fn entries_of(append: &StoredAppend<'_>, row: &[u8]) -> Vec<IndexEntry> {
    let mut entries = Vec::new();
    let last_version = append.version_before + append.count;

    // Each segment that contains some of the events gets the whole append.
    let mut version = append.version_before;
    while version < last_version {
        let segment = segment(version + 1);
        let segment_end = (segment.cast_unsigned() + 1) * SEGMENT_LEN;
        version = last_version.min(segment_end);

        let batch = if large::is_reference(row) {
            row.to_vec()
        } else {
            append.single_batch()
        };
        entries.push(IndexEntry {
            part: part(segment),
            version,
            batch,
        });
    }

    for (command, count) in append.commands() {
        entries.push(IndexEntry {
            part: command.0.to_be_bytes().to_vec(),
            version: append.version_before + count,
            batch: Vec::new(),
        });
    }

    entries
}
