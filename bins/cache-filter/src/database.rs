//! The rows behind the cache, in memory or in a database.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bytes::Bytes;
use cache::{Floor, Reads, Result, Row, Source, SourceError};
use cachekit::TimedSource;
use filters::Scan;

use crate::{hasher::AnyHasher, row::FIRST_ABSENT_KEY, table::Table};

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
    #[cfg(feature = "scylla")]
    Cql(Box<crate::scylla::CqlRows>),
}

impl Rows {
    /// Scans the keys of all rows.
    #[cfg_attr(
        not(feature = "scylla"),
        expect(clippy::unused_async, reason = "only a server needs an async call")
    )]
    pub(crate) async fn scan(&self, hasher: AnyHasher) -> Result<Box<dyn Scan>> {
        match self {
            Self::Memory(table) => Ok(Box::new(table.scan(hasher))),
            #[cfg(feature = "scylla")]
            Self::Cql(cql) => Ok(Box::new(cql.rows.scan(hasher).await?)),
        }
    }

    /// Deletes the rows that the run inserted, if the database is persistent.
    #[cfg_attr(
        not(feature = "scylla"),
        expect(
            clippy::unused_async,
            unused_variables,
            reason = "only a server needs an async call"
        )
    )]
    pub(crate) async fn delete_inserted(
        &self,
        keys: impl Iterator<Item = u64> + Send + 'static,
    ) -> anyhow::Result<()> {
        match self {
            Self::Memory(_) => Ok(()),
            #[cfg(feature = "scylla")]
            Self::Cql(rows) => rows.delete(keys).await,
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

// The futures of the driver have several kilobytes. Unless they are boxed, each call in memory copies them.
impl Source<u64, Bytes> for CountedRows {
    /// Tells the cache how up to date the results of `load` are.
    fn reads(&self) -> Reads {
        match &self.rows {
            Rows::Memory(_) => Reads::Latest,
            #[cfg(feature = "scylla")]
            Rows::Cql(cql) => cql.rows.reads(),
        }
    }

    async fn load(&self, key: &u64) -> Result<Row<Bytes>> {
        // Keys from this one on never have a row.
        if *key >= FIRST_ABSENT_KEY {
            self.absent_loads.fetch_add(1, Ordering::Relaxed);
        }

        match &self.rows {
            Rows::Memory(table) => Ok(table.load(*key).await),
            #[cfg(feature = "scylla")]
            Rows::Cql(cql) => Box::pin(cql.rows.load(key)).await,
        }
    }

    #[cfg_attr(
        not(feature = "scylla"),
        expect(unused_variables, reason = "the table computes values from their keys")
    )]
    async fn store(&self, key: &u64, value: Option<&Bytes>) -> Result<Floor, SourceError> {
        match &self.rows {
            Rows::Memory(table) => table.store(*key).await.map_err(SourceError::from),
            #[cfg(feature = "scylla")]
            Rows::Cql(cql) => Box::pin(cql.rows.store(key, value)).await,
        }
    }
}
