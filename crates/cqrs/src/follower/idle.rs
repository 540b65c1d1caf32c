//! How a reader waits between two passes.

use std::{future::pending, pin::pin, sync::atomic::Ordering, time::Duration};

use backends::Result;
use futures_util::future::{Either, select};
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::{BATCH_SIZE, Follower, Inner};
use crate::{Checkpoint, history::CHECK_INTERVAL};

/// The interval at which a server is polled for the events of other processes, unless the reader is idle.
pub(crate) const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// How long a reader that is up to date lets events accumulate while no caller waits for it.
const LINGER: Duration = Duration::from_millis(1);
/// How often a reader that stands by loads the progress: while a caller waits for it, and otherwise.
const AWAITED_STANDBY_POLL: Duration = Duration::from_millis(50);
const STANDBY_POLL: Duration = Duration::from_secs(1);

/// How often [`Feed::wait_for_events`](crate::Feed::wait_for_events) asks a server for the events of other processes.
///
/// The default is every 50 ms. A view or reactor that has been idle for a while may ask less often, up to its
/// [`idle_poll_interval`](crate::View::idle_poll_interval).
#[derive(Clone, Copy, Debug)]
pub struct Polling {
    idle_since: Instant,
    max_interval: Duration,
}

impl Default for Polling {
    fn default() -> Self {
        Self {
            idle_since: Instant::now(),
            max_interval: POLL_INTERVAL,
        }
    }
}

impl Polling {
    /// Returns the delay before the next poll. Call this after each poll, because the delay grows with the time
    /// since the reader's last event.
    #[must_use]
    pub fn interval(&self) -> Duration {
        self.idle_since
            .elapsed()
            .max(POLL_INTERVAL)
            .min(self.max_interval)
    }
}

impl Follower {
    pub(crate) fn set_idle_poll_interval(&self, interval: Duration) {
        self.shared.polling.lock().max_interval = interval.clamp(POLL_INTERVAL, CHECK_INTERVAL);
        // The gauges may be waiting for news at the old interval.
        self.notify();
    }
}

impl Inner {
    /// Waits for new events, or for another reason to start a pass.
    pub(super) async fn wait_for_work(&self) -> Result<()> {
        let seen = self.read_position();
        let timers = select(
            Box::pin(self.sleep_until_first_round()),
            Box::pin(self.sleep_until_check()),
        );
        let other_work = select(self.sink.work_ready(), Box::pin(self.sleep_until_caller_waits()));

        let new_events = self.new_events(&seen, !self.signals.callers.is_awaited());
        match select(pin!(new_events), select(other_work, timers)).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Ok(()),
        }
    }

    /// Waits for events after `seen`, and polls less often the longer the reader `may_be_idle`.
    pub(super) async fn new_events(&self, seen: &Checkpoint, may_be_idle: bool) -> Result<()> {
        let polling = if may_be_idle {
            *self.polling.lock()
        } else {
            Polling::default()
        };
        self.feed.wait_for_events(seen, polling).await
    }

    /// Returns when a caller starts to wait for a reader that polls less often than usual.
    async fn sleep_until_caller_waits(&self) {
        if self.signals.callers.is_awaited() || self.polling.lock().max_interval == POLL_INTERVAL {
            pending::<()>().await;
        }
        self.caller_waits.notified().await;
    }

    /// Waits until the progress of another process is to be loaded again, or this one may take over.
    pub(super) async fn stand_by(&self, has_owner: bool) {
        if has_owner {
            self.set_caught_up(Checkpoint::default());
        }

        let pause = async {
            sleep(AWAITED_STANDBY_POLL).await;
            if !self.signals.callers.is_awaited() {
                let _ = timeout(STANDBY_POLL, self.caller_waits.notified()).await;
            }
        };
        select(self.sink.work_ready(), Box::pin(pause)).await;
    }

    /// Returns when a reader without new events has to look at the store again.
    async fn sleep_until_check(&self) {
        if self.feed.capability().shared {
            // Other processes may refill a log to its old length after a loss, which looks like no news.
            sleep(CHECK_INTERVAL).await;
        } else {
            pending::<()>().await;
        }
    }

    /// Returns when the streams that were parked before the start are to be retried.
    async fn sleep_until_first_round(&self) {
        if self.has_retried_parked.load(Ordering::Acquire) {
            pending::<()>().await;
        }
        sleep_until(self.retry_parked_at).await;
    }

    /// Waits for more events: waking once for many costs writers less than waking for each.
    pub(super) async fn linger(&self, applied: usize) {
        self.polling.lock().idle_since = Instant::now();
        if applied < BATCH_SIZE && !self.signals.callers.is_awaited() {
            // The pause ends after `LINGER`, or when a caller begins to wait. Neither is an error.
            let _ = timeout(LINGER, self.caller_waits.notified()).await;
        }
    }
}
