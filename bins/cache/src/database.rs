//! The rows behind the cache, in memory or in a database.

use std::sync::Arc;

use backends::Storage;
use binkit::Target;
use cache::{Floor, Reads, Result, Row, Source, SourceError};
use cachekit::{TimedSource, timed_every};

use crate::{Args, row::Value, server_rows::ServerRows, table::Table};

/// The rows, with a measurement of the time of each call.
pub(crate) type Database = TimedSource<Rows>;

#[derive(Debug)]
pub(crate) enum Rows {
    Memory(Table),
    Server(Arc<dyn ServerRows>),
}

/// Opens the database.
pub(crate) fn open(args: &Args, db: &Target) -> anyhow::Result<Database> {
    const TIME_EVERY_CALL: u64 = 1;

    let rows: anyhow::Result<Arc<dyn ServerRows>> = match db.storage() {
        Storage::Memory => return Ok(in_memory(args)),
        #[cfg(feature = "scylla")]
        Storage::Cql(cql) => db.block_on(crate::scylla::open(args, cql)),
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => crate::postgres::open(args, db, postgres),
        _ => Err(args.db.not_built_in("cache").into()),
    };

    Ok(Database::new(Rows::Server(rows?), TIME_EVERY_CALL))
}

fn in_memory(args: &Args) -> Database {
    let latency = args.faults.db_latency.unwrap_or_default();
    let mut table = Table::new(
        args.workload.rows,
        args.workload.size.payload,
        latency,
        args.run.seed,
    );
    if let Some(lag) = args.faults.replica_lag {
        table = table.with_lag(lag.share, lag.delay);
    }

    // Without a latency, reading the clock costs as much as a call, so only some calls are timed.
    let timing_interval = timed_every(latency.is_zero());
    Database::new(Rows::Memory(table), timing_interval)
}

impl Rows {
    /// How many loads the simulated replica has served. Servers have no such replica.
    pub(crate) fn replica_loads(&self) -> u64 {
        match self {
            Self::Memory(table) => table.replica_loads(),
            Self::Server(_) => 0,
        }
    }

    /// The current rows, never from a lagging replica.
    pub(crate) async fn latest_rows(&self, keys: &[u64]) -> Result<Vec<Row<Value>>> {
        match self {
            Self::Memory(table) => Ok(keys.iter().map(|key| table.latest(*key)).collect()),
            Self::Server(rows) => rows.latest_rows(keys).await,
        }
    }
}

impl Source<u64, Value> for Rows {
    fn reads(&self) -> Reads {
        match self {
            Self::Memory(table) => table.reads(),
            Self::Server(rows) => rows.reads(),
        }
    }

    async fn load(&self, key: &u64) -> Result<Row<Value>> {
        match self {
            Self::Memory(table) => Ok(table.load(*key).await),
            Self::Server(rows) => rows.load(key).await,
        }
    }

    /// Writes the row, and returns the floor: the highest version that is now stale. The writer learns the
    /// new version through `value`.
    async fn store(&self, key: &u64, value: Option<&Value>) -> Result<Floor, SourceError> {
        let (version, floor) = match self {
            Self::Memory(table) => table.store(*key).await?,
            Self::Server(rows) => {
                let floor = rows.store(key, value).await?;
                // Versions are unique, so that of the write is the one above the floor.
                (floor.version().get() + 1, floor)
            }
        };

        if let Some(value) = value {
            value.set_version(version);
        }
        Ok(floor)
    }
}
