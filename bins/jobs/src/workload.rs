//! The workload: each operation pushes a job, which workers handle in the background.

use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

use anyhow::Context;
use bench::{BoxError, Check, Class, Completion, Durability, Outcome, Rng, RunFacts, Stage, Unit, Workload};
use clock::{Clock, PreciseClock, Time};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use streams::{
    Backoff, HandlerError, HandlerResult, Options,
    jobs::{Job, Jobs},
};
use tokio::{
    sync::{Mutex as AsyncMutex, Semaphore, watch},
    time::sleep,
};

use crate::{
    Args,
    ledger::{Ledger, Plan},
};

/// A job, with its number in the ledger.
#[derive(Deserialize, Serialize)]
pub(crate) struct Work(u64);

impl Job for Work {
    const KIND: &str = "work";
}

/// The figures since the warm-up.
#[derive(Clone, Copy, Default)]
pub(crate) struct Totals {
    pub(crate) done: u64,
    pub(crate) retried: u64,
    pub(crate) work: Duration,
}

/// What the producers, the workers and the report share.
pub(crate) struct RunState {
    args: Args,
    jobs: Jobs,
    clock: PreciseClock,
    ledger: Mutex<Ledger>,
    /// Has a permit for each free place in the backlog. It is closed if the run cannot go on.
    backlog: Semaphore,
    /// A key has one push in flight, so that the order of its jobs is known.
    key_locks: Vec<AsyncMutex<()>>,
    /// Why the backlog cannot be drained, unless its jobs are lost.
    pub(crate) error: OnceLock<String>,
    pub(crate) totals: Mutex<Totals>,
    /// The waits of all jobs, of the first tenant and the others, and of the first priority and the others.
    pub(crate) waits: [Stage; 5],
}

pub(crate) struct JobWorkload(pub(crate) Arc<RunState>, pub(crate) Durability);

impl RunState {
    /// Starts the workers on the current runtime. Each keeps a receiver of `stop` until it has shut down.
    pub(crate) fn start(args: &Args, jobs: Jobs, stop: &watch::Sender<()>) -> Arc<Self> {
        let state = Arc::new(Self {
            args: args.clone(),
            jobs,
            clock: PreciseClock::new(),
            ledger: Mutex::default(),
            backlog: Semaphore::new(args.backlog as usize),
            key_locks: (0..args.keys).map(|_| AsyncMutex::new(())).collect(),
            error: OnceLock::new(),
            totals: Mutex::default(),
            waits: [1; 5].map(Stage::new),
        });

        for _ in 0..args.workers {
            binkit::spawn(Arc::clone(&state).run_worker(stop.subscribe()));
        }
        binkit::spawn(Arc::clone(&state).watch_progress());
        state
    }

    /// Pushes a job once the backlog has room. Only those of an open loop are `due` at a certain time.
    pub(crate) async fn push(&self, plan: Plan, due: Option<Time>) -> anyhow::Result<()> {
        let permit = self.backlog.acquire().await.ok();
        permit.context("the workers take no more jobs")?.forget();
        let _turn = match plan.key {
            Some(key) => Some(self.key_locks[key].lock().await),
            None => None,
        };

        let now = self.clock.now();
        let number = self.ledger.lock().push(plan, due.unwrap_or(now), now);
        let mut push = self.jobs.push(&Work(number));
        if let Some(key) = plan.key {
            push = push.ordered_by(key.to_string());
        }
        if let Some(delay) = plan.delay {
            push = push.after(delay);
        }
        if let Some(tenant) = plan.tenant {
            push = push.fair_by(tenant.to_string());
        }
        if let Some(priority) = plan.priority {
            push = push.priority(priority);
        }

        let pushed = push.await;
        if pushed.is_err() && self.ledger.lock().push_failed(number) {
            self.backlog.add_permits(1);
        }
        Ok(pushed.map(drop)?)
    }

    /// Waits until all jobs are done. Returns `false` if they never will be.
    pub(crate) async fn drain(&self) -> bool {
        self.backlog.acquire_many(self.args.backlog).await.is_ok()
    }

    async fn run_worker(self: Arc<Self>, mut stop: watch::Receiver<()>) {
        let retry = Backoff::forever().first(Duration::from_millis(10));
        let options = Options::new().parallel(self.args.slots).retry(retry);
        let state = Arc::clone(&self);
        let handler = move |Work(number), _| Arc::clone(&state).handle(number);

        let worker = self.jobs.worker().on_with(options, handler);
        if let Err(error) = worker.run_until(stop.changed()).await {
            self.error.get_or_init(|| error.to_string());
            self.backlog.close();
        }
    }

    async fn handle(self: Arc<Self>, number: u64) -> HandlerResult {
        let Some((plan, waited)) = self.ledger.lock().start(number, self.clock.now()) else {
            return Ok(());
        };
        if let Some(waited) = waited {
            let tenant = plan.tenant.map(|tenant| if tenant == 0 { 1 } else { 2 });
            let priority = plan.priority.map(|priority| if priority == 1 { 3 } else { 4 });
            for stage in [Some(0), tenant, priority].into_iter().flatten() {
                self.waits[stage].record(waited);
            }
        }

        // Even a timer of zero would take a millisecond.
        if !plan.work.is_zero() {
            sleep(plan.work).await;
        }

        let mut totals = self.totals.lock();
        totals.work += plan.work;
        if plan.fails {
            totals.retried += 1;
            return Err(HandlerError::transient("the load test fails this attempt"));
        }
        totals.done += 1;
        self.backlog.add_permits(1);
        Ok(())
    }

    /// Closes the backlog once its jobs have not moved for over a minute, so that nothing waits for them forever.
    async fn watch_progress(self: Arc<Self>) {
        let args = &self.args;
        let mut before = None;
        loop {
            sleep(Duration::from_mins(1) + args.work.max(args.long_work) + args.delay).await;
            let is_idle = self.backlog.available_permits() == args.backlog as usize;
            let ledger = self.ledger.lock();
            let progress = ledger.pushed + ledger.started;
            if before.replace(progress) == Some(progress) && !is_idle {
                break;
            }
        }

        // A server that does not respond may still have the jobs.
        if let Err(error) = self.jobs.counts::<Work>().await {
            self.error.get_or_init(|| error.to_string());
        }
        self.backlog.close();
    }
}

impl Workload for JobWorkload {
    /// In an open loop, when the next push was due.
    type Worker = Option<Time>;
    type Input = Plan;
    type Output = anyhow::Result<()>;

    fn classes(&self) -> &'static [Class] {
        const { &[Class::success("pushed"), Class::error("failed")] }
    }

    fn unit(&self) -> Unit {
        Unit::new("jobs")
    }

    async fn worker(&self, _id: usize) -> Result<Option<Time>, BoxError> {
        Ok(None)
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> Plan {
        self.0.args.draw(rng)
    }

    fn due(&self, next_due: &mut Option<Time>, due: Time) {
        *next_due = Some(due);
    }

    async fn op(&self, due: &mut Option<Time>, plan: &Plan) -> Self::Output {
        self.0.push(*plan, *due).await
    }

    fn settle(&self, _: &mut Option<Time>, _: Plan, result: Self::Output) -> Outcome {
        match result {
            Ok(()) => Outcome::Class(0),
            Err(error) => Outcome::Error(1, error.to_string().into()),
        }
    }

    fn begin_measurement(&self) {
        *self.0.totals.lock() = Totals::default();
        self.0.waits.iter().for_each(Stage::reset);
    }

    async fn drain(&self) {
        self.0.drain().await;
    }

    fn completed(&self) -> Option<Completion> {
        let done = Completion::new("jobs", self.0.totals.lock().done);
        let error = self.0.error.get().cloned();
        Some(done.with_latency_of(&self.0.waits[0]).with_error(error))
    }

    fn durability(&self) -> Option<Durability> {
        Some(self.1.clone())
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        let was_cut_short = run.interrupted || self.0.error.get().is_some();
        self.0.ledger.lock().checks(was_cut_short)
    }
}
