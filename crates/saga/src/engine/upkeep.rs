//! The periodic work of an engine: it recovers abandoned sagas, resumes parked ones, and removes old ones.
//!
//! One *round* does all three. Rounds run in a background task of the engine, or in [`Engine::watch`], which
//! pauses that task.
#![expect(
    clippy::manual_async_fn,
    reason = "an `async fn` is not provably `Send` with a `dyn` log"
)]

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{
        Arc, Weak,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
    task::Poll,
    time::Duration,
};

use parking_lot::Mutex;
use tokio::{
    runtime::Handle,
    task::AbortHandle,
    time::{Instant, sleep},
};

use super::{
    Engine, Inner, Value, micros,
    parked::ParkedSagas,
    recover::{Scope, Sweep, log_failure, log_success, recover_in_background, sweep},
    skewed_leases::SkewedLeases,
    tasks,
};
use crate::{
    SagaLog,
    backend::BoxFuture,
    telemetry::{self, Request},
};

/// The time before each round of the background task.
const INTERVAL: Duration = Duration::from_secs(5);
/// The number of sagas that are forgotten at a time: other writes wait meanwhile.
const FORGET_BATCH: usize = 1_000;
/// The number of parked sagas that a round lists.
const PARKED_PER_ROUND: usize = 1_000;

/// What decides whether a round runs, and what it does.
#[derive(Debug, Default)]
pub(super) struct Upkeep {
    has_task: AtomicBool,
    /// The number of calls of `watch` in progress.
    watches: AtomicUsize,
    /// Unset for an engine that only reads, which must not apply the default retention to a log in memory whose writers
    /// keep their sagas for longer.
    may_remove: AtomicBool,
}

/// Stops the background task when it is dropped. Only the clones of an [`Engine`] hold it, not its sagas.
#[derive(Debug, Default)]
pub(super) struct BackgroundTask(Mutex<Option<AbortHandle>>);

/// What one round passes on to the next.
#[derive(Default)]
struct Rounds {
    skewed_leases: SkewedLeases,
    parked_sagas: ParkedSagas,
}

/// The background task's reference to its engine.
struct TaskGuard<T, S, L>(Weak<Inner<T, S, L>>);

/// Pauses the background task until it is dropped.
struct WatchGuard<'e>(&'e Upkeep);

impl<T: Value, S: Send + Sync + 'static, L: SagaLog> Engine<T, S, L> {
    /// Recovers abandoned sagas and removes old ones, at once and then every `interval`, until the engine is
    /// closed. An engine [does this by itself](Self#recovery) every 5 s, so you need this call only for another
    /// interval, or with [`manual_recovery`](crate::EngineBuilder::manual_recovery).
    ///
    /// A saga is old once its [retention](crate::EngineBuilder::retention) has passed. Without one, this removes
    /// nothing from a durable log.
    ///
    /// Unlike automatic recovery, this looks after the whole log: it [parks](crate::EngineBuilder::park_after)
    /// abandoned sagas that have none of this engine's steps.
    ///
    /// Cancel safe. Automatic recovery pauses until you drop the future.
    pub fn watch(&self, interval: Duration) -> impl Future<Output = ()> + Send {
        async move {
            let engine = self.in_use();
            let _watching = WatchGuard::new(&engine.upkeep);
            engine.upkeep.allow_removal();
            engine.vitals.next_sweep.set(engine.now());

            let mut rounds = Rounds::default();
            loop {
                rounds.run_next(engine, Scope::WholeLog).await;

                engine.vitals.next_sweep.set(engine.now() + micros(interval));
                if engine.running.closed_within(interval).await {
                    return;
                }
            }
        }
    }

    /// Returns the engine's state, and makes sure that its background task runs. The engine may have been built
    /// outside a runtime, or in one that has ended since.
    #[inline]
    pub(super) fn in_use(&self) -> &Arc<Inner<T, S, L>> {
        if let Some(task) = &self.background_task
            && !self.inner.upkeep.has_task.load(Ordering::Relaxed)
        {
            task.start(&self.inner);
        }
        &self.inner
    }
}

impl Upkeep {
    /// Lets rounds remove the sagas whose retention has passed.
    #[inline]
    pub(super) fn allow_removal(&self) {
        // Every new saga calls this. An unconditional write would move the cache line between threads.
        if !self.may_remove.load(Ordering::Relaxed) {
            self.may_remove.store(true, Ordering::Relaxed);
        }
    }
}

impl BackgroundTask {
    #[cold]
    fn start<T: Value, S: Send + Sync + 'static, L: SagaLog>(&self, engine: &Arc<Inner<T, S, L>>) {
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        if engine.running.is_closed() || engine.upkeep.has_task.swap(true, Ordering::Relaxed) {
            return;
        }

        engine.vitals.next_sweep.set(engine.now() + micros(INTERVAL));
        let task = run_in_background(TaskGuard(Arc::downgrade(engine)));
        *self.0.lock() = Some(tasks::spawn(&runtime, task));
    }
}

impl Drop for BackgroundTask {
    fn drop(&mut self) {
        if let Some(task) = self.0.get_mut() {
            task.abort();
        }
    }
}

impl Rounds {
    async fn run_next<T: Value, S: Send + Sync + 'static, L: SagaLog>(
        &mut self,
        engine: &Arc<Inner<T, S, L>>,
        scope: Scope,
    ) {
        // Removing the backlog of months takes minutes, so recovery runs in between.
        loop {
            self.recover(engine, scope).await;

            let may_remove = engine.upkeep.may_remove.load(Ordering::Relaxed);
            let has_more = may_remove && forget_old_sagas(engine).await;
            if !has_more || engine.running.is_closed() {
                return;
            }
        }
    }

    async fn recover<T: Value, S: Send + Sync + 'static, L: SagaLog>(
        &mut self,
        engine: &Arc<Inner<T, S, L>>,
        scope: Scope,
    ) {
        // A saga that fails now is due again in the next round. A round does not wait for the sagas, which may
        // take long.
        let swept = sweep(engine, Sweep::InBackground, scope).await;
        let mut has_failed = log_failure(engine, Request::List, &swept);

        // Also recovers abandoned sagas whose leases are too long, because a clock was set back.
        let abandoned = self.skewed_leases.find_abandoned(engine).await;
        has_failed |= log_failure(engine, Request::List, &abandoned);
        recover_in_background(engine, abandoned.unwrap_or_default(), scope).await;

        let visited = self.parked_sagas.visit(engine, PARKED_PER_ROUND).await;
        has_failed |= log_failure(engine, Request::List, &visited);
        if !has_failed {
            log_success(engine, Request::List);
        }
    }
}

impl<T, S, L> TaskGuard<T, S, L> {
    /// Keeps the engine from starting another task.
    fn disarm(&mut self) {
        self.0 = Weak::new();
    }
}

impl<T, S, L> Drop for TaskGuard<T, S, L> {
    fn drop(&mut self) {
        // If the runtime has ended, the next use of the engine starts another task.
        if let Some(engine) = self.0.upgrade() {
            engine.upkeep.has_task.store(false, Ordering::Relaxed);
        }
    }
}

impl<'e> WatchGuard<'e> {
    fn new(upkeep: &'e Upkeep) -> Self {
        upkeep.watches.fetch_add(1, Ordering::Relaxed);
        Self(upkeep)
    }
}

impl Drop for WatchGuard<'_> {
    fn drop(&mut self) {
        self.0.watches.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The body of the background task.
fn run_in_background<T: Value, S: Send + Sync + 'static, L: SagaLog>(
    mut guard: TaskGuard<T, S, L>,
) -> BoxFuture<'static, ()> {
    Box::pin(async move {
        let mut rounds = pin!(run_rounds(Weak::clone(&guard.0)));
        poll_fn(move |cx| {
            catch_unwind(AssertUnwindSafe(|| rounds.as_mut().poll(cx))).unwrap_or_else(|_| {
                // Another task would only repeat the panic, so it is left to `health` to report the stalled recovery.
                guard.disarm();
                Poll::Ready(())
            })
        })
        .await;
    })
}

/// Runs rounds until the engine is closed or gone.
async fn run_rounds<T: Value, S: Send + Sync + 'static, L: SagaLog>(engine: Weak<Inner<T, S, L>>) {
    let mut rounds = Rounds::default();
    loop {
        sleep(INTERVAL).await;
        let Some(engine) = engine.upgrade().filter(|engine| !engine.running.is_closed()) else {
            return;
        };

        if engine.upkeep.watches.load(Ordering::Relaxed) == 0 {
            rounds.run_next(&engine, Scope::OwnKind).await;
            engine.vitals.next_sweep.set(engine.now() + micros(INTERVAL));
        }
    }
}

/// Deletes sagas whose retention has passed, for about `INTERVAL`. Returns whether it has stopped for lack of time.
/// After an error, the rest is left to the next round.
async fn forget_old_sagas<T, S, L: SagaLog>(engine: &Inner<T, S, L>) -> bool {
    let Some(retention) = engine.retention else {
        return false;
    };

    let deadline = Instant::now() + INTERVAL;
    let ended_before = engine.now().saturating_sub(micros(retention));
    let result = loop {
        match engine.log.forget(ended_before, FORGET_BATCH).await {
            Ok(forgotten) if forgotten >= FORGET_BATCH && Instant::now() < deadline => {}
            result => break result,
        }
    };

    if log_failure(engine, Request::Cleanup, &result) {
        engine.vitals.failed_cleanups.fetch_add(1, Ordering::Relaxed);
        telemetry::count_failed_cleanup(engine.log.capability().backend, &engine.name);
    } else {
        log_success(engine, Request::Cleanup);
    }
    result.is_ok_and(|forgotten| forgotten >= FORGET_BATCH)
}
