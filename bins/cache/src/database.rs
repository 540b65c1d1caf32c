//! The rows behind the cache, in memory or in a database.

#[cfg(feature = "postgres")]
use std::sync::Arc;

use cache::{Floor, Reads, Result, Row, Source, SourceError};
use cachekit::TimedSource;

use crate::{row::Value, table::Table};

/// The rows, with a measurement of the time of each call.
pub(crate) type Database = TimedSource<Rows>;

#[derive(Debug)]
pub(crate) enum Rows {
    Memory(Table),
    #[cfg(feature = "scylla")]
    Cql(Box<crate::scylla::CqlRows>),
    #[cfg(feature = "postgres")]
    Postgres(Arc<crate::postgres::PostgresRows>),
}

impl Rows {
    /// How many loads the simulated replica has served. Servers have no such replica.
    pub(crate) fn replica_loads(&self) -> u64 {
        match self {
            Self::Memory(table) => table.replica_loads(),
            #[cfg(feature = "scylla")]
            Self::Cql(_) => 0,
            #[cfg(feature = "postgres")]
            Self::Postgres(_) => 0,
        }
    }

    /// The current rows, never from a lagging replica.
    pub(crate) async fn latest_rows(&self, keys: &[u64]) -> Result<Vec<Row<Value>>> {
        match self {
            Self::Memory(table) => {
                std::future::ready(Ok(keys.iter().map(|key| table.latest(*key)).collect())).await
            }
            #[cfg(feature = "scylla")]
            Self::Cql(rows) => rows.latest_rows(keys).await,
            #[cfg(feature = "postgres")]
            Self::Postgres(rows) => rows.latest_rows(keys).await,
        }
    }
}

// The futures of the drivers have several kilobytes. Unless they are boxed, each call in memory copies them.
impl Source<u64, Value> for Rows {
    fn reads(&self) -> Reads {
        match self {
            Self::Memory(table) => table.reads(),
            #[cfg(feature = "scylla")]
            Self::Cql(rows) => rows.reads(),
            #[cfg(feature = "postgres")]
            Self::Postgres(rows) => rows.reads(),
        }
    }

    async fn load(&self, key: &u64) -> Result<Row<Value>> {
        match self {
            Self::Memory(table) => Ok(table.load(*key).await),
            #[cfg(feature = "scylla")]
            Self::Cql(rows) => Box::pin(rows.load(*key)).await,
            #[cfg(feature = "postgres")]
            Self::Postgres(rows) => Box::pin(rows.load(*key)).await,
        }
    }

    /// Writes the row, and returns the floor: the highest version that is now stale. The writer learns the
    /// new version through `value`.
    async fn store(&self, key: &u64, value: Option<&Value>) -> Result<Floor, SourceError> {
        let (version, floor) = match self {
            Self::Memory(table) => table.store(*key).await?,
            #[cfg(feature = "scylla")]
            Self::Cql(rows) => Box::pin(rows.store(*key, value)).await?,
            #[cfg(feature = "postgres")]
            Self::Postgres(rows) => Box::pin(rows.store(*key, value)).await?,
        };

        if let Some(value) = value {
            value.set_version(version);
        }
        Ok(floor)
    }
}
