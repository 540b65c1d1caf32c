//! A table of numbered rows in ScyllaDB or Cassandra, which later runs reuse.
//!
//! Filling it takes minutes, so an extra row under `PROGRESS_KEY` records how many rows have been written,
//! as a big-endian `u64`.

use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use anyhow::Context;
use backends::{__private::cql, Cql};
use bench::{Label, format::grouped};
use binkit::{Ceiling, measuring_time};
use bytes::Bytes;
use cache::{
    Source,
    scylla::{Consistency, CqlSource},
};
use clock::{Clock, PreciseClock};
use tokio::task::JoinSet;

use super::IN_FLIGHT;

/// The number of rows between two records of its progress.
const ROWS_PER_STEP: u64 = 20_000;
/// The key of the row that records the number of loaded rows.
const PROGRESS_KEY: u64 = u64::MAX;
/// How long to warm up a server, whose selects are slow after a start and after the initial load.
const WARMUP: Duration = measuring_time(Duration::from_secs(1));
/// The length of the measurement.
const MEASURING_TIME: Duration = measuring_time(Duration::from_millis(500));
/// The maximum number of selects in flight during the measurement.
const MAX_READERS: usize = 10_000;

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

    /// Measures prepared selects without the cache, with as many in flight as `concurrency` workers with
    /// `batch` keys each.
    ///
    /// # Errors
    ///
    /// The errors of the server.
    pub async fn ceiling(&self, concurrency: usize, batch: usize) -> anyhow::Result<Ceiling> {
        let in_flight = concurrency * batch;
        // The first round only warms up the server, so its rate is not used.
        self.measure_selects(in_flight, WARMUP).await?;

        let rate = self.measure_selects(in_flight, MEASURING_TIME).await?;
        let label = Label::new("database", "bare selects, * in flight");
        // One operation of the benchmark reads `batch` keys.
        Ok(Ceiling::new(label, rate / batch as f64).filled_with(in_flight))
    }

    /// Runs selects for `duration`, with `in_flight` at once; returns the selects per second.
    async fn measure_selects(&self, in_flight: usize, duration: Duration) -> anyhow::Result<f64> {
        let session = self.cql.session()?;
        let select = format!("SELECT value FROM {} WHERE key = ?", self.name);
        let select = cql::prepare(&session, select.into()).await?;
        let select_count = Arc::new(AtomicU64::new(0));
        let clock = PreciseClock::new();
        let began = clock.now();

        let mut readers = JoinSet::new();
        for _ in 0..in_flight.min(MAX_READERS) {
            let session = Arc::clone(&session);
            let select = select.clone();
            let select_count = Arc::clone(&select_count);
            let clock = clock.clone();
            let rows = self.rows;

            readers.spawn(async move {
                while clock.now().since(began) < duration {
                    let key = select_count.fetch_add(1, Ordering::Relaxed) % rows;
                    // The table stores a key as its decimal digits.
                    cql::execute_unpaged(&session, &select, (key.to_string().into_bytes(),)).await?;
                }

                anyhow::Ok(())
            });
        }

        while let Some(reader) = readers.join_next().await {
            reader??;
        }
        Ok(select_count.load(Ordering::Relaxed) as f64 / clock.now().since(began).as_secs_f64())
    }
}
