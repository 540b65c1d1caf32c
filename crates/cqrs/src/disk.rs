//! Events in a local directory. Feature `disk`.
//!
//! The store is one log in an SQLite database; `disk/sql.rs` has its tables. An append wakes the readers
//! of this process. Appends of other processes are found by polling.
//!
//! A directory can hold several stores. Each has a single shard, numbered 0. A *register* is a named value
//! with a revision, for checkpoints and snapshots.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use backends::{
    __private::disk::rusqlite::{self, Connection},
    Disk, Result,
};
use parking_lot::Mutex;
use tokio::time::timeout;

use crate::{
    AppendError, Appended, Checkpoint, CommandId, EventStore, Feed, NewEvents, Polling, StreamId,
    backend::{Batch, Capability, CheckpointStore, DynCheckpointStore, Register},
    memory::{closed, revision_conflict},
    notifier::Notifier,
};

mod sql;
#[cfg(feature = "rusqlite-0_39")]
pub(crate) mod tables;

pub(crate) const BACKEND: &str = "disk";

/// How often the store checks for events of other processes, which do not announce them.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// An event store in a local directory. Acknowledged events survive `kill -9` and a power cut.
///
/// All events in the store are totally ordered. Concurrent writes share one disk sync. Several processes can
/// use the same store.
///
/// ```no_run
/// # async fn f() -> cqrs::Result<()> {
/// let disk = cqrs::connection::Disk::open("./data").await?;
/// let bank = cqrs::DiskStore::open(&disk, "bank").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct DiskStore(Arc<Inner>);

struct Inner {
    disk: Disk,
    name: Box<str>,
    /// The id of the log of this store in the tables.
    log: i64,
    /// The number of the last known event; 0 for none.
    last_number: Mutex<u64>,
    notifier: Notifier,
    is_closed: AtomicBool,
}

impl DiskStore {
    /// Opens the store `name` in a directory, and creates it if it does not exist. Stores with different names
    /// are independent.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`Disk::migrate`], for example if a newer version of this crate has written to
    /// the directory.
    pub async fn open(disk: &Disk, name: &str) -> Result<Self> {
        disk.migrate("cqrs", sql::MIGRATIONS).await?;
        disk.migrate("cqrs-metadata", sql::METADATA_MIGRATIONS).await?;
        disk.migrate("cqrs-stamps", sql::STAMP_MIGRATIONS).await?;
        let owned = name.to_owned();
        let log = disk
            .write("open", move |connection| {
                sql::find_or_create_log(connection, &owned)
            })
            .await?;
        let last_number = disk
            .read("open", move |connection| sql::last_number(connection, log))
            .await?;

        Ok(Self(Arc::new(Inner {
            disk: disk.clone(),
            name: name.into(),
            log,
            last_number: Mutex::new(last_number),
            notifier: Notifier::default(),
            is_closed: AtomicBool::new(false),
        })))
    }

    /// Like [`EventStore::append`], but runs in your own transaction, so that your rows and the events are committed
    /// together. Call it inside [`Disk::write`], on the `Disk` that holds this store. Requires the `rusqlite-0_39`
    /// feature.
    ///
    /// # Errors
    ///
    /// The outer result is an error if SQLite fails. The inner result is what [`EventStore::append`] would
    /// return.
    #[cfg(feature = "rusqlite-0_39")]
    pub fn append_in(
        &self,
        connection: &Connection,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> rusqlite::Result<Result<Appended, AppendError>> {
        sql::append(connection, self.0.log, stream.as_str(), expected, events)
    }

    #[cfg(feature = "rusqlite-0_39")]
    pub(crate) fn disk(&self) -> &Disk {
        &self.0.disk
    }

    /// The key of the register `name` in the table. All stores of a directory share that table, so the key
    /// begins with the id of the log.
    pub(crate) fn register(&self, name: &str) -> String {
        format!("{}/{name}", self.0.log)
    }

    fn ensure_open(&self, op: &'static str) -> Result<()> {
        if self.0.is_closed.load(Ordering::Acquire) {
            Err(closed(BACKEND, op))
        } else {
            Ok(())
        }
    }

    /// Records that an event of this number exists, and wakes waiting readers.
    fn observe(&self, number: u64) {
        let mut last_number = self.0.last_number.lock();
        *last_number = number.max(*last_number);
        drop(last_number);
        self.0.notifier.notify();
    }

    /// Runs `read` with a connection and the id of the log, unless the store is closed.
    async fn query<T: Send + 'static>(
        &self,
        op: &'static str,
        read: impl FnOnce(&Connection, i64) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T> {
        self.ensure_open(op)?;
        let log = self.0.log;
        self.0
            .disk
            .read(op, move |connection| read(connection, log))
            .await
    }
}

backends::impl_debug!(DiskStore {
    disk: 0.disk,
    name: 0.name
});

impl Feed for DiskStore {
    fn capability(&self) -> Capability {
        // The 1 is the number of shards.
        Capability::new(BACKEND, 1).durable().shared().stamps()
    }

    async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        self.ensure_open("read")?;
        // The store has only shard 0.
        if shard > 0 || limit == 0 {
            return Ok(Batch::empty(shard));
        }

        let known_end = *self.0.last_number.lock();
        let read = move |connection: &Connection, log| sql::read_log(connection, log, after, limit);
        let batch = self.query("read", read).await?;

        // A restore has shortened the log. With the old end, `wait_for_events` would never wait.
        if batch.is_empty() && after < known_end {
            *self.0.last_number.lock() = after;
        }
        Ok(batch)
    }

    /// Waits until there are events that `seen` does not cover.
    async fn wait_for_events(&self, seen: &Checkpoint, _: Polling) -> Result<()> {
        // The number of the last event that the caller has seen in the only shard.
        let seen = seen.at(0);
        loop {
            let is_ready = || {
                self.ensure_open("news")
                    .map(|()| *self.0.last_number.lock() > seen)
            };
            if let Ok(found) = timeout(POLL_INTERVAL, self.0.notifier.until_true(is_ready)).await {
                return found;
            }
            // No append of this process came in time. The database shows those of other processes.
            let last_number = self.query("news", sql::last_number).await?;
            self.observe(last_number);
        }
    }

    fn known_end(&self, _: u32) -> Option<u64> {
        None
    }

    async fn health(&self) -> Result<()> {
        self.ensure_open("health")?;
        self.0.disk.health().await
    }

    /// The directory stays open for its other users.
    async fn close(&self) -> Result<()> {
        self.0.is_closed.store(true, Ordering::Release);
        // Only wakes the waiting readers: 0 does not change the last number.
        self.observe(0);
        Ok(())
    }
}

impl EventStore for DiskStore {
    async fn append(
        &self,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        self.ensure_open("append")?;
        let log = self.0.log;
        let stream = stream.clone();
        let events = events.clone();

        let append =
            move |connection: &Connection| sql::append(connection, log, stream.as_str(), expected, &events);

        // The outer error is a failure of the disk, and the inner one a refused append.
        let appended = self.0.disk.write("append", append).await??;
        self.observe(appended.position.number);
        Ok(appended)
    }

    async fn read(&self, stream: &StreamId, after: u64, limit: usize) -> Result<Batch> {
        let stream = stream.clone();
        self.query("read", move |connection, log| {
            sql::read(connection, log, stream.as_str(), after, limit)
        })
        .await
    }

    async fn find(&self, stream: &StreamId, command: CommandId) -> Result<Option<Appended>> {
        let stream = stream.clone();
        self.query("find", move |connection, log| {
            match sql::find_stream(connection, log, stream.as_str())? {
                Some(found) => sql::find_command(connection, found.id, command),
                None => Ok(None),
            }
        })
        .await
    }

    fn registers(&self) -> Arc<dyn DynCheckpointStore> {
        Arc::new(self.clone())
    }
}

impl CheckpointStore for DiskStore {
    async fn load(&self, name: &str) -> Result<Option<Register>> {
        let name = self.register(name);
        self.query("load", move |connection, _| sql::load(connection, &name))
            .await
    }

    async fn save(&self, name: &str, revision: u64, value: Vec<u8>) -> Result<u64> {
        self.ensure_open("save")?;
        let register = self.register(name);
        let save = move |connection: &Connection| sql::save(connection, &register, revision, &value);

        self.0
            .disk
            .write("save", save)
            .await?
            .map_err(|found| revision_conflict(BACKEND, name, found))
    }
}
