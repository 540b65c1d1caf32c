//! A log whose faults and interleavings a test controls.

use std::{
    collections::HashMap,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use parking_lot::Mutex;
use saga::{
    Error, ErrorKind, Head, ListFilter, Memory, Phase, Result, SagaId, SagaLog,
    backend::{Append, BoxFuture, Capability, Lease, Stored},
};

/// A log on a server that has faults. Its responses to renewals come late.
#[derive(Clone, Default)]
pub(crate) struct Server(Arc<ServerState>);

#[derive(Default)]
pub(crate) struct ServerState {
    data: Mutex<Memory>,
    pub(crate) refuses_records: AtomicBool,
    /// Whether appends and clean-ups fail.
    pub(crate) is_down: AtomicBool,
    /// Whether claims also fail while the server is down.
    pub(crate) refuses_claims: AtomicBool,
    /// Whether `begin` fails.
    pub(crate) refuses_sagas: AtomicBool,
    /// The number of calls of `load`.
    pub(crate) loads: AtomicU64,
    /// How long it takes to list the due sagas.
    pub(crate) list_latency: Mutex<Duration>,
    /// If set, there seem to be ever more old sagas, and it takes this long to remove a batch.
    pub(crate) endless_cleanup: Mutex<Option<Duration>>,
    hooks: Mutex<HashMap<Point, BoxFuture<'static, Result<()>>>>,
}

/// A moment in a request to the log.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Point {
    BeforeLoad,
    BeforeClaim,
    AfterClaim,
    /// A record is stored, but the response has not been sent.
    AfterRecord,
    /// Before an append that finishes a saga without a record.
    BeforeEnd,
}

impl fmt::Debug for Server {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Server")
    }
}

impl std::ops::Deref for Server {
    type Target = ServerState;

    fn deref(&self) -> &ServerState {
        &self.0
    }
}

impl Server {
    /// Suspends the next request that reaches `point` while `hook` runs. If the hook fails, so does the request.
    pub(crate) fn once(&self, point: Point, hook: impl Future<Output = Result<()>> + Send + 'static) {
        self.hooks.lock().insert(point, Box::pin(hook));
    }

    async fn reach(&self, point: Point) -> Result<()> {
        let hook = self.hooks.lock().remove(&point);
        match hook {
            Some(hook) => hook.await,
            None => Ok(()),
        }
    }

    fn data(&self) -> Memory {
        self.0.data.lock().clone()
    }

    /// Switches to a replica that has the first `kept` records of the saga `x`, and none of its claims.
    pub(crate) async fn fail_over(&self, kept: usize) {
        let id = SagaId::from("x");
        let Stored { head, records } = self.load(&id).await.unwrap().unwrap();
        let replica = Memory::new();

        for (index, record) in records[..kept].iter().enumerate() {
            let append = Append {
                epoch: 1,
                index: index as u64,
                record: Some(record),
                phase: head.phase,
                until: None,
                at: head.changed,
            };

            if index == 0 {
                replica
                    .begin(&id, &head.lease, record, head.changed)
                    .await
                    .unwrap();
            } else {
                replica.append(&id, append).await.unwrap();
            }
        }

        *self.0.data.lock() = replica;
    }

    fn check_up(&self) -> Result<()> {
        if self.is_down.load(Ordering::SeqCst) {
            return Err(Error::new(
                ErrorKind::Unavailable,
                "server",
                "write",
                "no connection",
            ));
        }
        Ok(())
    }
}

impl SagaLog for Server {
    fn capability(&self) -> Capability {
        Capability::new("server").durable()
    }

    async fn begin(&self, saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Result<bool> {
        if self.refuses_sagas.load(Ordering::SeqCst) {
            return Err(Error::new(
                ErrorKind::Unavailable,
                "server",
                "begin",
                "no connection",
            ));
        }
        self.data().begin(saga, lease, record, at).await
    }

    async fn append(&self, saga: &SagaId, append: Append<'_>) -> Result<bool> {
        self.check_up()?;
        if append.record.is_some() && self.refuses_records.load(Ordering::SeqCst) {
            return Err(Error::new(
                ErrorKind::Unavailable,
                "server",
                "append",
                "out of memory",
            ));
        }

        if append.record.is_none() && append.phase == Phase::Ended {
            self.reach(Point::BeforeEnd).await?;
        }

        let result = self.data().append(saga, append).await;
        if append.record.is_none() {
            tokio::task::yield_now().await;
        } else {
            self.reach(Point::AfterRecord).await?;
        }
        result
    }

    async fn claim(&self, head: &Head, lease: &Lease) -> Result<Option<Stored>> {
        if self.refuses_claims.load(Ordering::SeqCst) {
            self.check_up()?;
        }
        self.reach(Point::BeforeClaim).await?;
        let claimed = self.data().claim(head, lease).await;
        self.reach(Point::AfterClaim).await.and(claimed)
    }

    async fn load(&self, saga: &SagaId) -> Result<Option<Stored>> {
        self.loads.fetch_add(1, Ordering::SeqCst);
        self.reach(Point::BeforeLoad).await?;
        self.data().load(saga).await
    }

    async fn list(&self, filter: ListFilter, after: Option<&SagaId>, limit: usize) -> Result<Vec<Head>> {
        let latency = *self.list_latency.lock();
        if matches!(filter, ListFilter::Due(_)) && !latency.is_zero() {
            tokio::time::sleep(latency).await;
        }
        self.data().list(filter, after, limit).await
    }

    async fn cancel(&self, saga: &SagaId) -> Result<bool> {
        self.data().cancel(saga).await
    }

    async fn forget(&self, before: u64, limit: usize) -> Result<usize> {
        self.check_up()?;
        let endless_cleanup = *self.endless_cleanup.lock();
        if let Some(latency) = endless_cleanup {
            tokio::time::sleep(latency).await;
            return Ok(limit);
        }
        self.data().forget(before, limit).await
    }

    async fn health(&self) -> Result<()> {
        Ok(())
    }

    async fn close(&self) -> Result<()> {
        Ok(())
    }
}
