//! A source of rows in ScyllaDB or Cassandra. Requires the `scylla` feature.
//!
//! The version of a row is its `WRITETIME` in microseconds, as read from the database. The client chooses the
//! timestamp of each write, so the cache can tell which versions are now stale even if the response is lost. A
//! duplicate or delayed statement cannot overwrite a newer write.
//!
//! # Last write wins
//!
//! The timestamp comes from the writer's clock. The timestamps of one source always increase, even if its clock is
//! set back. Between writers, the higher timestamp wins, regardless of the order of the writes:
//!
//! - A successful write can be lost if its writer's clock is behind, and a writer with a later clock has already
//!   written or deleted the row. The cache contains whatever the database kept. To avoid this, synchronize the
//!   clocks, or let a single process write each row.
//! - A delete by a writer whose clock is ahead hides all writes until the other clocks have caught up.
//! - If two writes have the same timestamp, a delete wins, and otherwise the greater value does. The cache cannot
//!   tell such writes apart, so it treats the write's own timestamp as possibly stale
//!   ([`Floor::at`](crate::Floor::at)), and does not cache the row until that floor expires. To avoid this, see
//!   [`unique_timestamps`](CqlSourceBuilder::unique_timestamps).
//!
//! # Consistency of loads
//!
//! With quorum reads and writes (R + W > RF), a load sees every write that returned before the load started.
//! `LOCAL_QUORUM` is a quorum in the datacentre of the coordinating node, and the driver may choose any node. With
//! several datacentres, two such quorums need not overlap, and [`Source::reads`] returns [`Reads::MayLag`]. This is
//! determined when the source is created. If you add a datacentre to the keyspace, create a new source. If you add
//! replicas, run a repair first, as you would for any quorum read.
//!
//! A failed write may have reached some of the replicas. Until the row is repaired or written again, some loads may
//! see that write while others do not.
//!
//! # Custom tables
//!
//! To cache a table with other columns, implement [`Source`] with two statements. This is a complete example:
//!
//! ```no_run
#![doc = include_str!("scylla/own_table.rs")]
//! ```

use std::{fmt, marker::PhantomData, sync::Arc};

use ::scylla::{errors::ExecutionError, statement::prepared::PreparedStatement};
use backends::{
    __private::{cql, cql::cql_error},
    Cql, Error, ErrorKind, Result, Retry,
};
use bytes::Bytes;

mod builder;
mod consistency;
mod preload;
#[cfg(feature = "filters")]
mod scan;
mod timestamps;
mod values;

pub use builder::CqlSourceBuilder;
pub use consistency::Consistency;
#[cfg(feature = "filters")]
pub use scan::KeyScan;
pub use timestamps::Timestamps;

use crate::{Floor, Key, Reads, Row, Source, SourceError, Version};
use values::ValueCodec;

const BACKEND: &str = "scylla";

/// A source that reads and writes the rows of a ScyllaDB or Cassandra table with the columns
/// `(key blob PRIMARY KEY, value blob)`.
///
/// ```no_run
/// # async fn f() -> backends::Result<()> {
/// use cache::{Raw, Source, scylla::CqlSource};
///
/// let config = backends::Config::parse("scylla://127.0.0.1/shop")?;
/// // Values are bytes, unless the builder says otherwise.
/// let users = CqlSource::builder(backends::Cql::connect(&config).await?)
///     .codec::<String>(Raw)
///     .create::<u64>("users")
///     .await?;
/// let row = users.load(&7).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Limits
///
/// A key has at most 65,533 bytes on ScyllaDB, and 65,535 on Cassandra.
pub struct CqlSource<K, V> {
    cql: Cql,
    table: String,
    select: PreparedStatement,
    insert: PreparedStatement,
    delete: PreparedStatement,
    /// Whether a load is sure to see all earlier writes, given the consistency levels.
    reads: Reads,
    codec: ValueCodec<V>,
    timestamps: Arc<Timestamps>,
    keys: PhantomData<fn(&K)>,
}

impl<K: Key> CqlSource<K, Bytes> {
    /// Opens a source for `table` in the keyspace of `cql`, and creates the table if it does not exist. Reads and
    /// writes use quorums.
    ///
    /// # Errors
    ///
    /// Fails for the same reasons as [`CqlSourceBuilder::create`].
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have created the table.
    pub async fn create(cql: Cql, table: &str) -> Result<Self> {
        CqlSourceBuilder::new(cql).create(table).await
    }
}

impl CqlSource<(), Bytes> {
    /// Returns a builder.
    #[must_use]
    pub fn builder(cql: Cql) -> CqlSourceBuilder<Bytes> {
        CqlSourceBuilder::new(cql)
    }
}

impl<K, V> CqlSource<K, V> {
    /// Checks that a node responds. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Returns an error if no node responds, and [`Closed`](ErrorKind::Closed) after [`close`](Self::close).
    pub async fn health(&self) -> Result<()> {
        self.cql.health().await
    }

    /// Closes the connection. Later calls fail with [`Closed`](ErrorKind::Closed). Cancel-safe.
    pub async fn close(&self) {
        self.cql.close().await;
    }
}

impl<K: Key, V: Send + Sync + 'static> Source<K, V> for CqlSource<K, V> {
    fn reads(&self) -> Reads {
        self.reads
    }

    fn is_shared(&self) -> bool {
        true
    }

    fn table(&self) -> Option<String> {
        Some(self.table.clone())
    }

    /// Returns connection errors, or [`Invalid`](ErrorKind::Invalid) for a key that CQL cannot store. Returns
    /// [`Corrupt`](ErrorKind::Corrupt) if the value cannot be decoded, or the row's timestamp is below 1 or above
    /// [`Version::MAX`].
    async fn load(&self, key: &K) -> Result<Row<V>> {
        let session = self.cql.session()?;
        let key = encode_key(key, "load")?;
        let rows = cql::execute_unpaged(&session, &self.select, (key,))
            .await
            .map_err(read_error)?;

        let rows = rows.into_rows_result().map_err(corrupt)?;
        match rows
            .maybe_first_row::<(Option<Bytes>, Option<i64>)>()
            .map_err(corrupt)?
        {
            Some((Some(value), Some(writetime))) => {
                let version = to_version(writetime).ok_or_else(|| {
                    corrupt(format!(
                        "cannot load the row: its write timestamp {writetime} is not a valid version (0 to 2^53 - 1)"
                    ))
                })?;

                let value = (self.codec.decode)(value)
                    .ok_or_else(|| corrupt("the value of a row is corrupt and cannot be decoded"))?;
                Ok(Row::new(value, version))
            }
            // There is no row, or another program has set its value to null.
            _ => Ok(Row::ABSENT),
        }
    }

    /// Once the statement has been sent, errors are never marked [`Retry::Safe`], because the driver may have tried
    /// several nodes.
    async fn store(&self, key: &K, value: Option<&V>) -> Result<Floor, SourceError> {
        let session = self.cql.session()?;
        let key = encode_key(key, "store")?;
        let value = value.map(|value| self.codec.encode_to_vec(value)).transpose()?;
        let version = self.timestamps.next()?;
        let floor = self.timestamps.floor(version);

        // The cast is lossless: a version is at most 2^53 - 1.
        let timestamp = version.get() as i64;
        let written = match value {
            Some(value) => cql::execute_unpaged(&session, &self.insert, (key, value, timestamp)).await,
            None => cql::execute_unpaged(&session, &self.delete, (timestamp, key)).await,
        };

        match written {
            Ok(_) => Ok(floor),
            // The write may have been applied, so the cache needs the floor after a failure too.
            Err(error) => Err(SourceError {
                error: write_error(error),
                floor,
            }),
        }
    }
}

fn encode_key<K: Key>(key: &K, op: &'static str) -> Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(32);
    key.encode(&mut bytes);

    match bytes.len() {
        0 => Err(Error::new(
            ErrorKind::Invalid,
            BACKEND,
            op,
            "a key must not be empty",
        )),
        // ScyllaDB takes only 65,533 bytes, but Cassandra takes them all, so the server decides.
        1..65_536 => Ok(bytes),
        _ => {
            let message = "a key must be at most 65,535 bytes long";
            Err(Error::new(ErrorKind::Invalid, BACKEND, op, message))
        }
    }
}

/// Returns `None` for a timestamp that only a `USING TIMESTAMP` of another program can create.
fn to_version(writetime: i64) -> Option<Version> {
    u64::try_from(writetime)
        .ok()
        .and_then(Version::new)
        .filter(|version| *version > Version::ABSENT)
}

/// Converts the error of a read. A read changes nothing, so it is safe to repeat even if its outcome is
/// unknown.
fn read_error(error: ExecutionError) -> Error {
    let error = cql_error("load", error);
    if error.retry() == Retry::Ambiguous {
        error.with_retry(Retry::Safe)
    } else {
        error
    }
}

/// Converts the error of a write, which is never safe to repeat. The driver reports only the error of its
/// last attempt. That one may have been refused after an earlier one was applied.
fn write_error(error: ExecutionError) -> Error {
    let error = cql_error("store", error);
    if error.retry() == Retry::Safe {
        error.with_retry(Retry::Ambiguous)
    } else {
        error
    }
}

fn corrupt(error: impl fmt::Display) -> Error {
    Error::new(
        ErrorKind::Corrupt,
        BACKEND,
        "load",
        error.to_string().to_lowercase(),
    )
}

backends::impl_debug!(<K, V> CqlSource { cql, reads, timestamps });

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_write_is_ambiguous_and_a_failed_read_is_safe_to_retry() {
        // `EmptyPlan` says that the driver had no node to try. Even that is ambiguous for a write.
        assert_eq!(write_error(ExecutionError::EmptyPlan).retry(), Retry::Ambiguous);
        let timeout = || ExecutionError::RequestTimeout(std::time::Duration::ZERO);
        assert_eq!(write_error(timeout()).retry(), Retry::Ambiguous);
        assert_eq!(read_error(timeout()).retry(), Retry::Safe);
    }

    #[test]
    fn a_writetime_outside_the_range_of_versions_is_refused() {
        assert_eq!(to_version(1), Version::new(1));
        assert_eq!(to_version((1 << 53) - 1), Some(Version::MAX));
        for writetime in [i64::MIN, -1, 0, 1 << 53, i64::MAX] {
            assert_eq!(to_version(writetime), None, "{writetime}");
        }
    }
}
