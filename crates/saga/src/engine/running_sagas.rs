//! Counts the sagas in progress, and waits for them when the engine is closed.

use std::{
    pin::pin,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use tokio::{sync::Notify, time::timeout};

/// The sagas in progress are the difference of two counters that only grow.
#[derive(Debug, Default)]
pub(super) struct RunningSagas {
    /// Also numbers the sagas.
    begun: AtomicU64,
    ended: AtomicU64,
    is_closed: AtomicBool,
    /// Notified when the engine is closed, and whenever a saga ends after that.
    changed: Notify,
}

/// Counts a saga as in progress until it is dropped.
#[derive(Debug)]
pub(super) struct RunningGuard<'a> {
    sagas: &'a RunningSagas,
    /// How many sagas were counted before this one.
    pub(super) number: u64,
}

impl RunningSagas {
    /// Returns `None` once the engine is closed.
    pub(super) fn enter(&self) -> Option<RunningGuard<'_>> {
        // Counts the saga before it checks the flag: either `close` sees the saga, or this sees the flag. In
        // the second case, dropping the guard takes the count back.
        let guard = RunningGuard {
            sagas: self,
            number: self.begun.fetch_add(1, Ordering::SeqCst),
        };
        (!self.is_closed()).then_some(guard)
    }

    pub(super) fn count(&self) -> u64 {
        // Reads `ended` first: otherwise, it could exceed `begun`.
        let ended = self.ended.load(Ordering::SeqCst);
        self.begun.load(Ordering::SeqCst).saturating_sub(ended)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Rejects further sagas, and waits at most `drain_timeout` for those in progress. Returns whether all
    /// have ended.
    pub(super) async fn close(&self, drain_timeout: Duration) -> bool {
        self.is_closed.store(true, Ordering::SeqCst);
        self.changed.notify_waiters();
        self.wait_until(drain_timeout, || self.count() == 0).await
    }

    /// Waits for this long, or until the engine is closed. Returns whether it is closed.
    pub(super) async fn closed_within(&self, max_wait: Duration) -> bool {
        self.wait_until(max_wait, || self.is_closed()).await
    }

    /// Waits at most `max_wait` for a condition, and returns whether it holds.
    async fn wait_until(&self, max_wait: Duration, condition: impl Fn() -> bool) -> bool {
        let condition_met = async {
            loop {
                let mut changed = pin!(self.changed.notified());
                // Registered before the check, so that a change in between is not missed.
                changed.as_mut().enable();
                if condition() {
                    return;
                }
                changed.await;
            }
        };

        timeout(max_wait, condition_met).await.is_ok()
    }
}

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        self.sagas.ended.fetch_add(1, Ordering::SeqCst);
        if self.sagas.is_closed() {
            self.sagas.changed.notify_waiters();
        }
    }
}
