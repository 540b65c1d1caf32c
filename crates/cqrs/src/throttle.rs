//! Limits how often a server is polled for the events of other processes, which it does not announce.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use tokio::time::{Instant, timeout};

use crate::{Polling, Result, notifier::Notifier};

/// Shared by all waiting callers, one of which sends the request.
#[derive(Debug)]
pub(crate) struct Throttle {
    /// The time of the last request, in microseconds since the origin plus one; 0 for never.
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
        polling: Polling,
        notifier: &Notifier,
        is_ready: impl Fn() -> Result<bool> + Send + Sync,
        poll_server: impl Fn() -> PollFuture,
    ) -> Result<()> {
        let mut interval = polling.interval();

        while !is_ready()? {
            if self.try_claim_poll(interval)
                && let Err(error) = poll_server().await
            {
                self.release_claim();
                return Err(error);
            }

            // The notifier wakes all callers when this process learns of new events. After a timeout, the
            // loop polls again.
            interval = polling.interval();
            if let Ok(result) = timeout(interval, notifier.until_true(&is_ready)).await {
                return result;
            }
        }

        Ok(())
    }

    /// Returns whether it is time to poll the server. The caller that gets `true` polls for all others.
    fn try_claim_poll(&self, interval: Duration) -> bool {
        let now = self.origin.elapsed().as_micros() as u64 + 1;

        let last_poll = self.last_poll.load(Ordering::Relaxed);
        if last_poll > 0 && now < last_poll + interval.as_micros() as u64 {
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

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;
    use tokio::time::sleep;

    use super::*;
    use crate::{
        Checkpoint, CommandIds, EventError, EventHandler, Feed, HandlerResult, Position, Projection, Reactor,
        Recorded, View,
        backend::{Batch, Capability},
    };

    const SECOND: Duration = Duration::from_secs(1);

    /// A server without events, which counts how often it is polled.
    #[derive(Clone, Debug, Default)]
    struct Quiet {
        throttle: Arc<Throttle>,
        polls: Arc<Mutex<u32>>,
    }

    impl Feed for Quiet {
        fn capability(&self) -> Capability {
            Capability::new("quiet", 1).shared()
        }

        async fn read_shard(&self, shard: u32, _: u64, _: usize) -> Result<Batch> {
            Ok(Batch::empty(shard))
        }

        async fn wait_for_events(&self, _: &Checkpoint, polling: Polling) -> Result<()> {
            let poll = || async {
                *self.polls.lock() += 1;
                Ok(())
            };
            self.throttle
                .until(polling, &Notifier::default(), || Ok(false), poll)
                .await
        }

        fn known_end(&self, _: u32) -> Option<u64> {
            None
        }

        async fn health(&self) -> Result<()> {
            Ok(())
        }

        async fn close(&self) -> Result<()> {
            Ok(())
        }
    }

    impl Projection for Quiet {
        fn apply(&mut self, _: &Recorded<'_>) -> Result<(), EventError> {
            Ok(())
        }
    }

    impl EventHandler for Quiet {
        async fn handle(&self, _: &Recorded<'_>, _: CommandIds<'_>) -> HandlerResult {
            Ok(())
        }
    }

    impl Quiet {
        async fn polls_during(&self, future: impl Future) -> u32 {
            *self.polls.lock() = 0;
            future.await;
            *self.polls.lock()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn an_idle_reader_polls_at_its_interval_unless_a_caller_waits() {
        let server = Quiet::default();
        let view = View::follow(&server, server.clone());
        sleep(10 * SECOND).await;
        assert!((195..=201).contains(&server.polls_during(sleep(10 * SECOND)).await));

        let view = view.idle_poll_interval(SECOND);
        sleep(10 * SECOND).await;
        assert!((9..=11).contains(&server.polls_during(sleep(10 * SECOND)).await));
        let wait = view.wait(Position { shard: 0, number: 1 }, SECOND);
        assert!((19..=21).contains(&server.polls_during(wait).await));
        drop(view);

        let builder = Reactor::builder("idle").idle_poll_interval(SECOND);
        let _reactor = builder
            .start(&server, &crate::Memory::new(), server.clone())
            .await;
        assert!((4..=6).contains(&server.polls_during(sleep(SECOND)).await));
        sleep(10 * SECOND).await;
        assert!((9..=11).contains(&server.polls_during(sleep(10 * SECOND)).await));
    }
}
