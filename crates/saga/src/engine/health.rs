//! Tells whether an engine makes progress, and why not, by the rule in `backends::health`.
#![expect(
    clippy::manual_async_fn,
    reason = "an `async fn` is not provably `Send` with a `dyn` log"
)]

use std::{
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use backends::{
    Error, ErrorKind, Result,
    health::{PERIOD, Progress, Refusal},
};

use super::{Engine, Inner, Value, micros, recover::assess};
use crate::{Key, ListFilter, SagaLog};

/// What an engine has noticed of its own work.
#[derive(Debug, Default)]
pub(super) struct Vitals {
    // The kinds of writes are apart, since a full server may accept some of them.
    pub(super) begins: Writes,
    pub(super) appends: Writes,
    pub(super) claims: Writes,
    /// The results of attempts, by the id of their saga.
    pub(super) progress: Progress,
    failing_calls: AtomicU64,
    pub(super) is_watching: AtomicBool,
    pub(super) failed_cleanups: AtomicU64,
}

/// The writes of one kind.
#[derive(Debug, Default)]
pub(super) struct Writes {
    refusal: Refusal,
    /// When the last one failed, in microseconds since the Unix epoch; zero if none has.
    failed_at: AtomicU64,
}

/// A call with a failed attempt, until it is done or given up. Failures only count while there is such a
/// call.
pub(super) struct FailingCall<'a>(&'a Vitals);

impl<T: Value, S: Send + Sync + 'static, L: SagaLog> Engine<T, S, L> {
    /// Checks that the log accepts writes and that steps succeed. Steps that are slow or postponed do not
    /// fail the check, nor do sagas that are parked or wait for another release.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// - The errors of [`SagaLog::health`], and [`Closed`](ErrorKind::Closed) after [`close`](Self::close).
    /// - The error of a write that the log refused within the last 30 s, until such a write succeeds again.
    /// - [`Unavailable`](ErrorKind::Unavailable) with the last error, if steps have been retried for 30 s and
    ///   none has succeeded. The failures of a single saga do not count if others have succeeded before.
    /// - [`Unavailable`](ErrorKind::Unavailable) if a saga has been due for 30 s because its records are
    ///   damaged, or while this engine is idle and does not [`watch`](Self::watch). The text names the saga.
    pub fn health(&self) -> impl Future<Output = Result<()>> + Send {
        async move {
            let engine = &*self.0;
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

            engine.vitals.progress.check(backend, "a step")?;
            check_due_sagas(engine).await
        }
    }

    /// How often [`watch`](Self::watch) has failed to remove old sagas from the log.
    #[must_use]
    pub fn failed_cleanups(&self) -> u64 {
        self.0.vitals.failed_cleanups.load(Ordering::Relaxed)
    }
}

impl Vitals {
    pub(super) fn failing_call(&self) -> FailingCall<'_> {
        self.failing_calls.fetch_add(1, Ordering::Relaxed);
        FailingCall(self)
    }

    /// Whether a write has failed at `time` or later.
    pub(super) fn has_write_failed_since(&self, time: u64) -> bool {
        let failed_at = self
            .writes()
            .map(|writes| writes.failed_at.load(Ordering::Relaxed));
        failed_at.into_iter().any(|at| at > 0 && at >= time)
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
                self.failed_at.store(now, Ordering::Relaxed);
            }
        }
    }
}

impl FailingCall<'_> {
    /// Notes a failed attempt.
    pub(super) fn note(&self, now: u64, key: Key<'_>, why: &str) {
        let reason = format!("{} fails: {why}", key.step);
        self.0
            .progress
            .failed(Duration::from_micros(now), key.saga, reason);
    }
}

impl Drop for FailingCall<'_> {
    fn drop(&mut self) {
        if self.0.failing_calls.fetch_sub(1, Ordering::Relaxed) == 1 {
            self.0.progress.settled();
        }
    }
}

/// Fails if a saga has been due for long, and no recovery is going to finish or park it.
async fn check_due_sagas<T: Value, S, L: SagaLog>(engine: &Inner<T, S, L>) -> Result<()> {
    let long_ago = ListFilter::Due(engine.now().saturating_sub(micros(PERIOD)));
    let Some(head) = engine.log.list(long_ago, None, 1).await?.pop() else {
        return Ok(());
    };
    let stored = engine.log.load(&head.saga).await?;
    let Some(stored) = stored.filter(|stored| stored.head == head) else {
        return Ok(());
    };

    let is_at_work = engine.vitals.is_watching.load(Ordering::Relaxed) || engine.running.count() > 0;
    let cause = match assess(engine, &stored) {
        Err(error) if error.kind() == ErrorKind::Corrupt => error.to_string(),
        Ok(_) if !is_at_work => "no process calls `watch`".to_owned(),
        _ => return Ok(()),
    };

    let seconds = engine.now().saturating_sub(head.lease.until) / 1_000_000;
    let why = format!("nobody has run saga {} for {seconds} s: {cause}", head.saga);
    Err(Error::new(
        ErrorKind::Unavailable,
        engine.log.capability().backend,
        "health",
        why,
    ))
}
