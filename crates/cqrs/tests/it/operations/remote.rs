//! A store in memory as a server: it is behind the network of a process, fills up, and has backups.

use std::{collections::BTreeSet, sync::Arc};

use cqrs::{
    AppendError, Appended, Checkpoint, CommandId, Error, ErrorKind, EventStore, Feed, Memory, NewEvents,
    Polling, Result, StreamId,
    backend::{Batch, Capability, CheckpointStore, Register},
};
use parking_lot::Mutex;
use testkit::{
    Failed,
    operations::{Disruption, History, Process, RequestError},
};
use tokio::sync::Notify;

/// Clones are the same server.
#[derive(Clone, Debug)]
pub(super) struct Server {
    state: Arc<Mutex<State>>,
    /// Ends the connections that wait for news.
    restored: Arc<Notify>,
}

#[derive(Debug)]
struct State {
    store: Memory,
    /// Gets every write until the backup is made.
    mirror: Option<Memory>,
    backup: Option<Memory>,
    /// The names of all registers.
    registers: BTreeSet<String>,
}

/// The store of a server, as one process sees it.
#[derive(Clone, Debug)]
pub(super) struct Remote {
    server: Server,
    process: Process,
}

impl Server {
    pub(super) fn new(history: &History) -> Self {
        let state = State {
            store: Memory::new(),
            mirror: (history.disruption() == Some(Disruption::Restore)).then(Memory::new),
            backup: None,
            registers: BTreeSet::new(),
        };

        Self {
            state: Arc::new(Mutex::new(state)),
            restored: Arc::default(),
        }
    }

    pub(super) fn connect(&self, process: &Process) -> Remote {
        Remote {
            server: self.clone(),
            process: process.clone(),
        }
    }

    /// The store, without a network.
    fn current(&self) -> Memory {
        self.state.lock().store.clone()
    }

    fn mirror(&self) -> Option<Memory> {
        self.state.lock().mirror.clone()
    }

    /// The size of all registers.
    pub(super) async fn register_bytes(&self) -> Result<usize> {
        let names = self.state.lock().registers.clone();
        let mut bytes = 0;
        for name in names {
            bytes += self
                .current()
                .load(&name)
                .await?
                .map_or(0, |register| register.value.len());
        }

        Ok(bytes)
    }

    pub(super) fn back_up(&self) {
        let mut state = self.state.lock();
        state.backup = state.mirror.take();
    }

    pub(super) fn restore(&self) -> Result<(), Failed> {
        let mut state = self.state.lock();
        state.store = state.backup.take().ok_or("there is no backup")?;
        self.restored.notify_waiters();
        Ok(())
    }

    async fn save(&self, name: &str, revision: u64, value: Vec<u8>) -> Result<u64> {
        self.state.lock().registers.insert(name.to_owned());
        if let Some(mirror) = self.mirror() {
            mirror.save(name, revision, value.clone()).await?;
        }
        self.current().save(name, revision, value).await
    }
}

/// Writers reach the server without a network.
impl Feed for Server {
    fn capability(&self) -> Capability {
        Capability::new("remote", 1).stamps()
    }

    async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        self.current().read_shard(shard, after, limit).await
    }

    async fn wait_for_events(&self, seen: &Checkpoint, polling: Polling) -> Result<()> {
        self.current().wait_for_events(seen, polling).await
    }

    fn known_end(&self, _: u32) -> Option<u64> {
        None
    }

    async fn health(&self) -> Result<()> {
        self.current().health().await
    }

    async fn close(&self) -> Result<()> {
        self.current().close().await
    }
}

impl EventStore for Server {
    async fn append(
        &self,
        stream: &StreamId,
        expected: u64,
        events: &NewEvents,
    ) -> Result<Appended, AppendError> {
        if let Some(mirror) = self.mirror() {
            mirror.append(stream, expected, events).await?;
        }
        self.current().append(stream, expected, events).await
    }

    async fn read(&self, stream: &StreamId, after: u64, limit: usize) -> Result<Batch> {
        self.current().read(stream, after, limit).await
    }

    async fn find(&self, stream: &StreamId, command: CommandId) -> Result<Option<Appended>> {
        self.current().find(stream, command).await
    }

    fn registers(&self) -> Arc<dyn cqrs::backend::DynCheckpointStore> {
        self.current().registers()
    }
}

impl Feed for Remote {
    fn capability(&self) -> Capability {
        self.server.capability()
    }

    async fn read_shard(&self, shard: u32, after: u64, limit: usize) -> Result<Batch> {
        let read = async { self.server.current().read_shard(shard, after, limit).await };
        self.process.request(read).await.map_err(error)?
    }

    async fn wait_for_events(&self, seen: &Checkpoint, polling: Polling) -> Result<()> {
        let restored = self.server.restored.notified();
        let store = self.server.current();

        tokio::select! {
            news = self.process.request(store.wait_for_events(seen, polling)) => news.map_err(error)?,
            () = restored => Err(error(RequestError::Unavailable)),
        }
    }

    fn known_end(&self, _: u32) -> Option<u64> {
        None
    }

    async fn health(&self) -> Result<()> {
        self.process
            .request(self.server.current().health())
            .await
            .map_err(error)?
    }

    async fn close(&self) -> Result<()> {
        self.server.current().close().await
    }
}

impl CheckpointStore for Remote {
    async fn load(&self, name: &str) -> Result<Option<Register>> {
        let load = async { self.server.current().load(name).await };
        self.process.request(load).await.map_err(error)?
    }

    async fn save(&self, name: &str, revision: u64, value: Vec<u8>) -> Result<u64> {
        self.process
            .write(self.server.save(name, revision, value))
            .await
            .map_err(error)?
    }
}

fn error(failure: RequestError) -> Error {
    let kind = match failure {
        RequestError::Unavailable => ErrorKind::Unavailable,
        RequestError::Timeout => ErrorKind::Timeout,
        RequestError::Full => ErrorKind::Overloaded,
    };
    Error::new(kind, "remote", "request", failure.as_str())
}
