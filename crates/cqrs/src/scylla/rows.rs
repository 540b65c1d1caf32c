//! Reads the rows of a log or a stream in order, across partitions.
//!
//! Each shard has a *log* of all its events. An event has a *number* in that log, and a *version* in its
//! stream. Both count from 1. Logs and streams are split into partitions of `SEGMENT_LEN` events, called
//! *segments*, which count from 0.
//!
//! The rows come from two tables:
//!
//! ```text
//! source  partition key           clustering key               other columns
//! log     store, shard, segment   number of the first event    count of events, batch
//! stream  store, stream, segment  version of the last event    number of that event, batch
//! ```
//!
//! A *batch* is encoded appends. In a log, it has all appends of one transaction, and its row is in the
//! segment of its first event. The rows of a stream are in the *index* table, and each has one append. A
//! large batch is stored elsewhere in *pieces*, and its rows only hold a reference to them.

use std::{collections::VecDeque, mem};

use backends::Result;

use super::{large, tables::Tables};

/// The number of events of a log or a stream whose rows are in the same partition.
pub(super) const SEGMENT_LEN: u64 = 4_096;
/// The maximum number of rows of one read. Each has at most [`large::MAX_INLINE_BYTES`] bytes.
const MAX_PAGE_SIZE: usize = 256;

/// The segment of an event, given its number in a log or its version in a stream.
pub(super) const fn segment(number: u64) -> i64 {
    ((number - 1) / SEGMENT_LEN).cast_signed()
}

/// Encodes a segment for the column `part` of the index.
pub(super) fn part(segment: i64) -> Vec<u8> {
    segment.to_be_bytes().to_vec()
}

/// A row of a log or of a stream.
pub(super) struct Row {
    /// A number in the log. For a row of a log, it is that of the first event. For a row of a stream, it is
    /// that of the event whose version is `last`.
    pub(super) number: u64,
    /// The last event: its number in the log, or its version in the stream.
    pub(super) last: u64,
    /// The encoded batch, or the reference to its pieces. `take_full_batch` returns the batch in both cases.
    pub(super) batch: Vec<u8>,
}

#[derive(Clone, Copy)]
pub(super) enum Source<'a> {
    /// The log of the shard with this number.
    Log(u32),
    /// The stream with this name.
    Stream(&'a str),
}

/// An iterator over rows.
pub(super) struct Rows<'a> {
    tables: &'a Tables,
    source: Source<'a>,
    /// The next event to return: its number in a log, or its version in a stream.
    next: u64,
    /// Rows that were fetched, but not yet returned.
    page: VecDeque<Row>,
    page_size: usize,
    /// Whether there is nothing to fetch after `page`.
    is_last_page: bool,
}

impl<'a> Rows<'a> {
    /// Starts at the event `next`. `limit` is the approximate number of events that are needed.
    pub(super) fn new(tables: &'a Tables, source: Source<'a>, next: u64, limit: usize) -> Self {
        // A row has at least one event. One more row shows the caller whether there are more events.
        let page_size = limit.saturating_add(1).min(MAX_PAGE_SIZE);
        Self {
            tables,
            source,
            next,
            page: VecDeque::new(),
            page_size,
            is_last_page: false,
        }
    }

    /// Continues at the event `next`.
    pub(super) fn skip_to(&mut self, next: u64) {
        self.next = next;
        self.is_last_page = false;
        self.page.clear();
    }

    /// Returns the row that contains the next event. In a log, the row has to begin with it: if the replicas
    /// only have a later one, the log ends here for now.
    pub(super) async fn next(&mut self) -> Result<Option<Row>> {
        if self.page.is_empty() && !self.is_last_page {
            self.fetch_page().await?;
        }

        let Some(row) = self.page.pop_front() else {
            return Ok(None);
        };

        let is_gap = matches!(self.source, Source::Log(_)) && row.number != self.next;
        if is_gap {
            self.is_last_page = true;
            self.page.clear();
            return Ok(None);
        }

        self.next = row.last + 1;
        Ok(Some(row))
    }

    async fn fetch_page(&mut self) -> Result<()> {
        let rows = self.tables.page(self.source, self.next, self.page_size).await?;
        self.page = rows.into();

        let Some(last_row) = self.page.back() else {
            self.is_last_page = true;
            return Ok(());
        };

        // A page that is not full is the last one, unless the next segment may have more.
        let is_full = self.page.len() >= self.page_size;
        let reaches_next_segment = segment(last_row.last + 1) != segment(self.next);
        self.is_last_page = !is_full && !reaches_next_segment;
        Ok(())
    }
}

impl Tables {
    /// Fetches up to `page_size` rows from the segment of the event `next`, with a clustering key of at least
    /// `next`.
    async fn page(&self, source: Source<'_>, next: u64, page_size: usize) -> Result<Vec<Row>> {
        let segment = segment(next);
        let from = next.cast_signed();
        let page_size = page_size as i32;

        match source {
            Source::Log(shard) => {
                let values = (self.store, shard.cast_signed(), segment, from, page_size);
                let rows = self.cql.rows("read", &self.statements.batches, values).await?;
                Ok(rows.into_iter().map(Row::from_log_columns).collect())
            }
            Source::Stream(stream) => {
                let values = (self.store, stream, part(segment), from, page_size);
                let rows = self.cql.rows("read", &self.statements.entries, values).await?;
                Ok(rows.into_iter().map(Row::from_index_columns).collect())
            }
        }
    }

    /// Returns the batch that contains an event, or else the last batch before it.
    pub(super) async fn batch_before(&self, shard: u32, number: u64) -> Result<Option<Row>> {
        // A batch is stored in the segment of its first event, which may be an earlier one.
        for segment in (0..=segment(number)).rev() {
            let values = (self.store, shard.cast_signed(), segment, number.cast_signed());
            if let Some(row) = self
                .cql
                .row("read", &self.statements.batch_before, values)
                .await?
            {
                return Ok(Some(Row::from_log_columns(row)));
            }
        }

        Ok(None)
    }

    /// Returns the number of the last event of a log before any gap. The search starts after `end`, which
    /// must be 0 or the last event of a batch.
    pub(super) async fn find_log_end(&self, shard: u32, mut end: u64) -> Result<u64> {
        loop {
            let next = end + 1;
            let values = (self.store, shard.cast_signed(), segment(next), next.cast_signed());

            let batches: Vec<(i64, i64)> = self.cql.rows("read", &self.statements.counts, values).await?;
            // Each batch has the number of its first event, and its count of events. Stop at a gap.
            for (number, count) in batches {
                if number.cast_unsigned() != end + 1 {
                    return Ok(end);
                }
                end += count.cast_unsigned();
            }

            // The log can only continue in another segment if this one is full.
            if segment(end + 1) == segment(next) {
                return Ok(end);
            }
        }
    }
}

impl Row {
    /// Converts the columns of the log table: the number of the first event, the count of events, and the
    /// batch.
    fn from_log_columns((number, count, batch): (i64, i64, Vec<u8>)) -> Self {
        Self {
            number: number.cast_unsigned(),
            last: (number + count - 1).cast_unsigned(),
            batch,
        }
    }

    /// Converts the columns of the index table: the version and the number of the last event, and the batch.
    fn from_index_columns((version, number, batch): (i64, i64, Vec<u8>)) -> Self {
        Self {
            number: number.cast_unsigned(),
            last: version.cast_unsigned(),
            batch,
        }
    }

    /// Takes the batch out of this row. If the row only has a reference, reads and joins the pieces.
    pub(super) async fn take_full_batch(&mut self, tables: &Tables) -> Result<Vec<u8>> {
        large::get(tables, mem::take(&mut self.batch)).await
    }
}
