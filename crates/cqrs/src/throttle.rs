//! Limits how often a server is polled for the events of other processes, which it does not announce.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::time::{Instant, timeout};

use crate::{Result, notifier::Notifier};

/// The pause between two requests.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Shared by all waiting callers, one of which sends the request.
#[derive(Debug)]
pub(crate) struct Throttle {
    /// The time of the last request, in microseconds since the origin plus one `POLL_INTERVAL`; 0 for never.
    last_poll: AtomicU64,
    origin: Instant,
}

impl Default for Throttle {
    fn default() -> Self {
        Self {
            last_poll: AtomicU64::new(0),
            origin: Instant::now(),
        }
    }
}

impl Throttle {
    /// Waits until `is_ready` returns `true`, and calls `poll_server` at intervals, which fetches the ends of
    /// the logs from the server. Fails if either does.
    ///
    /// Cancel safe if `poll_server` is.
    pub(crate) async fn until<PollFuture: Future<Output = Result<()>>>(
        &self,
        notifier: &Notifier,
        is_ready: impl Fn() -> Result<bool> + Send + Sync,
        poll_server: impl Fn() -> PollFuture,
    ) -> Result<()> {
        while !is_ready()? {
            if self.try_claim_poll()
                && let Err(error) = poll_server().await
            {
                self.release_claim();
                return Err(error);
            }

            // The notifier wakes all callers when this process learns of new events. After a timeout, the
            // loop polls again.
            if let Ok(result) = timeout(POLL_INTERVAL, notifier.until_true(&is_ready)).await {
                return result;
            }
        }

        Ok(())
    }

    /// Returns whether it is time to poll the server. The caller that gets `true` polls for all others.
    fn try_claim_poll(&self) -> bool {
        let interval = POLL_INTERVAL.as_micros() as u64;
        // Adding `interval` makes a `last_poll` of 0 due even right after the origin.
        let now = self.origin.elapsed().as_micros() as u64 + interval;

        let last_poll = self.last_poll.load(Ordering::Relaxed);
        if now < last_poll + interval {
            return false;
        }

        self.last_poll
            .compare_exchange(last_poll, now, Ordering::Relaxed, Ordering::Relaxed)
            .is_ok()
    }

    /// Lets the next caller poll at once, because the request has failed.
    fn release_claim(&self) {
        self.last_poll.store(0, Ordering::Relaxed);
    }
}
