//! The builder of a [`CqlSource`], which creates the table and prepares its statements.

use std::{marker::PhantomData, sync::Arc};

use ::scylla::{client::session::Session, statement::prepared::PreparedStatement};
use backends::{Cql, Error, ErrorKind, Result, scylla_1::cql_error};
use bytes::Bytes;

use super::{
    BACKEND, Consistency, CqlSource, consistency::in_one_datacentre, timestamps::Timestamps, values::Values,
};
use crate::{Codec, Key, Reads};

/// Builds a [`CqlSource`].
pub struct CqlSourceBuilder<V> {
    cql: Cql,
    values: Values<V>,
    reads: Consistency,
    writes: Consistency,
    timestamps: Arc<Timestamps>,
}

impl CqlSourceBuilder<Bytes> {
    pub(super) fn new(cql: Cql) -> Self {
        let reads = Consistency::Quorum;
        let writes = Consistency::Quorum;

        Self {
            cql,
            values: Values::plain(),
            reads,
            writes,
            timestamps: Arc::default(),
        }
    }
}

impl<V> CqlSourceBuilder<V> {
    /// Sets how values are converted to and from bytes. If a value cannot be encoded, the write returns the
    /// error and changes nothing. If bytes cannot be decoded (`None`), the load fails with
    /// [`Corrupt`](ErrorKind::Corrupt). The bytes are stored without additions, so other programs can read
    /// them.
    #[must_use]
    pub fn values<T>(
        self,
        encode: impl Fn(&T, &mut Vec<u8>) -> Result<()> + Send + Sync + 'static,
        decode: impl Fn(Bytes) -> Option<T> + Send + Sync + 'static,
    ) -> CqlSourceBuilder<T> {
        let Self {
            cql,
            reads,
            writes,
            timestamps,
            ..
        } = self;

        let values = Values {
            encode: Box::new(encode),
            decode: Box::new(decode),
        };

        CqlSourceBuilder {
            cql,
            values,
            reads,
            writes,
            timestamps,
        }
    }

    /// Converts values with `codec`, as a store does. This is like [`values`](Self::values) without closures.
    /// The fingerprint of the codec is not stored, because every release must be able to read a row.
    #[must_use]
    pub fn codec<T: 'static>(self, codec: impl Codec<T>) -> CqlSourceBuilder<T> {
        let codec = Arc::new(codec);
        let decoder = Arc::clone(&codec);
        self.values(
            move |value, out| codec.encode(value, out),
            move |bytes| decoder.decode(bytes),
        )
    }

    /// Sets how many replicas must respond to reads and writes; [`Quorum`](Consistency::Quorum) for both by
    /// default. A load then sees every write that returned before it, with any number of datacentres.
    ///
    /// [`LocalQuorum`](Consistency::LocalQuorum) for both avoids requests to other datacentres, and gives the
    /// same guarantee if the keyspace is in a single one. If it is in several, use
    /// [`EachQuorum`](Consistency::EachQuorum) for writes to keep loads local.
    #[must_use]
    pub fn consistency(mut self, reads: Consistency, writes: Consistency) -> Self {
        self.reads = reads;
        self.writes = writes;
        self
    }

    /// Sets the source of timestamps for writes; [`Timestamps::new`] by default. Several sources may share
    /// it.
    #[must_use]
    pub fn timestamps(mut self, timestamps: impl Into<Arc<Timestamps>>) -> Self {
        self.timestamps = timestamps.into();
        self
    }

    /// Declares that every write of a row comes from this source; see [`Timestamps::unique`]. A row can then
    /// be cached immediately after a write. Otherwise it is loaded for each read while the floor lasts.
    #[must_use]
    pub fn unique_timestamps(self) -> Self {
        self.timestamps(Timestamps::unique())
    }

    /// Uses `table` in the keyspace of the connection, and creates it if it does not exist.
    ///
    /// # Errors
    ///
    /// [`Config`](ErrorKind::Config) if the connection names no keyspace, or if reads use
    /// [`EachQuorum`](Consistency::EachQuorum). [`Invalid`](ErrorKind::Invalid) if the name of the table is
    /// not valid, or the table has other columns. Otherwise the errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have created the table.
    pub async fn create<K: Key>(self, table: &str) -> Result<CqlSource<K, V>> {
        let invalid = |message| Err(Error::new(ErrorKind::Config, BACKEND, "create", message));
        if self.reads == Consistency::EachQuorum {
            return invalid("each_quorum is for writes: not every server supports it for reads");
        }

        let session = self.cql.connected("create").await?;
        let Some(keyspace) = session.get_keyspace() else {
            return invalid("the url names no keyspace");
        };

        let name = self
            .cql
            .table("create", table, "(key blob PRIMARY KEY, value blob)")
            .await?;
        let select = format!("SELECT value, WRITETIME(value) FROM {name} WHERE key = ?");
        let insert = format!("INSERT INTO {name} (key, value) VALUES (?, ?) USING TIMESTAMP ?");
        let delete = format!("DELETE FROM {name} USING TIMESTAMP ? WHERE key = ?");

        Ok(CqlSource {
            select: prepare(&session, select, self.reads).await?,
            insert: prepare(&session, insert, self.writes).await?,
            delete: prepare(&session, delete, self.writes).await?,
            reads: self.reads(&session, &keyspace),
            values: self.values,
            timestamps: self.timestamps,
            table: table.to_owned(),
            cql: self.cql,
            keys: PhantomData,
        })
    }

    fn reads(&self, session: &Session, keyspace: &str) -> Reads {
        self.reads
            .visibility(self.writes, in_one_datacentre(session, keyspace))
    }
}

/// Prepares a statement as idempotent, so that the driver may try another node. A read changes nothing, and a
/// write with its own timestamp has the same effect however often it arrives.
async fn prepare(
    session: &Session,
    statement: String,
    consistency: Consistency,
) -> Result<PreparedStatement> {
    let mut prepared = session
        .prepare(statement)
        .await
        .map_err(|error| cql_error("create", error))?;
    prepared.set_consistency(consistency.driver());
    prepared.set_is_idempotent(true);
    Ok(prepared)
}

backends::impl_debug!(<V> CqlSourceBuilder { cql, reads, writes, timestamps });
