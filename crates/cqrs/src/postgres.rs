//! Events in PostgreSQL. Feature `postgres`.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

#[cfg(feature = "tokio-postgres-0_7")]
use backends::tokio_postgres_0_7::tokio_postgres::GenericClient;
use backends::{
    Error, ErrorKind, Postgres, Result,
    tokio_postgres_0_7::{
        Value, column, migration, part_of,
        tokio_postgres::{Row, types::Type},
    },
};

use crate::{
    AppendError, Appended, Batch, BatchBuilder, Capability, CommandId, DynRegisters, EventStore, Feed,
    Memory, NewEvents, Position, Register, Registers, StreamId, Token,
    append_queue::{self, AppendQueue},
    memory::{check_store, closed, revision_conflict},
    notifier::Notifier,
    shard_ends::ShardEnds,
};

mod append_batch;
#[cfg(feature = "tokio-postgres-0_7")]
mod read_model;

use append_batch::{AppendBatch, run_appends};

const BACKEND: &str = "postgres";
/// The most events of one read.
const MOST_READ: usize = 10_000;

/// The tables and functions. Released entries never change.
const STEPS: &[&str] = &[include_str!("postgres/events1.sql")];
/// The column and the function for metadata.
const METADATA_STEPS: &[&str] = &[include_str!("postgres/metadata1.sql")];

/// A store in PostgreSQL, shared by all processes that open the same name in a database. Clones share what they know of the logs.
///
/// Concurrent appends to a shard share one transaction. [`append_in`](Self::append_in) appends in a transaction of yours.
///
/// ```no_run
/// # async fn f() -> cqrs::Result<()> {
/// let config = backends::Config::parse("postgres://app:s3cret@10.0.0.1/shop")?;
/// let bank = cqrs::PostgresStore::open(backends::Postgres::connect(&config).await?, "bank").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct PostgresStore(Arc<Inner>);

struct Inner {
    postgres: Postgres,
    name: Box<str>,
    /// The number of the store in the tables.
    store: i32,
    queues: Box<[AppendQueue]>,
    ends: ShardEnds,
    notifier: Notifier,
    is_closed: AtomicBool,
}

impl PostgresStore {
    /// Opens the store `name`, and creates it with 16 shards if it does not exist. Stores of different names are separate. Creates
    /// the tables if they do not exist.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// `Invalid` if the name contains other characters than letters, digits, dots, dashes, colons and underscores; the errors
    /// of the connection.
    pub async fn open(postgres: Postgres, name: &str) -> Result<Self> {
        Self::sized(postgres, name, Memory::SHARDS).await
    }

    /// Like [`open`](Self::open), but creates the store with this number of shards, from 1 to [`Token::MOST_SHARDS`]. The
    /// number never changes: an existing store keeps its own. With one shard, all events have one order. With more, more
    /// transactions can append at the same time.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of [`open`](Self::open); `Invalid` if the number of shards is out of range.
    pub async fn sized(postgres: Postgres, name: &str, shards: u32) -> Result<Self> {
        check_store(BACKEND, name, shards)?;
        postgres.migrate("cqrs", STEPS).await?;
        postgres.migrate("cqrs-metadata", METADATA_STEPS).await?;
        let values: [Value<'_>; 2] = [(&name, Type::TEXT), (&shards.cast_signed(), Type::INT4)];
        let sql = "SELECT store, shards FROM patterns.event_store1($1, $2)";
        let rows = postgres.query("open", sql, &values).await.map_err(Error::of_read)?;
        let row = rows.first().ok_or_else(|| Error::unlike(BACKEND, "open"))?;
        let shards = column::<i32>("open", row, 1)?.cast_unsigned();
        Ok(Self(Arc::new(Inner {
            store: column("open", row, 0)?,
            postgres,
            name: name.into(),
            queues: (0..shards).map(|_| AppendQueue::default()).collect(),
            ends: ShardEnds::new(shards),
            notifier: Notifier::default(),
            is_closed: AtomicBool::new(false),
        })))
    }

    /// The name of the store.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// The SQL that creates the tables and functions in `schema`, by default `patterns`, for your own migrations.
    #[must_use]
    pub fn migration(schema: &str) -> String {
        migration(schema, "cqrs", STEPS) + &migration(schema, "cqrs-metadata", METADATA_STEPS)
    }

    /// Deletes the store with all its events and registers, for all its users. No process may use it meanwhile.
    ///
    /// # Errors
    ///
    /// The errors of the connection.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the store is deleted or not.
    pub async fn remove(&self) -> Result<()> {
        let delete = "WITH events AS (DELETE FROM patterns.events1 WHERE store = $1),
             commands AS (DELETE FROM patterns.event_commands1 WHERE store = $1),
             registers AS (DELETE FROM patterns.event_registers1 WHERE store = $1),
             shards AS (DELETE FROM patterns.event_shards1 WHERE store = $1)
             DELETE FROM patterns.event_stores1 WHERE store = $1";
        self.0.postgres.query("remove", delete, &[(&self.0.store, Type::INT4)]).await.map(drop)
    }

    /// Appends like [`EventStore::append`], in the transaction `tx`: your rows and the events are committed together.
    ///
    /// The call locks the shard of the stream until the transaction ends, so make it the last one before the commit. A transaction that
    /// appends to several streams may wait for another one that does so in another order; PostgreSQL then ends one of them with a
    /// `Conflict`. Other drivers call the function `event_append1` in the database.
    ///
    /// # Errors
    ///
    /// Those of [`EventStore::append`]. Roll the transaction back after an error of the connection, and after a `Conflict` that is
    /// `Safe`, which means to repeat all of it.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, roll the transaction back.
    #[cfg(feature = "tokio-postgres-0_7")]
    pub async fn append_in(
        &self,
        tx: &(impl GenericClient + Sync),
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        let inner = &*self.0;
        inner.check("append")?;
        let shard = inner.shard_of(stream);
        let mut batch = AppendBatch::new(shard);
        batch.add(stream, expected, events)?;
        batch.append_in(inner, tx).await?.pop().ok_or_else(|| Error::unlike(BACKEND, "append"))?
    }

    /// Writes a register like [`Registers::save`], in the transaction `tx`: your rows and the progress are committed together.
    ///
    /// # Errors
    ///
    /// Those of [`Registers::save`]. Roll the transaction back then.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, roll the transaction back.
    #[cfg(feature = "tokio-postgres-0_7")]
    pub async fn save_in(
        &self,
        tx: &(impl GenericClient + Sync),
        name: &str,
        revision: u64,
        value: &[u8],
    ) -> Result<u64> {
        self.0.check("save")?;
        let values: [Value<'_>; 4] = [
            (&self.0.store, Type::INT4),
            (&name, Type::TEXT),
            (&revision.cast_signed(), Type::INT8),
            (&value, Type::BYTEA),
        ];
        saved(name, &self.0.postgres.query_in(tx, "save", SAVE, &values).await?)
    }
}

impl Inner {
    fn check(&self, op: &'static str) -> Result<()> {
        if self.is_closed.load(Ordering::Acquire) { Err(closed(BACKEND, op)) } else { Ok(()) }
    }

    /// The shard of a stream. It must never change, in any release. The function `event_shard1` returns the same.
    fn shard_of(&self, stream: &StreamId) -> u32 {
        part_of(stream.as_str().as_bytes(), self.queues.len() as u32)
    }

    /// Notes that an event of this number exists.
    fn saw(&self, position: Position) {
        self.ends.saw(position.shard, position.number);
        self.notifier.notify();
    }

    /// Asks the server for the ends of the logs.
    async fn look(&self) -> Result<()> {
        let before = self.ends.all();
        let sql = "SELECT s.shard, coalesce(
                (SELECT max(e.number) FROM patterns.events1 e WHERE e.store = s.store AND e.shard = s.shard), 0)
             FROM patterns.event_shards1 s WHERE s.store = $1";
        let rows = self.postgres.query("news", sql, &[(&self.store, Type::INT4)]).await;
        for row in rows.map_err(Error::of_read)? {
            let shard = column::<i32>("news", &row, 0)?.cast_unsigned();
            if let Some(before) = before.get(shard as usize) {
                self.ends.apply_reply(shard, *before, column::<i64>("news", &row, 1)?.cast_unsigned());
            }
        }
        self.notifier.notify();
        Ok(())
    }

    /// Reads events by a condition on `$2` and `$3`, in the order of a column.
    async fn read(
        &self,
        (condition, order): (&str, &str),
        which: Value<'_>,
        (shard, after, limit): (u32, u64, usize),
    ) -> Result<Batch> {
        // The server adds up the sizes without reading the payloads. One more row shows whether there are more events.
        let sql = format!(
            "SELECT number, stream, version, kind, kind_version, payload, metadata FROM (
                SELECT *, sum(size) OVER (ORDER BY {order}) - size AS before
                FROM patterns.events1, LATERAL (SELECT octet_length(payload) + coalesce(octet_length(metadata), 0) AS size) sizes
                WHERE store = $1 AND {condition} AND {order} > $3 ORDER BY {order} LIMIT $4
             ) events WHERE before < $5 ORDER BY {order}"
        );
        let limit = limit.min(MOST_READ);
        let values: [Value<'_>; 5] = [
            (&self.store, Type::INT4),
            which,
            (&i64::try_from(after).unwrap_or(i64::MAX), Type::INT8),
            (&(limit as i64 + 1), Type::INT8),
            (&(BatchBuilder::FULL as i64), Type::INT8),
        ];
        let rows = self.postgres.query("read", &sql, &values).await.map_err(Error::of_read)?;
        let (mut batch, mut bytes) = (Batch::builder(shard), 0);
        for (place, row) in rows.iter().enumerate() {
            let number = |place| column::<i64>("read", row, place).map(i64::cast_unsigned);
            let kind = (column::<&str>("read", row, 3)?, number(4)? as u32);
            let payload: &[u8] = column("read", row, 5)?;
            let metadata = column::<Option<&[u8]>>("read", row, 6)?.unwrap_or_default();
            bytes += payload.len() + metadata.len();
            if place == limit
                || !batch.push_with_metadata(
                    number(0)?,
                    column("read", row, 1)?,
                    number(2)?,
                    kind,
                    payload,
                    metadata,
                )
            {
                return Ok(batch.build(false));
            }
        }
        Ok(batch.build(bytes < BatchBuilder::FULL))
    }
}

impl Feed for PostgresStore {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND, self.0.queues.len() as u32).durable().shared().metadata()
    }

    async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        let inner = &*self.0;
        inner.check("read")?;
        if shard as usize >= inner.queues.len() || limit == 0 {
            return Ok(Batch::empty(shard));
        }
        let which = (&shard.cast_signed() as _, Type::INT4);
        let batch = inner.read(("shard = $2", "number"), which, (shard, after, limit)).await?;
        if batch.is_empty() && after > inner.ends.at(shard) {
            // A failover to a replica that lags loses events.
            inner.look().await?;
            let end = inner.ends.at(shard);
            if after > end {
                let text = format!(
                    "the log of shard {shard} ends at {end}, and {after} was seen: the server has lost events"
                );
                return Err(Error::new(ErrorKind::Corrupt, BACKEND, "read", text));
            }
        }
        Ok(batch)
    }

    async fn news(&self, seen: &Token) -> Result<()> {
        let inner = &*self.0;
        let look = || inner.check("news").map(|()| inner.ends.has_news(seen));
        inner.ends.pace.until(&inner.notifier, look, || inner.look()).await
    }

    async fn health(&self) -> Result<()> {
        self.0.check("health")?;
        self.0.postgres.health().await
    }

    /// The connection stays open for its other users.
    async fn close(&self) -> Result<()> {
        self.0.is_closed.store(true, Ordering::Release);
        self.0.notifier.notify();
        Ok(())
    }
}

impl EventStore for PostgresStore {
    async fn append(
        &self,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        let inner = &self.0;
        inner.check("append")?;
        AppendBatch::check(stream, events)?;
        let shard = inner.shard_of(stream);
        let queue = (shard, &inner.queues[shard as usize]);
        append_queue::append(BACKEND, queue, (stream, expected, events), |worker| {
            tokio::spawn(run_appends(Arc::clone(inner), shard, worker));
        })
        .await
    }

    async fn read(&self, stream: &StreamId, after: u64, limit: usize) -> Result<Batch> {
        let inner = &*self.0;
        inner.check("read")?;
        let shard = inner.shard_of(stream);
        if limit == 0 {
            return Ok(Batch::empty(shard));
        }
        inner.read(("stream = $2", "version"), (&stream.as_str(), Type::TEXT), (shard, after, limit)).await
    }

    async fn find(&self, stream: &StreamId, command: CommandId) -> Result<Option<Appended>> {
        let inner = &*self.0;
        inner.check("find")?;
        let values: [Value<'_>; 3] = [
            (&inner.store, Type::INT4),
            (&stream.as_str(), Type::TEXT),
            (&&command.0.to_be_bytes()[..], Type::BYTEA),
        ];
        let sql = "SELECT version, number FROM patterns.event_commands1 WHERE store = $1 AND stream = $2 AND command = $3";
        let rows = inner.postgres.query("find", sql, &values).await.map_err(Error::of_read)?;
        rows.first().map(|row| appended("find", row, 0, inner.shard_of(stream))).transpose()
    }

    fn registers(&self) -> Option<Arc<dyn DynRegisters>> {
        Some(Arc::new(self.clone()))
    }
}

impl Registers for PostgresStore {
    async fn load(&self, name: &str) -> Result<Option<Register>> {
        let inner = &*self.0;
        inner.check("load")?;
        let values: [Value<'_>; 2] = [(&inner.store, Type::INT4), (&name, Type::TEXT)];
        loaded(&inner.postgres.query("load", LOAD, &values).await.map_err(Error::of_read)?)
    }

    async fn save(&self, name: &str, revision: u64, value: Vec<u8>) -> Result<u64> {
        let inner = &*self.0;
        inner.check("save")?;
        let values: [Value<'_>; 4] = [
            (&inner.store, Type::INT4),
            (&name, Type::TEXT),
            (&revision.cast_signed(), Type::INT8),
            (&value, Type::BYTEA),
        ];
        saved(name, &inner.postgres.query("save", SAVE, &values).await?)
    }
}

const LOAD: &str = "SELECT revision, value FROM patterns.event_registers1 WHERE store = $1 AND name = $2";
const SAVE: &str = "SELECT patterns.event_save1($1, $2, $3, $4)";

/// The register that `LOAD` has found.
fn loaded(rows: &[Row]) -> Result<Option<Register>> {
    let Some(row) = rows.first() else { return Ok(None) };
    let revision = column::<i64>("load", row, 0)?.cast_unsigned();
    Ok(Some(Register { revision, value: column::<&[u8]>("load", row, 1)?.into() }))
}

/// The new revision, or the error for the one that was found instead.
fn saved(name: &str, rows: &[Row]) -> Result<u64> {
    let row = rows.first().ok_or_else(|| Error::unlike(BACKEND, "save"))?;
    let revision: i64 = column("save", row, 0)?;
    if revision > 0 {
        Ok(revision.cast_unsigned())
    } else {
        Err(revision_conflict(BACKEND, name, revision.unsigned_abs()))
    }
}

/// Reads a version from this column, and a number from the next.
fn appended(op: &'static str, row: &Row, place: usize, shard: u32) -> Result<Appended> {
    let number = |place| column::<i64>(op, row, place).map(i64::cast_unsigned);
    Ok(Appended { version: number(place)?, position: Position { shard, number: number(place + 1)? } })
}

backends::impl_debug!(PostgresStore { postgres: 0.postgres, name: 0.name });
