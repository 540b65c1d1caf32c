//! Tells whether an engine makes progress, and why not, by the rule in `backends::__private::health`.
#![expect(
    clippy::manual_async_fn,
    reason = "an `async fn` is not provably `Send` with a `dyn` log"
)]

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use backends::{
    __private::health::{PERIOD, Progress, Refusal},
    Error, ErrorKind, Result,
};

use super::{Engine, Inner, Value, existing::is_other_kind, micros, recover::assess};
use crate::{Key, ListFilter, SagaId, SagaLog, telemetry::Outages};

/// What an engine has noticed of its own work.
#[derive(Debug, Default)]
pub(super) struct Vitals {
    // The kinds of writes are apart, since a full server may accept some of them.
    pub(super) begins: Writes,
    pub(super) appends: Writes,
    pub(super) claims: Writes,
    /// When the log last failed to renew a lease.
    pub(super) renewal_failed_at: Timestamp,
    /// The results of attempts, by the id of their saga.
    progress: Progress,
    failing_calls: AtomicU64,
    /// The time since which `execute` has rejected every saga because of `max_running`.
    pub(super) overloaded_since: Timestamp,
    /// The time of the next search for due sagas. With `manual_recovery`, it is unset until `watch` is called.
    pub(super) next_sweep: Timestamp,
    pub(super) failed_cleanups: AtomicU64,
    pub(super) outages: Outages,
}

/// The writes of one kind.
#[derive(Debug, Default)]
pub(super) struct Writes {
    refusal: Refusal,
    failed_at: Timestamp,
}

/// An optional time in microseconds since the Unix epoch. It is stored plus one, so that zero means `None`.
#[derive(Debug, Default)]
pub(super) struct Timestamp(AtomicU64);

/// A call with a failed attempt, until it is done or given up. Failures only count while there is such a
/// call.
pub(super) struct FailingCall<'a>(&'a Vitals);

impl<T: Value, S: Send + Sync + 'static, L: SagaLog> Engine<T, S, L> {
    /// Checks that the log accepts writes and that steps succeed. A slow or postponed step does not fail the
    /// check unless it keeps other sagas from running. Sagas that are [parked](crate::SagaOutcome::Parked) or
    /// need another version of your code never fail the check.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// - The errors of [`SagaLog::health`], and [`Closed`](ErrorKind::Closed) after [`close`](Self::close).
    /// - The error from a write that the log rejected within the last 30 s, unless a write of the same kind
    ///   (starting, appending to or claiming a saga) has succeeded since.
    /// - [`Unavailable`](ErrorKind::Unavailable) if steps have been retried for 30 s and none has succeeded.
    ///   The message includes the last error. The check still passes if only one saga is failing and other
    ///   sagas have succeeded before. It also ignores a step that had already been failing for 30 s when
    ///   another step succeeded.
    /// - [`Unavailable`](ErrorKind::Unavailable) if no step has succeeded for 30 s, and either recovery is
    ///   stalled or the engine is full. Recovery is stalled if a saga with an expired lease is not being
    ///   claimed. The engine is full if it has rejected a new saga and is still at its
    ///   [`max_running`](crate::EngineBuilder::max_running) limit.
    /// - [`Unavailable`](ErrorKind::Unavailable) if a saga has been waiting for recovery for 30 s, and either
    ///   its records are corrupt, or this engine is idle, has
    ///   [`manual_recovery`](crate::EngineBuilder::manual_recovery) and is not running [`watch`](Self::watch).
    ///   The message names the saga.
    pub fn health(&self) -> impl Future<Output = Result<()>> + Send {
        async move {
            let engine = &**self.in_use();
            let backend = engine.log.capability().backend;
            if engine.running.is_closed() {
                return Err(Error::new(
                    ErrorKind::Closed,
                    backend,
                    "health",
                    "the engine was closed",
                ));
            }

            engine.log.health().await?;
            for writes in engine.vitals.writes() {
                writes.refusal.check(Duration::from_micros(engine.now()))?;
            }

            // The engine's clock may have been set back.
            let now = engine.now();
            engine.vitals.progress.clamp_to(Duration::from_micros(now));
            engine.vitals.overloaded_since.clamp_to(now);

            let is_full = engine.running.count() >= engine.max_running;
            check_progress(engine, engine.vitals.overloaded_since.get().filter(|_| is_full))?;
            check_due_sagas(engine).await
        }
    }

    /// Returns how many times this engine has failed to remove old sagas from the log.
    #[must_use]
    pub fn failed_cleanups(&self) -> u64 {
        self.inner.vitals.failed_cleanups.load(Ordering::Relaxed)
    }
}

impl Vitals {
    /// Records that a call of this saga got a regular response.
    pub(super) fn succeeded(&self, now: u64, saga: &SagaId) {
        self.progress.succeeded(Duration::from_micros(now), saga.as_str());
    }

    /// Records a failed attempt of a call that first failed at `since`. Returns `None` if the call is known to
    /// fail on its own, because it must not keep the failures of other calls from being cleared.
    pub(super) fn failed(&self, now: u64, since: u64, key: Key<'_>, why: &str) -> Option<FailingCall<'_>> {
        self.progress.clamp_to(Duration::from_micros(now));
        let since = Duration::from_micros(since);
        if self.progress.fails_alone(since) {
            return None;
        }

        self.failing_calls.fetch_add(1, Ordering::Relaxed);
        let reason = format!("{} fails: {why}", key.step);
        self.progress
            .failed(Duration::from_micros(now), since, key.saga, reason);
        Some(FailingCall(self))
    }

    /// Whether a write has failed at `time` or later.
    pub(super) fn has_write_failed_since(&self, time: u64) -> bool {
        let failed_at = self.writes().map(|writes| writes.failed_at.get());
        failed_at.into_iter().flatten().any(|at| at >= time)
    }

    const fn writes(&self) -> [&Writes; 3] {
        [&self.begins, &self.appends, &self.claims]
    }
}

impl Writes {
    /// Notes the result of a write. `now` is called only for a failure.
    pub(super) fn note<R>(&self, result: &Result<R>, now: impl FnOnce() -> u64) {
        match result {
            Ok(_) => self.refusal.accepted(),
            // This is about one saga, not about the log. `Invalid` counts, because it may be a missing permission.
            Err(error) if error.kind() == ErrorKind::Conflict => {}
            Err(error) => {
                let now = now();
                self.refusal.refused(Duration::from_micros(now), error);
                self.failed_at.set(now);
            }
        }
    }
}

impl Timestamp {
    pub(super) fn get(&self) -> Option<u64> {
        self.0.load(Ordering::Relaxed).checked_sub(1)
    }

    pub(super) fn set(&self, time: u64) {
        self.0.store(time.saturating_add(1), Ordering::Relaxed);
    }

    fn clamp_to(&self, time: u64) {
        self.0.fetch_min(time.saturating_add(1), Ordering::Relaxed);
    }

    pub(super) fn clear(&self) {
        // Every new saga calls this. An unconditional write would move the cache line between threads.
        if self.get().is_some() {
            self.0.store(0, Ordering::Relaxed);
        }
    }
}

impl Drop for FailingCall<'_> {
    fn drop(&mut self) {
        if self.0.failing_calls.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.0.progress.settled();
        }
    }
}

/// Applies the shared rule. `waiting_since` is the time since which a saga has been waiting to run.
fn check_progress<T, S, L: SagaLog>(engine: &Inner<T, S, L>, waiting_since: Option<u64>) -> Result<()> {
    let now = Duration::from_micros(engine.now());
    let waiting_since = waiting_since.map(Duration::from_micros);
    let backend = engine.log.capability().backend;
    engine
        .vitals
        .progress
        .check(now, waiting_since, backend, "a step")
}

/// Fails if a saga has been due for long, and no recovery is going to finish or park it.
async fn check_due_sagas<T: Value, S, L: SagaLog>(engine: &Inner<T, S, L>) -> Result<()> {
    let long_ago = ListFilter::Due(engine.now().saturating_sub(micros(PERIOD)));
    let Some(head) = engine.log.list(long_ago, None, 1).await?.pop() else {
        return Ok(());
    };
    let stored = engine.log.load(&head.saga).await?;
    let Some(stored) = stored.filter(|stored| stored.head == head && !is_other_kind(engine, stored)) else {
        return Ok(());
    };

    let next_sweep = engine.vitals.next_sweep.get();
    let is_at_work = next_sweep.is_some() || engine.running.count() > 0;
    let cause = match assess(engine, &stored) {
        Err(error) if error.kind() == ErrorKind::Corrupt => error.to_string(),
        Err(_) => return Ok(()),
        Ok(_) if !is_at_work => "no process calls `watch`".to_owned(),
        Ok(_) => {
            // The interval between sweeps is an intended delay, so the saga only counts once a sweep is overdue.
            let waiting_since = head.lease.until.max(next_sweep.unwrap_or(engine.started));
            return check_progress(engine, Some(waiting_since));
        }
    };

    let seconds = engine.now().saturating_sub(head.lease.until) / 1_000_000;
    let why = format!("no process has run saga {} for {seconds} s: {cause}", head.saga);
    Err(Error::new(
        ErrorKind::Unavailable,
        engine.log.capability().backend,
        "health",
        why,
    ))
}
