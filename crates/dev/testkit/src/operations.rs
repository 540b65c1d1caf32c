//! Seeded histories of what happens to a service in production, and a model that checks them.
//!
//! A [`History`] appends items, starts, stops and kills processes, and injects faults of the server. It also
//! says how each call of the handler behaves: it succeeds, fails, is slow, computes without yielding, or
//! hangs. An adapter implements [`Service`] for the pattern under test, and passes each delivery to
//! [`Process::handle`]. The model then checks the recorded events against its [`Guarantees`]:
//!
//! - Every accepted item is handled, or becomes a dead letter.
//! - The items of a key are handled in order, and one at a time.
//! - The number of an attempt equals the number of calls.
//! - No retry comes before its time.
//! - An item becomes a dead letter after the configured number of real failures, and no sooner.
//! - After clean stops alone, nothing is handled twice.
//! - A call that an orderly stop interrupts is neither a failure nor a crash.
//!
//! A history of [`Steady`] traffic meets a lasting [`Disruption`]. The model also checks it against the
//! [`Limits`] of the service:
//!
//! - **Progress**: an accepted item has an outcome within a stated time, once no disruption blocks it. A failing
//!   key blocks no other.
//! - **Bounds**: the server and the process keep at most twice the items that wait, or have just ended.
//! - **Honest health**: if progress stops, the health check fails and names the cause. It passes while work
//!   moves, while nothing that has failed is left, and while a single key fails among others, unless the server
//!   is in disruption or the alarm [states a fact](Service::states_fact).
//!
//! A *dead letter* is an item that the service has given up. A *trial* is the test that runs a series of
//! histories.
//!
//! `HISTORIES=1000` sets the number of histories, and `HISTORY_SEED=17` the first seed. A failure prints its
//! seed and its events. A seed fixes the operations, but not the scheduling of tasks.

use std::{
    env,
    panic::{AssertUnwindSafe, catch_unwind},
    sync::{
        OnceLock,
        atomic::{AtomicU64, Ordering},
    },
    thread,
    time::Duration,
};

use libtest_mimic::Failed;
use tokio::runtime::{Builder, Runtime};

mod history;
mod liveness;
mod model;
mod process;
mod runner;
mod steady;
mod trace;

pub use history::{Fault, History, Item, Outcome, Profile, Time};
pub use liveness::{Limits, Observation};
pub use model::Guarantees;
pub use process::{Process, RequestError};
use runner::Runner;
pub use steady::{Disruption, HANDLER_FAILURE, Steady};
use trace::Trace;
pub use trace::{DeadLetter, Receipt};

/// The adapter between histories and a pattern. It lives for one history, and owns the storage that outlives
/// processes.
#[expect(
    async_fn_in_trait,
    reason = "a history runs on one task, so its futures need not be `Send`"
)]
pub trait Service {
    /// What runs in one process: a consumer, an engine, a reactor.
    type Instance;

    /// What the pattern promises with the settings of this history.
    fn guarantees(&self) -> Guarantees;

    /// Starts an instance that passes its deliveries to `process`.
    ///
    /// # Errors
    ///
    /// If it cannot start, which fails the history.
    async fn start(&mut self, process: Process) -> Result<Self::Instance, Failed>;

    /// Stops an instance as a deployment does.
    ///
    /// # Errors
    ///
    /// If the stop was not clean. That fails a history without faults.
    async fn stop(&mut self, instance: Self::Instance) -> Result<(), Failed>;

    /// Ends an instance as a crash does. Before this is called, its [`Process`] has been made to hang in all
    /// handler calls and requests.
    async fn kill(&mut self, instance: Self::Instance) {
        drop(instance);
    }

    /// Submits items in their order, and returns a receipt for each. `instance` is one that runs, if any
    /// does.
    async fn append(&mut self, instance: Option<&Self::Instance>, items: &[Item]) -> Vec<Receipt>;

    /// Begins a fault of a real server. [`Process::request`] simulates faults by itself.
    ///
    /// # Errors
    ///
    /// If the server cannot be controlled.
    fn inject(&mut self, _fault: Fault) -> Result<(), Failed> {
        Ok(())
    }

    /// Ends that fault, and returns when the server responds again.
    ///
    /// # Errors
    ///
    /// If the server cannot be controlled.
    async fn heal(&mut self, _fault: Fault) -> Result<(), Failed> {
        Ok(())
    }

    /// What the pattern states for the settings of a history of [`Steady`] traffic.
    fn limits(&self) -> Limits {
        Limits::default()
    }

    /// Looks at the storage and at an instance, in a history of [`Steady`] traffic.
    ///
    /// # Errors
    ///
    /// If that is not possible, which fails the history.
    async fn observe(&mut self, _instance: &Self::Instance) -> Result<Observation, Failed> {
        Err("this service cannot be observed".into())
    }

    /// Whether the text of a failed health check states a fact that needs an operator. Such an alarm may go on
    /// while work moves.
    fn states_fact(&self, alarm: &str) -> bool {
        alarm.contains("parked") || alarm.contains("lost")
    }

    /// Makes a backup of the storage, for [`Disruption::Restore`].
    fn back_up(&mut self) {}

    /// Replaces the storage by its backup.
    ///
    /// # Errors
    ///
    /// If the server cannot be controlled.
    fn restore(&mut self) -> Result<(), Failed> {
        Err("this service has no backups".into())
    }

    /// The dead letters that have appeared since the last call.
    async fn dead_letters(&mut self) -> Vec<DeadLetter> {
        Vec::new()
    }

    /// Does what an operator has to do for all work to end, such as a replay. Called after a disruption, and
    /// repeatedly at the end of a history.
    ///
    /// # Errors
    ///
    /// If that is refused, which fails the history.
    async fn maintain(&mut self, _instance: &Self::Instance) -> Result<(), Failed> {
        Ok(())
    }

    /// Checks that no work is left. Called repeatedly at the end of a history.
    ///
    /// # Errors
    ///
    /// Says what is left.
    async fn check_idle(&mut self, instance: &Self::Instance) -> Result<(), Failed>;

    /// Checks what only this pattern promises, and removes what the history has stored.
    ///
    /// # Errors
    ///
    /// Says which promise was broken.
    async fn finish(&mut self) -> Result<(), Failed> {
        Ok(())
    }
}

/// A series of histories with consecutive seeds.
#[derive(Clone, Debug)]
#[must_use]
pub struct Histories {
    profile: Profile,
    count: u64,
    concurrency: u64,
}

impl Histories {
    /// A series of `count` histories, unless the variable `HISTORIES` has another number.
    pub fn new(profile: Profile, count: u64) -> Self {
        Self {
            profile,
            count: Self::requested().unwrap_or(count),
            concurrency: 1,
        }
    }

    /// A series of two histories of steady traffic: one without a crash, and one with.
    pub fn steady(profile: Profile, steady: Steady) -> Self {
        Self::new(
            Profile {
                steady: Some(steady),
                ..profile
            },
            2,
        )
    }

    /// The number in the variable `HISTORIES`.
    #[must_use]
    pub fn requested() -> Option<u64> {
        env_number("HISTORIES")
    }

    /// A time limit for a trial that runs a series: five minutes, and one more for each history that
    /// `HISTORIES` requests.
    #[must_use]
    pub fn deadline() -> Duration {
        Duration::from_secs(300 + 60 * Self::requested().unwrap_or(0))
    }

    /// Runs this many histories at the same time. In real time, a history mostly waits.
    pub fn concurrency(self, concurrency: u64) -> Self {
        Self { concurrency, ..self }
    }

    /// Runs each history on a runtime of its own, with the service that `open` returns for it.
    ///
    /// # Errors
    ///
    /// The first history that fails, with its seed and its events.
    pub fn run<S: Service>(
        &self,
        open: impl AsyncFn(&History) -> Result<S, Failed> + Sync,
    ) -> Result<(), Failed> {
        let first_seed = env_number("HISTORY_SEED").unwrap_or(0);
        let next_index = AtomicU64::new(0);
        let first_failure = OnceLock::new();

        // Each thread takes the next history, until none is left or one has failed.
        let work = || {
            while first_failure.get().is_none() {
                let index = next_index.fetch_add(1, Ordering::Relaxed);
                if index >= self.count {
                    break;
                }

                if let Err(failed) = self.run_one(first_seed + index, &open) {
                    // If another thread has failed first, its failure is the one to report.
                    let _ = first_failure.set(failed);
                }
            }
        };

        thread::scope(|scope| {
            for _ in 0..self.concurrency.min(self.count) {
                scope.spawn(work);
            }
        });

        match first_failure.into_inner() {
            Some(failed) => Err(failed),
            None => Ok(()),
        }
    }

    fn run_one<S: Service>(
        &self,
        seed: u64,
        open: &impl AsyncFn(&History) -> Result<S, Failed>,
    ) -> Result<(), Failed> {
        let history = History::generate(seed, &self.profile);
        let runtime = build_runtime(self.profile.time)?;
        // Created inside the runtime, so that its times come from that runtime's clock, which may be paused.
        let trace = runtime.block_on(async { Trace::new(&history) });

        let run = async { Runner::new(open(&history).await?, &history, &trace).run().await };
        // A panic is caught, so that it too is reported with the seed and the events.
        let result = catch_unwind(AssertUnwindSafe(|| runtime.block_on(run)));
        let failed = match result {
            Ok(Ok(())) => return Ok(()),
            Ok(Err(failed)) => failed,
            Err(_panic) => "the history panicked".into(),
        };

        let reason = failed.message().unwrap_or_default();
        Err(format!("{trace}\nHISTORY_SEED={seed} HISTORIES=1 fails: {reason}").into())
    }
}

fn build_runtime(time: Time) -> std::io::Result<Runtime> {
    match time {
        Time::Paused => Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .build(),
        Time::Real => Builder::new_multi_thread().worker_threads(2).enable_all().build(),
    }
}

fn env_number(name: &str) -> Option<u64> {
    let text = env::var(name).ok()?;
    Some(
        text.parse()
            .unwrap_or_else(|_| panic!("{name} must be a number, not {text:?}")),
    )
}
