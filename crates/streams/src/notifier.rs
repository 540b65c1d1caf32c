//! Wakes tasks that wait for entries.

use std::{
    pin::pin,
    sync::atomic::{AtomicU64, Ordering},
};

use tokio::sync::Notify;

/// A task that calls [`count`](Self::count) before it looks for entries misses no later notification.
#[derive(Debug, Default)]
pub(crate) struct Notifier {
    count: AtomicU64,
    waiting: Notify,
}

impl Notifier {
    pub(crate) fn notify(&self) {
        self.count.fetch_add(1, Ordering::Release);
        self.waiting.notify_waiters();
    }

    pub(crate) fn count(&self) -> u64 {
        self.count.load(Ordering::Acquire)
    }

    /// Waits until the count differs from `seen`. Cancel safe.
    pub(crate) async fn wait(&self, seen: u64) {
        loop {
            // Register before reading the count, so that a notification in between is not missed.
            let mut waiting = pin!(self.waiting.notified());
            waiting.as_mut().enable();
            if self.count() != seen {
                return;
            }
            waiting.await;
        }
    }
}
