//! The database behind the cache for `--db scylla`: a table in ScyllaDB or Cassandra.

use std::sync::Arc;

use bytes::Bytes;
use cache::{
    Floor, Reads, Result, Row, Source, SourceError,
    scylla::{Consistency, CqlSource},
};
use cachekit::database::{CqlTable, IN_FLIGHT};
use tokio::task::JoinSet;

use crate::{Args, backend::Level, row::Value};

/// A table of rows.
#[derive(Debug)]
pub(crate) struct CqlRows {
    /// Reads and writes with the level of `--consistency`.
    source: Arc<CqlSource<u64, Bytes>>,
    /// Reads from all replicas: the reference for the check.
    all_replicas: Arc<CqlSource<u64, Bytes>>,
    pub(crate) table: CqlTable,
}

impl CqlRows {
    /// Connects to the server, creates the keyspace and the table if necessary, and writes missing rows.
    pub(crate) async fn open(args: &Args) -> anyhow::Result<Self> {
        let rows = args.workload.rows;
        let payload = args.workload.size.payload;
        let table = CqlTable::open(args.db, args.db_url.as_deref(), "cache_bench", rows, payload).await?;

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

        Ok(Self {
            source,
            all_replicas,
            table,
        })
    }

    pub(crate) fn reads(&self) -> Reads {
        Source::reads(&*self.source)
    }

    pub(crate) async fn load(&self, key: u64) -> Result<Row<Value>> {
        Ok(with_version(self.source.load(&key).await?))
    }

    /// Writes a row; also returns its new version.
    pub(crate) async fn store(
        &self,
        key: u64,
        value: Option<&Value>,
    ) -> std::result::Result<(u64, Floor), SourceError> {
        let bytes = value.map(|value| Bytes::from_owner(Arc::clone(&value.bytes)));
        let floor = self.source.store(&key, bytes.as_ref()).await?;
        // The version of a row is the timestamp of its write. The floor (the version up to which loads are
        // outdated) is just below it, since timestamps are unique.
        Ok((floor.version().get() + 1, floor))
    }

    /// The newest rows among all replicas.
    pub(crate) async fn latest_rows(&self, keys: &[u64]) -> Result<Vec<Row<Value>>> {
        let mut rows = vec![Row::ABSENT; keys.len()];
        let mut loads = JoinSet::new();

        let mut keys = keys.iter().copied().enumerate();
        // Keep up to `IN_FLIGHT` loads running: top them up, then wait for one.
        loop {
            for (index, key) in keys.by_ref().take(IN_FLIGHT - loads.len()) {
                let all_replicas = Arc::clone(&self.all_replicas);
                loads.spawn(async move { (index, all_replicas.load(&key).await) });
            }

            match loads.join_next().await {
                None => return Ok(rows),
                Some(Ok((index, row))) => rows[index] = with_version(row?),
                Some(Err(error)) => match error.try_into_panic() {
                    Ok(panic) => std::panic::resume_unwind(panic),
                    // Tasks are cancelled only when the runtime is shutting down.
                    Err(_) => return Ok(rows),
                },
            }
        }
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
