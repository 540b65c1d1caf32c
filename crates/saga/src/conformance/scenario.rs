//! An order for the conformance cases that control when a step returns, and what happens during a request to
//! the log.
//!
//! The order has the steps `charge` and `ship`, each of which waits until the case lets it return. The lease is
//! too long to be renewed during a case, so the log sees only the requests that the case causes.

use std::{collections::HashMap, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use super::Fixture;
use crate::{
    Call, DynSagaLog, Engine, HandlerResult, Head, History, ListFilter, ManualClock, Operator, Result, Saga,
    SagaId, SagaOutcome, Step, Time,
    backend::{Append, BoxFuture, Capability, Lease, Stored},
};

const LEASE: Duration = Duration::from_hours(1);
/// How long a case waits before it reports a hang.
const PATIENCE: Duration = Duration::from_mins(2);

pub(super) struct Scenario {
    pub(super) id: SagaId,
    pub(super) engine: Engine<u32, Services, HookedLog>,
    /// Uses the second handle, as another process would.
    pub(super) operator: Operator<HookedLog>,
    second_handle: HookedLog,
    clock: ManualClock,
}

pub(super) struct Services {
    calls: watch::Sender<usize>,
    /// Each permit lets one call return.
    responses: Semaphore,
}

/// A moment in a request to the log.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) enum Point {
    BeforeBegin,
    AfterBegin,
    BeforeClaim,
}

/// The log under test, with hooks that delay a request or make it fail.
#[derive(Clone)]
pub(super) struct HookedLog {
    log: Arc<dyn DynSagaLog>,
    hooks: Arc<Mutex<Hooks>>,
}

type Hooks = HashMap<Point, BoxFuture<'static, Result<()>>>;

impl Scenario {
    pub(super) fn new(fixture: Fixture) -> Arc<Self> {
        let clock = ManualClock::at(Time::from_nanos(1_000_000_000_000));
        let hooks = Arc::default();
        let [log, second_handle] = [fixture.log, fixture.second_handle].map(|log| HookedLog {
            log,
            hooks: Arc::clone(&hooks),
        });

        Arc::new(Self {
            id: "a".into(),
            engine: engine(log, &clock),
            operator: Operator::new(second_handle.clone()).clock(clock.clone()),
            second_handle,
            clock,
        })
    }

    /// Runs `hook` in the next request that reaches `point`. If the hook fails, so does the request.
    pub(super) fn once(&self, point: Point, hook: impl Future<Output = Result<()>> + Send + 'static) {
        self.second_handle.hooks.lock().insert(point, Box::pin(hook));
    }

    /// Starts the order with the value 0. Each step adds 1.
    pub(super) async fn start(&self) -> Result<bool> {
        without_hanging(self.engine.start(self.id.clone(), 0)).await
    }

    /// An engine with other steps on the second handle.
    pub(super) fn engine_with(&self, steps: &[&str]) -> Engine<u32, Services, HookedLog> {
        engine_with(steps, self.second_handle.clone(), &self.clock)
    }

    /// Lets this many more calls return.
    pub(super) fn respond(&self, calls: usize) {
        self.engine.services().responses.add_permits(calls);
    }

    /// Waits until the engine has made this many calls in all.
    pub(super) async fn wait_for_calls(&self, count: usize) {
        let mut calls = self.engine.services().calls.subscribe();
        without_hanging(calls.wait_for(|calls| *calls == count))
            .await
            .unwrap();
    }

    /// Lets the engine finish the order, and checks that it called each step once.
    pub(super) async fn assert_completes(&self) {
        self.respond(2);
        let outcome = self.engine.outcome(self.id.clone(), PATIENCE).await.unwrap();
        assert_eq!(outcome, Some(SagaOutcome::Completed(2)));
        assert_eq!(*self.engine.services().calls.borrow(), 2);
    }

    /// Lets the lease expire, and returns how many orders another process then completes.
    pub(super) async fn recover(&self) -> u64 {
        self.clock.advance(LEASE);
        let successor = engine(self.second_handle.clone(), &self.clock);
        successor.services().responses.add_permits(2);
        without_hanging(successor.recover()).await.unwrap().completed
    }

    pub(super) async fn history(&self) -> Option<History> {
        self.operator.show(&self.id).await.unwrap()
    }
}

pub(super) async fn without_hanging<F: Future>(future: F) -> F::Output {
    tokio::time::timeout(PATIENCE, future).await.unwrap()
}

fn engine(log: HookedLog, clock: &ManualClock) -> Engine<u32, Services, HookedLog> {
    engine_with(&["charge", "ship"], log, clock)
}

fn engine_with(steps: &[&str], log: HookedLog, clock: &ManualClock) -> Engine<u32, Services, HookedLog> {
    let saga = Saga::new(steps.iter().map(|name| Step::new(name, act)));
    let services = Services {
        calls: watch::Sender::new(0),
        responses: Semaphore::new(0),
    };

    let builder = Engine::builder(saga, services, log).clock(clock.clone());
    builder
        .lease(LEASE)
        .drain(PATIENCE)
        .manual_recovery()
        .build()
        .unwrap()
}

async fn act(value: &mut u32, call: &Call<Services>) -> HandlerResult {
    call.calls.send_modify(|calls| *calls += 1);
    call.responses.acquire().await.unwrap().forget();
    *value += 1;
    Ok(())
}

impl HookedLog {
    fn inner(&self) -> &dyn DynSagaLog {
        &*self.log
    }

    fn reach(&self, point: Point) -> BoxFuture<'static, Result<()>> {
        let hook = self.hooks.lock().remove(&point);
        hook.unwrap_or_else(|| Box::pin(async { Ok(()) }))
    }
}

impl crate::SagaLog for HookedLog {
    fn capability(&self) -> Capability {
        self.inner().capability()
    }

    async fn begin(&self, saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Result<bool> {
        self.reach(Point::BeforeBegin).await?;
        let has_begun = self.inner().begin(saga, lease, record, at).await?;
        self.reach(Point::AfterBegin).await?;
        Ok(has_begun)
    }

    async fn append(&self, saga: &SagaId, append: Append<'_>) -> Result<bool> {
        self.inner().append(saga, append).await
    }

    async fn claim(&self, head: &Head, lease: &Lease) -> Result<Option<Stored>> {
        self.reach(Point::BeforeClaim).await?;
        self.inner().claim(head, lease).await
    }

    async fn load(&self, saga: &SagaId) -> Result<Option<Stored>> {
        self.inner().load(saga).await
    }

    async fn list(&self, filter: ListFilter, after: Option<&SagaId>, limit: usize) -> Result<Vec<Head>> {
        self.inner().list(filter, after, limit).await
    }

    async fn cancel(&self, saga: &SagaId) -> Result<bool> {
        self.inner().cancel(saga).await
    }

    async fn forget(&self, before: u64, limit: usize) -> Result<usize> {
        self.inner().forget(before, limit).await
    }

    async fn health(&self) -> Result<()> {
        self.inner().health().await
    }

    async fn close(&self) -> Result<()> {
        self.inner().close().await
    }
}

backends::impl_debug!(HookedLog { log });
