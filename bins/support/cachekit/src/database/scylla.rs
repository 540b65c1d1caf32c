//! A table of numbered rows in ScyllaDB or Cassandra, which later runs reuse.
//!
//! Filling it takes minutes, so an extra row under `PROGRESS_KEY` records how many rows have been written,
//! as a big-endian `u64`.

use std::sync::Arc;

use anyhow::Context;
use backends::Cql;
use bench::__private::format::grouped;
use bytes::Bytes;
use cache::{
    Source,
    scylla::{Consistency, CqlSource},
};

use super::IN_FLIGHT;

/// The number of rows between two records of its progress.
const ROWS_PER_STEP: u64 = 20_000;
/// The key of the row that records the number of loaded rows.
const PROGRESS_KEY: u64 = u64::MAX;

/// A table in ScyllaDB or Cassandra whose keys are numbers.
#[derive(Debug)]
pub struct CqlTable {
    cql: Cql,
    name: String,
    rows: u64,
}

impl CqlTable {
    /// Chooses the table for this many rows of `payload` bytes.
    ///
    /// `cache` and `cache-filter` cannot read each other's rows. So if the table has a row that `is_own` does not
    /// accept, given its key and its value, a second one is chosen, whose name ends in `command`.
    ///
    /// # Errors
    ///
    /// The errors of the server.
    pub async fn open(
        cql: &Cql,
        command: &str,
        rows: u64,
        payload: usize,
        is_own: fn(u64, &[u8]) -> bool,
    ) -> anyhow::Result<Self> {
        let mut table = Self {
            cql: cql.clone(),
            name: format!("rows_{rows}_{payload}"),
            rows,
        };

        // Row 0 begins with the same value in both commands, so it is read only if there is no other.
        let key = u64::from(rows > 1);
        let source = table.source(Consistency::Quorum, Consistency::Quorum).await?;
        let row = source.load(&key).await?;
        if row.value.is_some_and(|value| !is_own(key, &value)) {
            table.name = format!("{}_{command}", table.name);
        }
        Ok(table)
    }

    /// The source for the rows, with these consistency levels for reads and writes.
    ///
    /// # Errors
    ///
    /// The errors of the server.
    pub async fn source(
        &self,
        reads: Consistency,
        writes: Consistency,
    ) -> anyhow::Result<Arc<CqlSource<u64, Bytes>>> {
        let builder = CqlSource::builder(self.cql.clone()).consistency(reads, writes);
        // No other process writes these rows during the run.
        Ok(Arc::new(builder.unique_timestamps().create(&self.name).await?))
    }

    /// Writes the missing rows, continuing where an earlier run stopped. `value` gives the content of the row
    /// with a key. Each progress message begins with `progress_prefix`; with `None`, there are no messages.
    ///
    /// # Errors
    ///
    /// The errors of the server.
    pub async fn fill(
        &self,
        source: &Arc<CqlSource<u64, Bytes>>,
        value: impl Fn(u64) -> Bytes + Copy + Send + 'static,
        progress_prefix: Option<&str>,
    ) -> anyhow::Result<()> {
        let progress = source.load(&PROGRESS_KEY).await?.value;
        let mut rows_written = progress
            .and_then(|bytes| Some(u64::from_be_bytes(*bytes.first_chunk()?)))
            .unwrap_or(0);

        while rows_written < self.rows {
            let end = (rows_written + ROWS_PER_STEP).min(self.rows);
            let values = (rows_written..end).map(move |key| (key, value(key)));
            source
                .store_many(values, IN_FLIGHT)
                .await
                .context("cannot write the rows")?;

            let bytes = Bytes::copy_from_slice(&end.to_be_bytes());
            source
                .store(&PROGRESS_KEY, Some(&bytes))
                .await
                .context("cannot write the rows")?;
            rows_written = end;

            if let Some(progress_prefix) = progress_prefix {
                let rows_written = grouped(rows_written);
                let rows = grouped(self.rows);
                bench::print_error(&format!(
                    "{progress_prefix}: {rows_written} of {rows} rows written"
                ));
            }
        }

        Ok(())
    }
}
