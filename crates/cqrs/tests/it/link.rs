//! A store in memory as one process sees a server: its writes can be slow or fail, and it can lose events.

use std::{
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    time::Duration,
};

use cqrs::{
    Aggregates, AppendError, Appended, Checkpoint, CommandId, Error, EventStore, Feed, Memory, NewEvents,
    Polling, Position, Result, Retry, StreamId,
    backend::{Batch, Capability, CheckpointStore, Register},
};
use parking_lot::Mutex;
use tokio::time::sleep;

use crate::bank::{Account, BankCommand};

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const MINUTE: Duration = Duration::from_mins(1);

/// The connection of one process to a store that can be replaced by its backup.
#[derive(Clone, Debug)]
pub(crate) struct Link {
    pub(crate) store: Arc<Mutex<Memory>>,
    /// Whether writes of registers get no response.
    pub(crate) is_cut: Arc<AtomicBool>,
    /// Whether writes of the progress are stored, and then fail, as without a synchronous standby.
    pub(crate) lacks_standby: Arc<AtomicBool>,
    /// Whether the response to a write takes 100 ms.
    pub(crate) is_slow: Arc<AtomicBool>,
    /// Whether the response to a read of a log takes 100 ms.
    pub(crate) has_slow_reads: Arc<AtomicBool>,
    /// Whether all reads of logs and registers, and all writes of registers, fail.
    pub(crate) is_down: Arc<AtomicBool>,
    /// Whether it reports that its calls never wait.
    pub(crate) is_immediate: bool,
    /// The number of reads of streams, and of the events that were read from logs.
    pub(crate) stream_reads: Arc<AtomicUsize>,
    pub(crate) events_read: Arc<AtomicUsize>,
    /// The number of writes of a reactor's progress.
    pub(crate) saves: Arc<AtomicUsize>,
    /// The events whose stamps are hidden.
    pub(crate) unstamped: Arc<Mutex<Vec<Position>>>,
}

impl Default for Link {
    /// The store has several shards, because that is the harder case for its readers.
    fn default() -> Self {
        Self {
            store: Arc::new(Mutex::new(Memory::with_shards(16))),
            is_cut: Arc::default(),
            lacks_standby: Arc::default(),
            is_slow: Arc::default(),
            has_slow_reads: Arc::default(),
            is_down: Arc::default(),
            is_immediate: false,
            stream_reads: Arc::default(),
            events_read: Arc::default(),
            saves: Arc::default(),
            unstamped: Arc::default(),
        }
    }
}

impl Link {
    pub(crate) fn another(&self) -> Self {
        Self {
            store: Arc::clone(&self.store),
            ..Self::default()
        }
    }

    pub(crate) fn store(&self) -> Memory {
        self.store.lock().clone()
    }

    /// Appends an event without a delay.
    pub(crate) async fn deposit(&self, key: &str) -> Position {
        deposit(&self.store(), key).await
    }

    /// Appends an event that readers of the log get without a stamp, as if release 0.1.1 had written it.
    pub(crate) async fn deposit_unstamped(&self, key: &str) -> Position {
        let position = self.deposit(key).await;
        self.unstamped.lock().push(position);
        position
    }

    /// Appends an event with a stamp of its own, as on a server.
    pub(crate) async fn deposit_stamped(&self, key: &str) -> Position {
        deposit(self, key).await
    }

    fn check_up(&self) -> Result<()> {
        if self.is_down.load(Ordering::Relaxed) {
            return Err(Error::transient("no connection"));
        }
        Ok(())
    }

    fn hide_stamps(&self, shard: u32, batch: Batch) -> Batch {
        let unstamped = self.unstamped.lock();
        if unstamped.is_empty() {
            return batch;
        }

        let mut copy = Batch::builder(shard);
        for event in batch.iter() {
            let (position, kind) = (event.position(), (event.kind().name(), event.kind().version()));
            assert!(copy.push(
                position.number,
                event.stream(),
                event.version(),
                kind,
                event.payload(),
                &[]
            ));
            let stamp = event.stamp().filter(|_| !unstamped.contains(&position));
            copy.set_stamp(stamp.unwrap_or(0));
        }
        copy.build(batch.is_end())
    }

    async fn respond(&self) {
        if self.is_slow.load(Ordering::Relaxed) {
            sleep(SECOND / 10).await;
        }
    }
}

async fn deposit(store: &(impl EventStore + Clone + 'static), key: &str) -> Position {
    let accounts = Aggregates::<Account, _>::new(store);
    let done = accounts.execute(key, BankCommand::Deposit(1)).await;
    done.unwrap().position
}

impl Feed for Link {
    fn capability(&self) -> Capability {
        let capability = Capability::new("link", self.store().capability().shards).stamps();
        if self.is_immediate {
            capability.immediate()
        } else {
            capability.shared()
        }
    }

    async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        self.check_up()?;
        let batch = self.store().read_shard(shard, after, limit).await?;
        self.events_read.fetch_add(batch.len(), Ordering::Relaxed);
        if self.has_slow_reads.load(Ordering::Relaxed) {
            sleep(SECOND / 10).await;
        }
        Ok(self.hide_stamps(shard, batch))
    }

    async fn wait_for_events(&self, seen: &Checkpoint, polling: Polling) -> Result<()> {
        self.store().wait_for_events(seen, polling).await
    }

    fn known_end(&self, _: u32) -> Option<u64> {
        None
    }

    async fn health(&self) -> Result<()> {
        self.store().health().await
    }

    async fn close(&self) -> Result<()> {
        self.store().close().await
    }
}

impl EventStore for Link {
    async fn append(
        &self,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        let appended = self.store().append(stream, expected, events).await;
        self.respond().await;
        appended
    }

    async fn read(&self, stream: &StreamId, after: u64, limit: usize) -> Result<Batch> {
        self.stream_reads.fetch_add(1, Ordering::Relaxed);
        self.store().read(stream, after, limit).await
    }

    async fn find(&self, stream: &StreamId, command: CommandId) -> Result<Option<Appended>> {
        self.store().find(stream, command).await
    }

    fn registers(&self) -> Arc<dyn cqrs::backend::DynCheckpointStore> {
        self.store().registers()
    }
}

impl CheckpointStore for Link {
    async fn load(&self, name: &str) -> Result<Option<Register>> {
        self.check_up()?;
        self.store().load(name).await
    }

    async fn save(&self, name: &str, revision: u64, value: Vec<u8>) -> Result<u64> {
        while self.is_cut.load(Ordering::Relaxed) {
            sleep(SECOND).await;
        }

        self.check_up()?;
        let revision = self.store().save(name, revision, value).await?;
        let is_progress = name.starts_with("reactor/");
        self.saves.fetch_add(is_progress.into(), Ordering::Relaxed);

        self.respond().await;
        if is_progress && self.lacks_standby.load(Ordering::Relaxed) {
            return Err(Error::transient("no standby has confirmed it").with_retry(Retry::Ambiguous));
        }
        Ok(revision)
    }
}
