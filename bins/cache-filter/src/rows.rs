//! Scans and deletes rows, wherever they are stored.

use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use cache::{Result, Source};
use cachekit::database::IN_FLIGHT;
use filters::{Scan, backend::BoxFuture};
use futures_util::{StreamExt, TryStreamExt, stream};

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
        let Self::Server(rows) = self else { return Ok(()) };

        // Storing `None` deletes the row.
        let delete = |key| async move { Source::store(rows, &key, None).await.map(drop) };
        let deleted = stream::iter(keys)
            .map(Ok)
            .try_for_each_concurrent(IN_FLIGHT, delete);
        deleted.await.context("cannot delete the rows that were inserted")
    }
}
