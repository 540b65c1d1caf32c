//! The rows behind the cache, in memory or in a database.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use anyhow::{Context, bail};
use backends::Storage;
use bench::{Config, Keys, Label};
use binkit::{Ceiling, Target, alone};
use bytes::Bytes;
use cache::{Floor, Reads, Result, Row, Source, SourceError};
use cachekit::{TimedSource, database::IN_FLIGHT, timed_every};
use filters::{BoxFuture, Scan};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::{Args, NAME, ceilings, hasher::AnyHasher, row::FIRST_ABSENT_KEY, table::Table};

/// The source from which the cache loads rows, with its calls timed.
pub(crate) type Database = TimedSource<CountedRows>;

/// Rows that count the loads of absent keys.
#[derive(Debug)]
pub(crate) struct CountedRows {
    pub(crate) rows: Rows,
    absent_loads: AtomicU64,
}

/// Where the rows are stored.
#[derive(Debug)]
pub(crate) enum Rows {
    Memory(Arc<Table>),
    #[allow(dead_code, reason = "without features, there is no database server")]
    Server(Arc<dyn ServerRows>),
}

/// A table on a server.
pub(crate) trait ServerRows: cache::DynSource<u64, Bytes> {
    fn scan_keys(&self, hasher: AnyHasher) -> BoxFuture<'_, Result<Box<dyn Scan>>>;
}

/// Opens the database with room for this many `inserts`, and measures it alone.
pub(crate) fn open(
    args: &Args,
    db: &Target,
    config: &Config,
    keys: &Keys,
    inserts: u64,
) -> anyhow::Result<(Database, Ceiling)> {
    let latency = args.faults.db_latency.unwrap_or_default();

    let (rows, ceiling) = match db.storage() {
        Storage::Memory => {
            let table = Arc::new(Table::new(
                args.rows.items,
                inserts,
                args.rows.size.payload,
                latency,
            ));
            let loads = ceilings::Loads {
                table: Arc::clone(&table),
                keys: keys.clone(),
                batch: args.rows.size.batch,
            };
            let label = Label::new("database", "database alone: loads");
            (Rows::Memory(table), alone(config, label, loads)?)
        }
        #[cfg(feature = "scylla")]
        Storage::Cql(cql) => db.block_on(crate::scylla::open(args, cql, config))?,
        _ => bail!(args.db.not_built_in(NAME, &format!("--db {}", args.db))),
    };

    let responds_at_once = args.db.is_memory() && latency.is_zero();
    let database = Database::new(CountedRows::new(rows), timed_every(responds_at_once));
    Ok((database.map_err(anyhow::Error::from_boxed)?, ceiling))
}

impl Rows {
    /// Scans the keys of all rows.
    pub(crate) async fn scan(&self, hasher: AnyHasher) -> Result<Box<dyn Scan>> {
        match self {
            Self::Memory(table) => Ok(Box::new(table.scan(hasher))),
            Self::Server(rows) => rows.scan_keys(hasher).await,
        }
    }

    /// Deletes the rows that the run inserted, if the database is persistent.
    pub(crate) async fn delete_inserted(
        &self,
        keys: impl Iterator<Item = u64> + Send + 'static,
    ) -> anyhow::Result<()> {
        match self {
            Self::Memory(_) => Ok(()),
            Self::Server(rows) => delete(rows, keys).await,
        }
    }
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

/// Deletes the rows that the run inserted.
async fn delete(
    rows: &Arc<dyn ServerRows>,
    keys: impl Iterator<Item = u64> + Send + 'static,
) -> anyhow::Result<()> {
    // `IN_FLIGHT` tasks take keys from one iterator. It is fused, because each of them reads past its
    // end.
    let keys = Arc::new(Mutex::new(keys.fuse()));
    let mut writers = JoinSet::new();
    for _ in 0..IN_FLIGHT {
        let rows = Arc::clone(rows);
        let keys = Arc::clone(&keys);

        writers.spawn(async move {
            loop {
                let Some(key) = keys.lock().next() else {
                    return anyhow::Ok(());
                };
                // Storing `None` deletes the row.
                Source::store(&rows, &key, None).await?;
            }
        });
    }

    while let Some(writer) = writers.join_next().await {
        writer?.context("cannot delete the rows that were inserted")?;
    }
    Ok(())
}
