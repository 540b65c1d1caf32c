//! Lets callers wait until a new reader has caught up with the events from before its start.

use std::{sync::atomic::Ordering, time::Duration};

use backends::{Error, Result};
use tokio::time::{Instant, timeout};

use super::{Follower, Inner};

/// How long `ready` waits for the last calls of a reactor.
const LAST_CALLS: Duration = Duration::from_secs(1);

impl Follower {
    /// Waits until this reader has caught up with the store for the first time. Call it before you serve reads from a
    /// new [`View`](crate::View), which starts out empty. A reactor on standby is ready once it has seen that the
    /// owner is active. A reactor does not wait for busy streams that have given up their slot to others, so use
    /// [`wait`](Self::wait) if you depend on particular events.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`Timeout`](crate::ErrorKind::Timeout) if the reader has not caught up after `within`, and
    /// [`Closed`](crate::ErrorKind::Closed) if the store was closed.
    pub async fn ready(&self, within: Duration) -> Result<()> {
        let shared = &*self.shared;
        let start = Instant::now();
        let is_seen = || shared.poll_caught_up(shared.sink.max_unfinished());
        let seen = shared.signals.callers.until(is_seen);
        let Ok(result) = timeout(within, seen).await else {
            return Err(shared.not_ready_error(within));
        };

        // Calls that take longer do not delay the start of a service. `status` counts them.
        let handled = shared.signals.callers.until(|| shared.poll_caught_up(0));
        let _ = timeout(LAST_CALLS.min(within.saturating_sub(start.elapsed())), handled).await;
        result
    }

    /// Waits until a read model has caught up for the first time, and returns what is left of `within`. Unlike `ready`,
    /// this fails at once if the store has lost events, as `wait` does. Cancel safe.
    pub(crate) async fn wait_for_history(&self, within: Duration) -> Result<Duration> {
        let shared = &*self.shared;
        if shared.has_caught_up.load(Ordering::Acquire) {
            return Ok(within);
        }

        let start = Instant::now();
        let caught_up = shared.signals.callers.until(|| {
            // Ends the pause of `linger`.
            shared.caller_waits.notify_one();
            match shared.check_history() {
                Ok(()) => shared.poll_caught_up(0),
                Err(loss) => Some(Err(loss)),
            }
        });

        let result = timeout(within, caught_up).await;
        result.map_err(|_| shared.not_ready_error(within))??;
        Ok(within.saturating_sub(start.elapsed()))
    }
}

impl Inner {
    /// The result for a caller of `Follower::ready`; `None` while it has to wait.
    fn poll_caught_up(&self, unfinished: usize) -> Option<Result<()>> {
        if self.has_caught_up(unfinished) {
            return Some(Ok(()));
        }
        if self.has_stopped.load(Ordering::Acquire) {
            return Some(Err(self.closed_error()));
        }
        None
    }

    fn not_ready_error(&self, within: Duration) -> Error {
        self.timeout_with_cause(format!("the reader has not caught up after {within:?}"))
    }
}
