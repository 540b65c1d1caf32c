//! The database of the load test on ScyllaDB or Cassandra.

use backends::Cql;
use bytes::Bytes;
use cache::scylla::{Consistency, CqlSource};
use cachekit::database::scylla::CqlTable;
use filters::{Scan, backend::BoxFuture};

use crate::{
    Args, NAME,
    hasher::AnyHasher,
    row::{is_value_of, value},
    rows::{Rows, ServerRows},
};

/// Creates the table if necessary, and writes missing rows.
pub(crate) async fn open(args: &Args, cql: &Cql) -> anyhow::Result<Rows> {
    let payload = args.rows.size.payload;
    let is_own = |key, row: &[u8]| is_value_of(row, key);
    let table = CqlTable::open(cql, "cache_filter", args.rows.items, payload, is_own).await?;

    let rows = table.source(Consistency::Quorum, Consistency::Quorum).await?;
    let progress_prefix = (!args.run.quiet).then_some(NAME);
    table
        .fill(&rows, move |key| value(key, payload), progress_prefix)
        .await?;

    Ok(Rows::Server(rows))
}

impl ServerRows for CqlSource<u64, Bytes> {
    fn scan_keys(&self, hasher: AnyHasher) -> BoxFuture<'_, cache::Result<Box<dyn Scan>>> {
        Box::pin(async move { Ok(Box::new(self.scan(hasher).await?) as Box<dyn Scan>) })
    }
}
