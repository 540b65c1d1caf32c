//! A stream in memory as a server: it is behind the network of a process, fills up, and has backups.

use std::{
    sync::{Arc, Mutex},
    time::Duration,
};

use streams::{
    EntryId, Error, ErrorKind, Memory, Outcomes, Record, Result, Stream,
    backend::{Assignment, BoxFuture, FetchRequest, FetchResponse, Member},
};
use testkit::{
    Failed,
    operations::{Disruption, History, Process, RequestError},
};

pub(super) const REMOTE: &str = "remote";

/// Clones are the same server.
#[derive(Clone, Debug)]
pub(super) struct Server(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    stream: Memory,
    /// Gets every record until the backup is made. It has no progress of groups, as if that were older still.
    mirror: Option<Memory>,
    backup: Option<Memory>,
    is_restored: bool,
}

/// The stream of a server, as one process sees it.
#[derive(Clone, Debug)]
pub(super) struct Remote {
    server: Server,
    name: String,
    process: Process,
}

#[derive(Debug)]
struct RemoteMember {
    remote: Remote,
    inner: Box<dyn Member>,
    group: String,
    lease: Duration,
    /// Whether `inner` has joined the restored stream.
    is_restored: bool,
}

impl Server {
    pub(super) fn new(name: &str, history: &History) -> Self {
        // With few partitions, many records are stored behind each waiting one.
        let partitions = if history.disruption().is_some() { 2 } else { 16 };
        let stream = || Memory::with_capacity(name, partitions, 1 << 20);

        Self(Arc::new(Mutex::new(State {
            stream: stream(),
            mirror: (history.disruption() == Some(Disruption::Restore)).then(stream),
            backup: None,
            is_restored: false,
        })))
    }

    pub(super) fn connect(&self, process: &Process) -> Remote {
        Remote {
            server: self.clone(),
            name: self.stream().name().to_owned(),
            process: process.clone(),
        }
    }

    /// The stream, without a network.
    pub(super) fn stream(&self) -> Memory {
        self.0.lock().unwrap().stream.clone()
    }

    /// The number of stored records.
    pub(super) async fn stored(&self) -> Result<u64> {
        // No record is handled for a group that does not exist.
        self.stream().waiting("nobody").await
    }

    /// The number of records in the backup, or in what becomes it.
    pub(super) async fn backed_up(&self) -> Result<u64> {
        let copy = {
            let state = self.0.lock().unwrap();
            state.mirror.clone().or_else(|| state.backup.clone())
        };

        match copy {
            Some(copy) => copy.waiting("nobody").await,
            None => Ok(0),
        }
    }

    pub(super) fn back_up(&self) {
        let mut state = self.0.lock().unwrap();
        state.backup = state.mirror.take();
    }

    pub(super) fn restore(&self) -> Result<(), Failed> {
        let mut state = self.0.lock().unwrap();
        state.stream = state.backup.take().ok_or("there is no backup")?;
        state.is_restored = true;
        Ok(())
    }

    fn is_restored(&self) -> bool {
        self.0.lock().unwrap().is_restored
    }

    async fn append(&self, records: Vec<Record>) -> Outcomes<EntryId> {
        let mirror = self.0.lock().unwrap().mirror.clone();
        if let Some(mirror) = mirror {
            mirror.append(records.clone()).await.all().unwrap();
        }
        self.stream().append(records).await
    }
}

impl Stream for Remote {
    forward! {
        [server.stream()] capability, create_group_at_end, waiting_records, oldest_records,
        wait_for_transactions, groups, remove_group, blocked_keys, close, dead_letters,
    }

    fn name(&self) -> &str {
        &self.name
    }

    async fn append(&self, records: Vec<Record>) -> Outcomes<EntryId> {
        let count = records.len();
        let response = self.process.write(self.server.append(records)).await;
        response.unwrap_or_else(|failure| (0..count).map(|_| Err(error(failure))).collect())
    }

    async fn join(&self, group: &str, lease: Duration) -> Result<Box<dyn Member>> {
        Ok(Box::new(RemoteMember {
            remote: self.clone(),
            inner: self.server.stream().join(group, lease).await?,
            group: group.to_owned(),
            lease,
            is_restored: self.server.is_restored(),
        }))
    }

    async fn waiting(&self, group: &str) -> Result<u64> {
        let stream = self.server.stream();
        self.process.request(stream.waiting(group)).await.map_err(error)?
    }

    async fn health(&self) -> Result<()> {
        let stream = self.server.stream();
        self.process.request(stream.health()).await.map_err(error)?
    }
}

impl Member for RemoteMember {
    forward! {
        [inner] wait, save_attempts, attempts, set_ack_timeout, set_idle_poll_interval, now,
        take_cleanup_error, fetch_error, has_unstored_attempts, expiring, rereader, watchlist,
    }

    fn heartbeat<'a>(&'a mut self, given_up: &'a [u32]) -> BoxFuture<'a, Result<Assignment>> {
        Box::pin(async {
            let Remote { server, process, .. } = &self.remote;
            if server.is_restored() && !self.is_restored {
                // The server does not know this member, which has therefore lost its partitions.
                self.inner = server.stream().join(&self.group, self.lease).await?;
                self.is_restored = true;
                return Ok(Assignment::default());
            }

            process
                .request(self.inner.heartbeat(given_up))
                .await
                .map_err(error)?
        })
    }

    fn fetch<'a>(&'a mut self, request: &'a FetchRequest) -> BoxFuture<'a, Result<FetchResponse>> {
        Box::pin(async {
            // A member in memory does not fetch entries again whose reply was lost, so the fault comes first.
            self.remote.process.request(async {}).await.map_err(error)?;
            self.inner.fetch(request).await
        })
    }

    fn leave(&mut self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            self.remote
                .process
                .request(self.inner.leave())
                .await
                .map_err(error)?
        })
    }
}

fn error(failure: RequestError) -> Error {
    let kind = match failure {
        RequestError::Unavailable => ErrorKind::Unavailable,
        RequestError::Timeout => ErrorKind::Timeout,
        RequestError::Full => ErrorKind::Overloaded,
    };
    Error::new(kind, REMOTE, "request", failure.as_str())
}
