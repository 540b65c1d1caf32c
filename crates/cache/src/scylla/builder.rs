//! The builder of a [`CqlSource`], which creates the table and prepares its statements.
//!
//! A `CqlSource` is the database behind a cache: a table of keys and values in ScyllaDB or Cassandra. The
//! timestamp of a write is the version of its row.

use std::{marker::PhantomData, sync::Arc};

use ::scylla::{client::session::Session, statement::prepared::PreparedStatement};
use backends::{
    __private::{cql, cql::cql_error},
    Cql, Error, ErrorKind, Result,
};
use bytes::Bytes;

use super::{
    BACKEND, Consistency, CqlSource, consistency::in_one_datacentre, timestamps::Timestamps,
    values::ValueCodec,
};
use crate::{Codec, Key};

/// Builds a [`CqlSource`].
pub struct CqlSourceBuilder<V> {
    cql: Cql,
    codec: ValueCodec<V>,
    read_consistency: Consistency,
    write_consistency: Consistency,
    timestamps: Arc<Timestamps>,
}

impl CqlSourceBuilder<Bytes> {
    pub(super) fn new(cql: Cql) -> Self {
        Self {
            cql,
            codec: ValueCodec::identity(),
            read_consistency: Consistency::Quorum,
            write_consistency: Consistency::Quorum,
            timestamps: Arc::default(),
        }
    }
}

impl<V> CqlSourceBuilder<V> {
    /// Sets how values are converted to and from bytes. If a value cannot be encoded, the write returns the
    /// error and changes nothing. If bytes cannot be decoded (`None`), the load fails with
    /// [`Corrupt`](ErrorKind::Corrupt). The bytes are stored as they are, without a header, so other programs can
    /// read them.
    #[must_use]
    pub fn values<T>(
        self,
        encode: impl Fn(&T, &mut Vec<u8>) -> Result<()> + Send + Sync + 'static,
        decode: impl Fn(Bytes) -> Option<T> + Send + Sync + 'static,
    ) -> CqlSourceBuilder<T> {
        CqlSourceBuilder {
            cql: self.cql,
            codec: ValueCodec {
                encode: Box::new(encode),
                decode: Box::new(decode),
            },
            read_consistency: self.read_consistency,
            write_consistency: self.write_consistency,
            timestamps: self.timestamps,
        }
    }

    /// Converts values to and from bytes with `codec`. Encoding and decoding errors are handled as described in
    /// [`values`](Self::values).
    ///
    /// The codec's [`fingerprint`](Codec::fingerprint) is neither stored nor checked, so changing the fingerprint
    /// does not make existing rows unreadable.
    #[must_use]
    pub fn codec<T: 'static>(self, codec: impl Codec<T>) -> CqlSourceBuilder<T> {
        let encoder = Arc::new(codec);
        let decoder = Arc::clone(&encoder);
        self.values(
            move |value, out| encoder.encode(value, out),
            move |bytes| decoder.decode(bytes),
        )
    }

    /// Sets how many replicas must respond to reads and writes. The default for both is
    /// [`Quorum`](Consistency::Quorum), with which a load sees every completed write, in any number of datacentres.
    ///
    /// Using [`LocalQuorum`](Consistency::LocalQuorum) for both avoids requests to other datacentres, and gives the
    /// same guarantee if the keyspace is in a single one. If the keyspace spans several datacentres, use
    /// `LocalQuorum` for reads and [`EachQuorum`](Consistency::EachQuorum) for writes, so that loads stay local and
    /// still see every write.
    ///
    /// With weaker levels, such as `One` for both, a load may miss a write, and `Cache::stale_risks` reports
    /// `StaleRisk::ReplicaLag`.
    #[must_use]
    pub fn consistency(mut self, reads: Consistency, writes: Consistency) -> Self {
        self.read_consistency = reads;
        self.write_consistency = writes;
        self
    }

    /// Sets the generator of write timestamps, which several sources can share. The default is [`Timestamps::new`].
    #[must_use]
    pub fn timestamps(mut self, timestamps: impl Into<Arc<Timestamps>>) -> Self {
        self.timestamps = timestamps.into();
        self
    }

    /// Declares that this source is the only writer of its rows, so no two writes have the same timestamp (see
    /// [`Timestamps::unique`]). This lets a row be cached immediately after a write.
    ///
    /// Without this setting, the cache must assume that another write has the same timestamp. After a write, every
    /// read therefore loads the row from the database, for the duration set with
    /// [`Builder::floor`](crate::Builder::floor).
    #[must_use]
    pub fn unique_timestamps(self) -> Self {
        self.timestamps(Timestamps::unique())
    }

    /// Opens a source for `table` in the connection's keyspace, and creates the table if it does not exist.
    ///
    /// # Errors
    ///
    /// - [`Config`](ErrorKind::Config) if the connection has no keyspace, the table exists with different columns, or
    ///   reads use [`EachQuorum`](Consistency::EachQuorum).
    /// - [`Invalid`](ErrorKind::Invalid) if the table name is invalid.
    /// - Any connection error.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have created the table.
    pub async fn create<K: Key>(self, table: &str) -> Result<CqlSource<K, V>> {
        let config_error = |message| Err(Error::new(ErrorKind::Config, BACKEND, "create", message));
        if self.read_consistency == Consistency::EachQuorum {
            return config_error(
                "each_quorum cannot be used for reads, because some servers support it only for writes",
            );
        }

        let session = self.cql.connected("create").await?;
        let Some(keyspace) = session.get_keyspace() else {
            return config_error("the url does not specify a keyspace");
        };

        // Create the table. The result is its name as statements need it.
        let table_in_cql = self
            .cql
            .table("create", table, "(key blob PRIMARY KEY, value blob)")
            .await?;
        let select = format!("SELECT value, WRITETIME(value) FROM {table_in_cql} WHERE key = ?");
        let insert = format!("INSERT INTO {table_in_cql} (key, value) VALUES (?, ?) USING TIMESTAMP ?");
        let delete = format!("DELETE FROM {table_in_cql} USING TIMESTAMP ? WHERE key = ?");

        Ok(CqlSource {
            select: prepare(&session, select, self.read_consistency).await?,
            insert: prepare(&session, insert, self.write_consistency).await?,
            delete: prepare(&session, delete, self.write_consistency).await?,
            // Whether a load with these levels sees every earlier write, or may lag.
            reads: Consistency::visibility(
                self.read_consistency,
                self.write_consistency,
                in_one_datacentre(&session, &keyspace),
            ),
            codec: self.codec,
            timestamps: self.timestamps,
            table: table.to_owned(),
            cql: self.cql,
            keys: PhantomData,
        })
    }
}

/// Prepares a statement as idempotent, so that the driver may try another node. A read changes nothing, and a
/// write with its own timestamp has the same effect however often it arrives.
async fn prepare(
    session: &Session,
    statement: String,
    consistency: Consistency,
) -> Result<PreparedStatement> {
    let mut prepared = cql::prepare_with_defaults(session, statement.into())
        .await
        .map_err(|error| cql_error("create", error))?;
    prepared.set_consistency(consistency.to_driver());
    prepared.set_is_idempotent(true);
    Ok(prepared)
}

backends::impl_debug!(<V> CqlSourceBuilder { cql, reads: read_consistency, writes: write_consistency, timestamps });
