//! The database behind the cache for `--db scylla`: a table in ScyllaDB or Cassandra.

use std::sync::Arc;

use backends::{BoxFuture, Cql};
use bytes::Bytes;
use cache::{
    Floor, Reads, Result, Row, Source, SourceError,
    scylla::{Consistency, CqlSource},
};
use cachekit::database::{IN_FLIGHT, scylla::CqlTable};
use futures_util::{StreamExt, TryStreamExt, stream};

use crate::{Args, args::Level, row::Value, server_rows::ServerRows};

/// A table of rows.
#[derive(Debug)]
struct CqlRows {
    /// Reads and writes with the level of `--consistency`.
    source: Arc<CqlSource<u64, Bytes>>,
    /// Reads from all replicas: the reference for the check.
    all_replicas: Arc<CqlSource<u64, Bytes>>,
}

/// Creates the table if necessary, and writes missing rows.
pub(crate) async fn open(args: &Args, cql: &Cql) -> anyhow::Result<Arc<dyn ServerRows>> {
    let rows = args.workload.rows;
    let payload = args.workload.size.payload;
    let table = CqlTable::open(cql, "cache", rows, payload, is_own_row).await?;

    let level = match args.consistency {
        Some(Level::One) => Consistency::One,
        _ => Consistency::Quorum,
    };

    let all_replicas = table.source(Consistency::All, Consistency::Quorum).await?;
    let source = table.source(level, level).await?;

    // An initial value has the sequence number 0, and no version yet.
    let initial_value = move |key| Bytes::from_owner(Value::new(key, 0, payload, 0).bytes);
    let progress_prefix = if args.run.quiet { None } else { Some("cache") };
    table.fill(&all_replicas, initial_value, progress_prefix).await?;

    Ok(Arc::new(CqlRows { source, all_replicas }))
}

impl Source<u64, Value> for CqlRows {
    fn reads(&self) -> Reads {
        Source::reads(&*self.source)
    }

    async fn load(&self, key: &u64) -> Result<Row<Value>> {
        Ok(with_version(self.source.load(key).await?))
    }

    async fn store(&self, key: &u64, value: Option<&Value>) -> Result<Floor, SourceError> {
        let bytes = value.map(|value| Bytes::from_owner(Arc::clone(&value.bytes)));
        self.source.store(key, bytes.as_ref()).await
    }
}

impl ServerRows for CqlRows {
    fn serves_other_runs(&self) -> bool {
        true
    }

    fn latest_rows<'a>(&'a self, keys: &'a [u64]) -> BoxFuture<'a, Result<Vec<Row<Value>>>> {
        let load = move |key| async move { self.all_replicas.load(&key).await.map(with_version) };
        Box::pin(
            stream::iter(keys.to_vec())
                .map(load)
                .buffered(IN_FLIGHT)
                .try_collect(),
        )
    }
}

/// Adds the version to the value.
fn with_version(row: Row<Bytes>) -> Row<Value> {
    let version = row.version;
    Row {
        value: row.value.map(|bytes| Value::from_bytes(&bytes, version.get())),
        version,
    }
}

/// Whether this command wrote the row. After the key comes the highest byte of a sequence number, where
/// `cache-filter` has a filler.
fn is_own_row(_key: u64, value: &[u8]) -> bool {
    value.get(size_of::<u64>()) == Some(&0)
}
