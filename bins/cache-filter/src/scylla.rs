//! The database of the load test on ScyllaDB or Cassandra: fills its table before a run, and deletes the
//! inserted rows afterwards.

use std::sync::Arc;

use anyhow::Context;
use bytes::Bytes;
use cache::{
    Source,
    scylla::{Consistency, CqlSource},
};
use cachekit::database::{CqlTable, IN_FLIGHT};
use parking_lot::Mutex;
use tokio::task::JoinSet;

use crate::{Args, row::value};

/// A table of rows.
#[derive(Debug)]
pub(crate) struct CqlRows {
    pub(crate) rows: Arc<CqlSource<u64, Bytes>>,
    pub(crate) table: CqlTable,
}

impl CqlRows {
    /// Connects to the server, creates the keyspace and the table if necessary, and writes missing rows.
    pub(crate) async fn open(args: &Args) -> anyhow::Result<Self> {
        let items = args.rows.items;
        let payload = args.rows.size.payload;
        let url = args.db_url.as_deref();
        let table = CqlTable::open(args.db, url, "cache_filter_bench", items, payload).await?;
        // Reads and writes both use quorums.
        let rows = table.source(Consistency::Quorum, Consistency::Quorum).await?;
        let value = move |key| value(key, payload);

        table
            .fill(&rows, value, (!args.run.quiet).then_some(crate::NAME))
            .await?;
        Ok(Self { rows, table })
    }

    /// Deletes the rows that the run inserted.
    pub(crate) async fn delete(
        &self,
        keys: impl Iterator<Item = u64> + Send + 'static,
    ) -> anyhow::Result<()> {
        // `IN_FLIGHT` tasks take keys from one iterator. It is fused, because each of them reads past its
        // end.
        let keys = Arc::new(Mutex::new(keys.fuse()));
        let mut writers = JoinSet::new();
        for _ in 0..IN_FLIGHT {
            let rows = Arc::clone(&self.rows);
            let keys = Arc::clone(&keys);

            writers.spawn(async move {
                loop {
                    let Some(key) = keys.lock().next() else {
                        return anyhow::Ok(());
                    };
                    // Storing `None` deletes the row.
                    Source::store(&*rows, &key, None).await?;
                }
            });
        }

        while let Some(writer) = writers.join_next().await {
            writer?.context("cannot delete the rows that were inserted")?;
        }
        Ok(())
    }
}
