//! A log in memory as a server: it is behind the network of a process, fills up, and has backups.

use std::sync::Arc;

use parking_lot::Mutex;
use saga::{
    Error, ErrorKind, Head, ListFilter, Memory, Result, SagaId, SagaLog,
    backend::{Append, Capability, Lease, Stored},
};
use testkit::{
    Failed,
    operations::{Disruption, History, Process, RequestError},
};

/// Clones are the same server.
#[derive(Clone, Debug)]
pub(super) struct Server(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    log: Memory,
    /// Gets every write until the backup is made.
    mirror: Option<Memory>,
    backup: Option<Memory>,
}

/// The log of a server, as one process sees it.
#[derive(Debug)]
pub(super) struct Remote {
    server: Server,
    process: Process,
}

impl Server {
    pub(super) fn new(history: &History) -> Self {
        Self(Arc::new(Mutex::new(State {
            log: Memory::new(),
            mirror: (history.disruption() == Some(Disruption::Restore)).then(Memory::new),
            backup: None,
        })))
    }

    pub(super) fn connect(&self, process: &Process) -> Remote {
        Remote {
            server: self.clone(),
            process: process.clone(),
        }
    }

    /// The log, without a network.
    pub(super) fn current(&self) -> Memory {
        self.0.lock().log.clone()
    }

    pub(super) fn back_up(&self) {
        let mut state = self.0.lock();
        state.backup = state.mirror.take();
    }

    pub(super) fn restore(&self) -> Result<(), Failed> {
        let mut state = self.0.lock();
        state.log = state.backup.take().ok_or("there is no backup")?;
        Ok(())
    }
}

impl Remote {
    async fn read<T, F: Future<Output = Result<T>>>(&self, call: impl FnOnce(Memory) -> F) -> Result<T> {
        let request = async { call(self.server.current()).await };
        self.process.request(request).await.map_err(error)?
    }

    async fn write<T, F: Future<Output = Result<T>>>(&self, call: impl Fn(Memory) -> F) -> Result<T> {
        let request = async {
            let mirror = self.server.0.lock().mirror.clone();
            if let Some(mirror) = mirror {
                call(mirror).await?;
            }
            call(self.server.current()).await
        };

        self.process.write(request).await.map_err(error)?
    }
}

impl SagaLog for Remote {
    fn capability(&self) -> Capability {
        self.server.current().capability()
    }

    async fn begin(&self, saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Result<bool> {
        self.write(|log| async move { log.begin(saga, lease, record, at).await })
            .await
    }

    async fn append(&self, saga: &SagaId, append: Append<'_>) -> Result<bool> {
        self.write(|log| async move { log.append(saga, append).await })
            .await
    }

    async fn claim(&self, head: &Head, lease: &Lease) -> Result<Option<Stored>> {
        self.write(|log| async move { log.claim(head, lease).await })
            .await
    }

    async fn load(&self, saga: &SagaId) -> Result<Option<Stored>> {
        self.read(|log| async move { log.load(saga).await }).await
    }

    async fn list(&self, which: ListFilter, after: Option<&SagaId>, most: usize) -> Result<Vec<Head>> {
        self.read(|log| async move { log.list(which, after, most).await })
            .await
    }

    async fn cancel(&self, saga: &SagaId) -> Result<bool> {
        self.write(|log| async move { log.cancel(saga).await }).await
    }

    /// It needs no room.
    async fn forget(&self, before: u64, most: usize) -> Result<usize> {
        self.read(|log| async move { log.forget(before, most).await })
            .await
    }

    async fn health(&self) -> Result<()> {
        self.read(|log| async move { log.health().await }).await
    }

    async fn close(&self) -> Result<()> {
        self.server.current().close().await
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
