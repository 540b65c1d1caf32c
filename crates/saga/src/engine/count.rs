//! Counts the sagas in progress, and waits for them when the engine is closed.

use std::{
    pin::pin,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
    time::Duration,
};

use tokio::{sync::Notify, time::timeout};

/// The sagas in progress are the difference of two counters that only grow.
#[derive(Debug, Default)]
pub(super) struct Count {
    /// Also numbers the sagas.
    begun: AtomicU64,
    ended: AtomicU64,
    is_closed: AtomicBool,
    /// Notified when the engine is closed, and whenever a saga ends after that.
    change: Notify,
}

/// Counts a saga as in progress until it is dropped.
#[derive(Debug)]
pub(super) struct RunningGuard<'a> {
    count: &'a Count,
    pub(super) number: u64,
}

impl Count {
    /// Returns `None` once the engine is closed.
    pub(super) fn enter(&self) -> Option<RunningGuard<'_>> {
        // Counts the saga before it checks the flag: either `close` sees the saga, or this sees the flag. In
        // the second case, dropping the guard takes the count back.
        let entered = RunningGuard {
            count: self,
            number: self.begun.fetch_add(1, Ordering::SeqCst),
        };
        (!self.is_closed()).then_some(entered)
    }

    pub(super) fn running(&self) -> u64 {
        // Reads `ended` first: otherwise, it could exceed `begun`.
        let ended = self.ended.load(Ordering::SeqCst);
        self.begun.load(Ordering::SeqCst).saturating_sub(ended)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::SeqCst)
    }

    /// Rejects further sagas, and waits at most `drain` for those in progress. Returns whether all have
    /// ended.
    pub(super) async fn close(&self, drain: Duration) -> bool {
        self.is_closed.store(true, Ordering::SeqCst);
        self.change.notify_waiters();
        self.wait(drain, || self.running() == 0).await
    }

    /// Waits for this long, or until the engine is closed. Returns whether it is closed.
    pub(super) async fn closed_within(&self, time: Duration) -> bool {
        self.wait(time, || self.is_closed()).await
    }

    /// Waits at most `time` for a condition, and returns whether it holds.
    async fn wait(&self, time: Duration, holds: impl Fn() -> bool) -> bool {
        let until = async {
            loop {
                let mut change = pin!(self.change.notified());
                change.as_mut().enable();
                if holds() {
                    return;
                }
                change.await;
            }
        };

        timeout(time, until).await.is_ok()
    }
}

impl Drop for RunningGuard<'_> {
    fn drop(&mut self) {
        self.count.ended.fetch_add(1, Ordering::SeqCst);
        if self.count.is_closed() {
            self.count.change.notify_waiters();
        }
    }
}
