//! The totals of clicks on ScyllaDB or Cassandra.
//!
//! Each process is a *writer* that sends numbered batches. It has a row in `short1_writers` with its totals
//! and the number of its last batch. Once a writer has ended, a transaction *folds* its row into static
//! columns, so that rows do not accumulate with each start. A batch that is repeated more than a month later
//! would count again.

use std::ops::Add;

use backends::{
    __private::{cql, cql::was_applied},
    Result,
};

use super::client::Client;
use crate::{ClickTotals, backend::Batch};

/// Numbers of clicks, as the database stores them. Each click that was offered was either counted or dropped.
#[derive(Clone, Copy, Default)]
struct Sums {
    offered: i64,
    counted: i64,
    dropped: i64,
}

/// What one writer has stored so far.
#[derive(Default)]
pub(super) struct StoredWriter {
    /// `None` before its first batch.
    last_batch: Option<i64>,
    sums: Sums,
}

/// The whole partition of a store in `short1_writers`.
#[derive(Default)]
struct AllWriters {
    /// The number of writers that were folded. A transaction succeeds only if it has not changed since it was
    /// read.
    fold_count: Option<i64>,
    /// The sums over the writers that were folded.
    folded: Sums,
    rows: Vec<WriterRow>,
}

struct WriterRow {
    writer: i64,
    has_ended: bool,
    sums: Sums,
}

impl Sums {
    fn from_cells(offered: Option<i64>, counted: Option<i64>, dropped: Option<i64>) -> Self {
        Self {
            offered: offered.unwrap_or(0),
            counted: counted.unwrap_or(0),
            dropped: dropped.unwrap_or(0),
        }
    }
}

impl Add for Sums {
    type Output = Self;

    fn add(self, other: Self) -> Self {
        Self {
            offered: self.offered + other.offered,
            counted: self.counted + other.counted,
            dropped: self.dropped + other.dropped,
        }
    }
}

impl StoredWriter {
    /// Whether `batch` was stored before. A writer sends its batches in order.
    pub(super) fn includes(&self, batch: &Batch) -> bool {
        self.last_batch
            .is_some_and(|last| last >= batch.number.cast_signed())
    }
}

impl Client {
    pub(super) async fn read_writer(&self, writer: u64) -> Result<StoredWriter> {
        let key = (&*self.name, writer.cast_signed());
        let row = self
            .cql
            .row::<(i64, i64, i64, i64)>("add clicks", &self.statements.select_writer, key)
            .await?;

        let stored = row.map(|(last_batch, offered, counted, dropped)| StoredWriter {
            last_batch: Some(last_batch),
            sums: Sums {
                offered,
                counted,
                dropped,
            },
        });
        Ok(stored.unwrap_or_default())
    }

    /// Stores the totals of a writer after its next batch.
    pub(super) async fn add_to_writer(&self, stored: &StoredWriter, batch: &Batch) -> Result<()> {
        let added = Sums {
            offered: batch.offered.cast_signed(),
            counted: batch.counted().cast_signed(),
            dropped: batch.dropped.cast_signed(),
        };
        let Sums {
            offered,
            counted,
            dropped,
        } = stored.sums + added;

        let writer = batch.writer.cast_signed();
        let number = batch.number.cast_signed();
        // A later batch has a higher timestamp, so an earlier state never replaces it.
        let timestamp = number + 1;

        // The values in the order of the statement. `is_last` marks the writer as ended.
        let row = (
            &*self.name,
            writer,
            number,
            batch.is_last,
            offered,
            counted,
            dropped,
            timestamp,
        );
        self.cql
            .write("add clicks", &self.statements.insert_writer, row)
            .await
    }

    /// Moves the totals of each ended writer into the static columns, and deletes its row in the same
    /// transaction.
    pub(super) async fn fold_ended_writers(&self) -> Result<()> {
        loop {
            let AllWriters {
                fold_count,
                folded,
                rows,
            } = self.read_all_writers().await?;
            let Some(ended) = rows.into_iter().find(|row| row.has_ended) else {
                return Ok(());
            };

            let Sums {
                offered,
                counted,
                dropped,
            } = folded + ended.sums;
            // Sets the new count and sums, if `fold_count` is still the one that was read.
            let update = (
                fold_count.unwrap_or(0) + 1,
                offered,
                counted,
                dropped,
                &*self.name,
                fold_count,
            );
            let delete = (&*self.name, ended.writer);

            // If another process was faster, this changes nothing, and the loop reads the totals again.
            let reply = cql::batch(
                &*self.cql.session()?,
                &self.statements.fold_writer,
                &[&update, &delete],
            )
            .await;
            was_applied("add clicks", reply)?;
        }
    }

    pub(super) async fn click_totals(&self) -> Result<ClickTotals> {
        let AllWriters { folded, rows, .. } = self.read_all_writers().await?;
        let sums = rows.iter().fold(folded, |sums, row| sums + row.sums);

        Ok(ClickTotals {
            offered: sums.offered.cast_unsigned(),
            counted: sums.counted.cast_unsigned(),
            dropped: sums.dropped.cast_unsigned(),
            // Clicks wait in the queue of the `Shortener`, which adds their number.
            waiting: 0,
            open_writers: rows.iter().filter(|row| !row.has_ended).count() as u64,
        })
    }

    async fn read_all_writers(&self) -> Result<AllWriters> {
        // A row has the five columns of a writer, and then the four static ones. The loop below names them.
        type Cell = Option<i64>;
        type Row = (Cell, Option<bool>, Cell, Cell, Cell, Cell, Cell, Cell, Cell);

        let rows = self
            .cql
            .rows::<Row>("totals", &self.statements.select_writers, (&*self.name,))
            .await?;

        let mut all = AllWriters::default();
        for (writer, is_last, offered, counted, dropped, fold_count, old_offered, old_counted, old_dropped) in
            rows
        {
            // Every row repeats the static columns. Without writers, there is one row with only these.
            all.fold_count = fold_count;
            all.folded = Sums::from_cells(old_offered, old_counted, old_dropped);

            if let Some(writer) = writer {
                let sums = Sums::from_cells(offered, counted, dropped);
                all.rows.push(WriterRow {
                    writer,
                    has_ended: is_last == Some(true),
                    sums,
                });
            }
        }

        Ok(all)
    }
}
