//! Limits how often a server is asked for the events of other processes, which it does not announce.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::time::{Instant, timeout};

use crate::{Result, notifier::Notifier};

/// The pause between two requests.
pub(crate) const OTHERS: Duration = Duration::from_millis(50);

/// Shared by all waiting callers, one of which sends the request.
#[derive(Debug)]
pub(crate) struct Throttle {
    /// The time of the last request, in microseconds since the origin; 0 for never.
    asked: AtomicU64,
    origin: Instant,
}

impl Default for Throttle {
    fn default() -> Self {
        Self {
            asked: AtomicU64::new(0),
            origin: Instant::now(),
        }
    }
}

impl Throttle {
    /// Waits until `look` returns `true`, and calls `ask` at intervals, which fetches news from the server.
    /// Fails if either does.
    ///
    /// Cancel safe if `ask` is.
    pub(crate) async fn until<A: Future<Output = Result<()>>>(
        &self,
        notifier: &Notifier,
        look: impl Fn() -> Result<bool> + Send + Sync,
        ask: impl Fn() -> A,
    ) -> Result<()> {
        while !look()? {
            if self.is_due()
                && let Err(error) = ask().await
            {
                self.failed();
                return Err(error);
            }

            if let Ok(found) = timeout(OTHERS, notifier.until_true(&look)).await {
                return found;
            }
        }

        Ok(())
    }

    /// Returns whether it is time to ask the server. The caller that gets `true` asks for all others.
    pub(crate) fn is_due(&self) -> bool {
        let pause = OTHERS.as_micros() as u64;
        let now = self.origin.elapsed().as_micros() as u64 + pause;

        let asked = self.asked.load(Ordering::Relaxed);
        now >= asked + pause
            && self
                .asked
                .compare_exchange(asked, now, Ordering::Relaxed, Ordering::Relaxed)
                .is_ok()
    }

    /// Lets the next caller ask at once, because the request has failed.
    pub(crate) fn failed(&self) {
        self.asked.store(0, Ordering::Relaxed);
    }
}
