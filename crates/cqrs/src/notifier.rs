//! Lets callers wait for a change. Announcing a change costs nothing while no caller waits.

use std::{
    pin::pin,
    sync::atomic::{AtomicUsize, Ordering},
};

use backends::Result;
use tokio::sync::Notify;

#[derive(Debug, Default)]
pub(crate) struct Notifier {
    waiting: AtomicUsize,
    notify: Notify,
}

impl Notifier {
    /// Wakes the waiting callers. Make the change under the lock that their `check` takes: then either
    /// `check` sees the change, or this call sees the waiting caller.
    pub(crate) fn notify(&self) {
        if self.is_awaited() {
            self.notify.notify_waiters();
        }
    }

    pub(crate) fn is_awaited(&self) -> bool {
        self.waiting.load(Ordering::Relaxed) > 0
    }

    /// Waits until `check` returns a result. Cancel safe.
    pub(crate) async fn until<T>(&self, mut check: impl FnMut() -> Option<T> + Send) -> T {
        if let Some(result) = check() {
            return result;
        }

        // From here on, `notify` sees this caller. It did not during the first check, so the loop checks
        // again.
        self.waiting.fetch_add(1, Ordering::Relaxed);
        let _guard = WaitGuard(&self.waiting);

        let mut notified = pin!(self.notify.notified());
        loop {
            // Registers before the check, so that a change right after the check is not missed.
            notified.as_mut().enable();
            if let Some(result) = check() {
                return result;
            }
            notified.as_mut().await;
            notified.set(self.notify.notified());
        }
    }

    /// Waits until `check` returns `true` or an error. Cancel safe.
    pub(crate) async fn until_true(&self, mut check: impl FnMut() -> Result<bool> + Send) -> Result<()> {
        self.until(|| check().map(|is_true| is_true.then_some(())).transpose())
            .await
    }
}

/// Ends the count of a waiting caller, also if its future is dropped.
struct WaitGuard<'a>(&'a AtomicUsize);

impl Drop for WaitGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::Relaxed);
    }
}
