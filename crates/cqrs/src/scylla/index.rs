//! The index of streams and commands. Its entries follow from the log, so they can be written repeatedly.

use std::ops::ControlFlow;

use backends::Result;
use futures_util::future::{BoxFuture, FutureExt as _, try_join_all};

use super::{
    NOTHING, large,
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
    /// Indexes a batch that begins with the event `first`. `row` is its row in the log, and `whole` the batch
    /// itself.
    pub(super) async fn index(&self, first: u64, row: &[u8], whole: &[u8]) -> Result<()> {
        let mut before = first - 1;
        let mut writes: Vec<BoxFuture<'_, Result<()>>> = Vec::new();
        for append in stored_append::read(whole).ok_or_else(damaged)? {
            let number = |version: u64| (before + version - append.before).cast_signed();
            let end = append.before + append.count;

            let mut version = append.before;
            while version < end {
                // Each partition that contains some of the events gets the whole append.
                let segment = segment(version + 1);
                version = end.min((segment.cast_unsigned() + 1) * SEGMENT);

                let stored = if large::is_elsewhere(row) {
                    row.to_vec()
                } else {
                    append.alone()
                };

                let place = version.cast_signed();
                let values = (
                    self.store,
                    append.stream,
                    part(segment),
                    place,
                    number(version),
                    stored,
                );

                writes.push(self.cql.write("append", &self.by.add_entry, values).boxed());
            }

            for (command, count) in append.commands() {
                let version = append.before + count;
                let id = command.0.to_be_bytes().to_vec();
                let place = version.cast_signed();
                let values = (self.store, append.stream, id, place, number(version), NOTHING);
                writes.push(self.cql.write("append", &self.by.add_entry, values).boxed());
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
        let mut version = after;
        let most = after.saturating_add(limit as u64);

        while let Some(mut row) = rows.next().await? {
            // Behind `end`, the index may be incomplete.
            if row.number > end {
                break;
            }

            if version == most {
                return Ok(batch.build(false));
            }

            let last = row.last;
            let number = row.number;
            let whole = row.whole(self).await?;

            let mut add = |of: u64, event: stored_append::StoredEvent<'_>| {
                if of != version + 1 || of > last {
                    return ControlFlow::Continue(());
                }

                if version == most || !event.push_to(&mut batch, number + of - last, stream, of) {
                    return ControlFlow::Break(());
                }

                version = of;
                ControlFlow::Continue(())
            };

            let appends = stored_append::read(&whole).ok_or_else(damaged)?;
            let mut appends = appends.iter().filter(|append| append.stream == stream);
            let added = appends.try_for_each(|append| {
                (append.before + 1..)
                    .zip(append.events())
                    .try_for_each(|(of, event)| add(of, event))
            });

            if added.is_break() {
                return Ok(batch.build(false));
            }

            if version != last {
                return Err(damaged());
            }
        }

        Ok(batch.build(true))
    }

    /// Returns the last event of a stream.
    pub(super) async fn head(&self, stream: &str) -> Result<StreamHead> {
        let mut head = StreamHead::default();
        // The first partition that is known to be empty.
        let mut none = u64::MAX;
        loop {
            // The partitions before this one are full.
            let from = head.version / SEGMENT;
            if from >= none {
                return Ok(head);
            }

            let probe = if none == u64::MAX {
                (2 * from).saturating_sub(1)
            } else {
                from.midpoint(none)
            };

            let Some(found) = self.last(stream, part(probe.cast_signed())).await? else {
                none = probe;
                continue;
            };

            head = found;
            if !head.version.is_multiple_of(SEGMENT) {
                return Ok(head);
            }
        }
    }

    /// Returns the last event of a command.
    pub(super) async fn command(&self, stream: &str, command: CommandId) -> Result<Option<StreamHead>> {
        self.last(stream, command.0.to_be_bytes().to_vec()).await
    }

    async fn last(&self, stream: &str, part: Vec<u8>) -> Result<Option<StreamHead>> {
        let found = self
            .cql
            .row("read", &self.by.last_entry, (self.store, stream, part))
            .await?;

        let head = |(version, number): (i64, i64)| StreamHead {
            version: version.cast_unsigned(),
            number: number.cast_unsigned(),
        };
        Ok(found.map(head))
    }

    /// Reads events of a log after the number `after`. `end` is a number at which a batch is known to end.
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
            // `after` may be inside a batch.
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
        let mut number = after;
        let most = after.saturating_add(limit as u64);

        while let Some(mut row) = next {
            // Ends with a whole batch if possible, so that the next read begins with one.
            if number == most || number > after && row.last > most {
                return Ok(Some(batch.build(false)));
            }

            let mut at = row.number - 1;
            let last = row.last;

            let whole = row.whole(self).await?;
            for append in stored_append::read(&whole).ok_or_else(damaged)? {
                for (version, event) in (append.before + 1..).zip(append.events()) {
                    at += 1;
                    if at <= after {
                        continue;
                    }

                    if number == most || !event.push_to(&mut batch, at, append.stream, version) {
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
