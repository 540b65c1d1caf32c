//! Scans and deletes rows, wherever they are stored.

use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use cache::{Result, Source};
use cachekit::database::IN_FLIGHT;
use filters::{Scan, backend::BoxFuture};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::{hasher::AnyHasher, table::Table};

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
