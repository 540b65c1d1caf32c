//! The rows behind the cache, in memory or in a database.

use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::bail;
use backends::Storage;
use binkit::Target;
use bytes::Bytes;
use cache::{Floor, Reads, Result, Row, Source, SourceError};
use cachekit::{TimedSource, timed_every};

use crate::{Args, NAME, row::FIRST_ABSENT_KEY, rows::Rows, table::Table};

/// The source from which the cache loads rows, with its calls timed.
pub(crate) type Database = TimedSource<CountedRows>;

/// Rows that count the loads of absent keys.
#[derive(Debug)]
pub(crate) struct CountedRows {
    pub(crate) rows: Rows,
    absent_loads: AtomicU64,
}

/// Opens the database with room for this many `inserts`.
pub(crate) fn open(args: &Args, db: &Target, inserts: u64) -> anyhow::Result<Database> {
    let latency = args.faults.db_latency.unwrap_or_default();

    let rows = match db.storage() {
        Storage::Memory => {
            let table = Table::new(args.rows.items, inserts, args.rows.size.payload, latency);
            Rows::Memory(table.into())
        }
        #[cfg(feature = "scylla")]
        Storage::Cql(cql) => db.block_on(crate::scylla::open(args, cql))?,
        _ => bail!(args.db.not_built_in(NAME)),
    };

    let responds_at_once = args.db.kind.is_memory() && latency.is_zero();
    Ok(Database::new(
        CountedRows::new(rows),
        timed_every(responds_at_once),
    ))
}

impl CountedRows {
    pub(crate) const fn new(rows: Rows) -> Self {
        Self {
            rows,
            absent_loads: AtomicU64::new(0),
        }
    }

    pub(crate) fn reset_absent_loads(&self) {
        self.absent_loads.store(0, Ordering::Relaxed);
    }

    pub(crate) fn absent_loads(&self) -> u64 {
        self.absent_loads.load(Ordering::Relaxed)
    }
}

impl Source<u64, Bytes> for CountedRows {
    /// Tells the cache how up to date the results of `load` are.
    fn reads(&self) -> Reads {
        match &self.rows {
            Rows::Memory(_) => Reads::Latest,
            Rows::Server(rows) => rows.reads(),
        }
    }

    async fn load(&self, key: &u64) -> Result<Row<Bytes>> {
        // Keys from this one on never have a row.
        if *key >= FIRST_ABSENT_KEY {
            self.absent_loads.fetch_add(1, Ordering::Relaxed);
        }

        match &self.rows {
            Rows::Memory(table) => Ok(table.load(*key).await),
            Rows::Server(rows) => rows.load(key).await,
        }
    }

    async fn store(&self, key: &u64, value: Option<&Bytes>) -> Result<Floor, SourceError> {
        match &self.rows {
            Rows::Memory(table) => table.store(*key).await.map_err(SourceError::from),
            Rows::Server(rows) => rows.store(key, value).await,
        }
    }
}
