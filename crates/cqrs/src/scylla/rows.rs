//! Reads the rows of a log or a stream in order, across partitions.
//!
//! A row holds a *batch* of appends. An event has a *number* in the log of its shard, and a *version* in
//! its stream. Both are split into partitions of [`SEGMENT`] events, called *segments*.

use std::{collections::VecDeque, mem};

use backends::{Error, Result};

use super::{BACKEND, large, tables::Tables};

/// The number of events of a log or a stream whose rows are in the same partition.
pub(super) const SEGMENT: u64 = 4_096;
/// The maximum number of rows of one read. Each has at most [`large::MAX_INLINE_BYTES`] bytes.
const PAGE: usize = 256;

/// The partition of the log that contains the row of an event.
pub(super) const fn segment(number: u64) -> i64 {
    ((number - 1) / SEGMENT).cast_signed()
}

/// Encodes a segment for the column `part` of the index.
pub(super) fn part(segment: i64) -> Vec<u8> {
    segment.to_be_bytes().to_vec()
}

pub(super) struct Row {
    /// In a log, the number of the first event; in a stream, the number of the last event in the log.
    pub(super) number: u64,
    /// The last event: its number in the log, or its version in the stream.
    pub(super) last: u64,
    pub(super) batch: Vec<u8>,
}

#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    Log(u32),
    Stream(&'a str),
}

/// An iterator over rows.
pub(super) struct Rows<'a> {
    tables: &'a Tables,
    source: Source<'a>,
    /// The next event.
    next: u64,
    page: VecDeque<Row>,
    page_size: usize,
    is_over: bool,
}

impl<'a> Rows<'a> {
    /// Starts at the event `next`. `limit` is the approximate number of events that are needed.
    pub(super) fn new(tables: &'a Tables, source: Source<'a>, next: u64, limit: usize) -> Self {
        let page_size = limit.saturating_add(1).min(PAGE);
        Self {
            tables,
            source,
            next,
            page: VecDeque::new(),
            page_size,
            is_over: false,
        }
    }

    /// Continues at the event `next`.
    pub(super) fn skip_to(&mut self, next: u64) {
        self.next = next;
        self.is_over = false;
        self.page.clear();
    }

    /// Returns the row that contains the next event. In a log, the row has to begin with it: if the replicas
    /// only have a later one, the log ends here for now.
    pub(super) async fn next(&mut self) -> Result<Option<Row>> {
        if self.page.is_empty() && !self.is_over {
            self.page = self
                .tables
                .page(self.source, self.next, self.page_size)
                .await?
                .into();
            let last = self.page.back().map_or(0, |row| row.last);
            // If the page is not full, more rows can only be in the next partition.
            self.is_over =
                last == 0 || self.page.len() < self.page_size && segment(last + 1) == segment(self.next);
        }

        let Some(row) = self.page.pop_front() else {
            return Ok(None);
        };

        if !matches!(self.source, Source::Stream(_)) && row.number != self.next {
            self.is_over = true;
            self.page.clear();
            return Ok(None);
        }

        self.next = row.last + 1;
        Ok(Some(row))
    }
}

impl Tables {
    async fn page(&self, source: Source<'_>, next: u64, page_size: usize) -> Result<Vec<Row>> {
        let segment = segment(next);
        let from = next.cast_signed();
        let page_size = page_size as i32;

        let rows: Vec<(i64, i64, Vec<u8>)> = match source {
            Source::Log(shard) => {
                let values = (self.store, shard.cast_signed(), segment, from, page_size);
                let rows = self.cql.rows("read", &self.statements.batches, values).await?;
                return Ok(rows.into_iter().map(Row::of_log).collect());
            }
            Source::Stream(stream) => {
                let values = (self.store, stream, part(segment), from, page_size);
                self.cql.rows("read", &self.statements.entries, values).await?
            }
        };

        let row = |(last, number, batch): (i64, i64, Vec<u8>)| Row {
            number: number.cast_unsigned(),
            last: last.cast_unsigned(),
            batch,
        };

        Ok(rows.into_iter().map(row).collect())
    }

    /// Returns the batch that contains an event, or else the last batch before it.
    pub(super) async fn batch_before(&self, shard: u32, number: u64) -> Result<Option<Row>> {
        for segment in (0..=segment(number)).rev() {
            let values = (self.store, shard.cast_signed(), segment, number.cast_signed());
            if let Some(row) = self
                .cql
                .row("read", &self.statements.batch_before, values)
                .await?
            {
                return Ok(Some(Row::of_log(row)));
            }
        }

        Ok(None)
    }

    /// Returns the end of a log that has at least `end` events.
    pub(super) async fn end(&self, shard: u32, mut end: u64) -> Result<u64> {
        loop {
            let next = end + 1;
            let values = (self.store, shard.cast_signed(), segment(next), next.cast_signed());

            let batches: Vec<(i64, i64)> = self.cql.rows("read", &self.statements.counts, values).await?;
            for (number, count) in batches {
                if number.cast_unsigned() != end + 1 {
                    return Ok(end);
                }
                end += count.cast_unsigned();
            }

            if segment(end + 1) == segment(next) {
                return Ok(end);
            }
        }
    }
}

impl Row {
    fn of_log((number, count, batch): (i64, i64, Vec<u8>)) -> Self {
        Self {
            number: number.cast_unsigned(),
            last: (number + count - 1).cast_unsigned(),
            batch,
        }
    }

    /// Returns the batch of this row, and reads its pieces if necessary.
    pub(super) async fn whole(&mut self, tables: &Tables) -> Result<Vec<u8>> {
        large::get(tables, mem::take(&mut self.batch)).await
    }
}

/// The error for a batch that cannot be read.
#[cold]
pub(super) fn damaged() -> Error {
    Error::unexpected_reply(BACKEND, "read")
}
