//! Replays *hints*, the messages that were stored in a stream while their target was down.
//!
//! A consumer takes them in batches, and delivers each batch until the target has all of it. Between batches,
//! the replay pauses if *live* messages, which go to the target directly, have become slower. Hints from an
//! earlier run of the process are *inherited*.
//!
//! A `ReplayThrottle` chooses the size of each batch and the pause after it. `state.pending` counts all
//! waiting hints, and `state.inherited` the inherited ones among them.

use std::{sync::Arc, sync::atomic::Ordering, time::Duration};

use backends::{Backoff, Result, Retry};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{CREATED_HEADER, GROUP, Inner, PREFIX, RUN_HEADER, TTL_HEADER, Target, millis, monotonic_nanos};
use crate::{Consumer, Delivery, algorithm::replay::ReplayThrottle, telemetry};

/// Pauses between attempts to reach an unavailable target.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
/// Resolution of timers.
const TIMER_RESOLUTION: Duration = Duration::from_millis(1);
/// Longest pause for the benefit of live messages.
const MAX_PAUSE: Duration = Duration::from_millis(20);
/// If nothing comes for this long, there are no hints.
const IDLE_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs until the consumer ends.
pub(super) async fn replay<T: Target>(shared: Arc<Inner<T>>, consumer: Consumer) {
    let mut throttle = ReplayThrottle::new();
    let mut trend = BacklogTrend::default();

    // Pauses that are too short for a timer add up.
    let mut owed_pause = Duration::ZERO;
    loop {
        let taken = match timeout(IDLE_TIMEOUT, consumer.take(throttle.batch())).await {
            Ok(Ok(taken)) => taken,
            // The consumer was closed.
            Ok(Err(_)) => return,
            // No hint has come in time, so the replay is over. The next one starts slowly again.
            Err(_) => {
                shared.recount_inherited().await;
                shared.latencies.set_replaying(false);
                throttle = ReplayThrottle::new();
                continue;
            }
        };

        // Live messages are now timed separately, so that the throttle sees how much the replay slows them.
        shared.latencies.set_replaying(true);
        let elapsed = shared.deliver_batch(&consumer, &taken, &mut throttle).await;

        let count = shared.release_delivered(&consumer, &taken);
        if shared.state.pending.load(Ordering::Acquire) <= count {
            // These are the last hints, so `remove_hints` will wake the callers of `Handoff::drained`. They
            // may rely on stored acknowledgements, so store those first. If that fails, a hint may at worst
            // be delivered again.
            let _ = timeout(IDLE_TIMEOUT, consumer.flush()).await;
        }

        shared.remove_hints(count);

        // The throttle makes no pause if the backlog is growing, or shrinks only slowly. Live messages then
        // queue behind the hints of their keys, so only the end of the replay helps them.
        let written = shared.counts.hinted.load(Ordering::Relaxed);
        let is_growing = trend.add_batch(written, taken.len() as u64);
        let pause_nanos = throttle.pause_after(elapsed, shared.latencies.live(), is_growing);
        owed_pause += Duration::from_nanos(pause_nanos);

        if shared.state.pending.load(Ordering::Acquire) == 0 {
            shared.latencies.set_replaying(false);
            owed_pause = Duration::ZERO;
        } else if owed_pause >= TIMER_RESOLUTION {
            sleep(owed_pause.min(MAX_PAUSE)).await;
            owed_pause = Duration::ZERO;
        } else {
            tokio::task::yield_now().await;
        }
    }
}

/// The number in a header; 0 if there is none.
fn numeric_header(hint: &Delivery, name: &str) -> u64 {
    let text = hint.header(name).and_then(|bytes| str::from_utf8(bytes).ok());
    text.and_then(|text| text.parse().ok()).unwrap_or(0)
}

/// Compares the numbers of recently written and delivered hints.
#[derive(Debug, Default)]
struct BacklogTrend {
    /// Total number of hints written when the current sample began.
    written_before: u64,
    /// The number of hints delivered since then.
    delivered: u64,
    is_growing: bool,
}

impl BacklogTrend {
    /// Adds a delivered batch; `written` is the total so far. Returns whether, in the last full sample, hints
    /// were written more than half as fast as they were delivered.
    fn add_batch(&mut self, written: u64, delivered: u64) -> bool {
        const SAMPLE_SIZE: u64 = 64;

        self.delivered += delivered;

        if self.delivered >= SAMPLE_SIZE {
            self.is_growing = 2 * (written - self.written_before) > self.delivered;
            self.written_before = written;
            self.delivered = 0;
        }

        self.is_growing
    }
}

impl<T: Target> Inner<T> {
    /// Delivers hints of different keys concurrently, until the target has received all. While it is
    /// unavailable, a single hint probes it. Returns the nanoseconds that the successful deliveries took.
    async fn deliver_batch(
        &self,
        consumer: &Consumer,
        hints: &[Delivery],
        throttle: &mut ReplayThrottle,
    ) -> u64 {
        let mut remaining: Vec<&Delivery> = hints.iter().collect();
        let mut backoff = BACKOFF;

        let mut elapsed = 0;
        while !remaining.is_empty() {
            let start = monotonic_nanos();
            let is_probe = self.state.is_target_down.load(Ordering::Acquire);

            // Whether each hint that was tried is done.
            let results: Vec<bool> = if is_probe || remaining.len() == 1 {
                vec![self.deliver_hint(remaining[0]).await]
            } else {
                join_all(remaining.iter().map(|hint| self.deliver_hint(hint))).await
            };
            let are_all_done = results.iter().all(|is_done| *is_done);

            // `retain` visits the hints in order. Those without a result were not tried, and remain.
            let mut results = results.into_iter();
            remaining.retain(|_| results.next() != Some(true));
            self.state.is_target_down.store(!are_all_done, Ordering::Release);

            if are_all_done {
                elapsed += monotonic_nanos().saturating_sub(start);
                backoff = BACKOFF;
            } else {
                // This halves the size of later batches.
                throttle.fail();
                // Restart their ack timeout, so that an outage does not make the consumer fail them.
                for hint in &remaining {
                    consumer.extend(hint);
                }
                sleep(backoff.pause()).await;
            }
        }

        elapsed
    }

    /// Delivers a hint unless it has expired. Returns whether it is done: delivered, expired, or refused for
    /// good.
    async fn deliver_hint(&self, hint: &Delivery) -> bool {
        let created_millis = numeric_header(hint, CREATED_HEADER);
        // The setting may have changed since the hint was written. The shorter time applies.
        let ttl = numeric_header(hint, TTL_HEADER).min(millis(self.settings.expiry));
        self.update_oldest(created_millis);

        if self.now().saturating_sub(created_millis) > ttl {
            self.counts.expired.fetch_add(1, Ordering::Relaxed);

            telemetry::hint_lost(self.hints.name(), hint.id(), "expired", &"the hint has expired");

            return true;
        }

        // The target gets the original message, without the headers that the handoff has added.
        let delivered: Result<()> = self
            .target
            .deliver(&hint.record().clone().without_headers(PREFIX))
            .await;
        let counts = &self.counts;

        match delivered {
            Ok(()) => {
                counts.replayed.fetch_add(1, Ordering::Relaxed);
                telemetry::hint(self.hints.name(), "replayed");
            }
            Err(error) if error.retry() == Retry::Never => {
                counts.refused.fetch_add(1, Ordering::Relaxed);
                telemetry::hint_lost(self.hints.name(), hint.id(), "refused", &error);
            }
            Err(_) => return false,
        }

        true
    }

    /// Lowers the time of the oldest hint to `created_millis`. The time for which new hints are accepted
    /// counts from the oldest one, also after a restart.
    fn update_oldest(&self, created_millis: u64) {
        let oldest = self.oldest_hint_millis.load(Ordering::Acquire);
        // 0 means that no time is set.
        if oldest == 0 || created_millis < oldest {
            self.oldest_hint_millis.store(created_millis, Ordering::Release);
        }
    }

    /// Acknowledges delivered hints, and releases their keys. Returns by how many the number of waiting hints
    /// has to fall: a hint that was delivered twice counts once.
    fn release_delivered(&self, consumer: &Consumer, hints: &[Delivery]) -> u64 {
        let mut of_this_run = 0;
        let mut inherited = 0;
        for hint in hints {
            let is_acknowledged = consumer.ack(hint);
            match self.number_in_this_run(hint) {
                Some(number) => {
                    // The same size as was reserved when the hint was stored: without the added headers.
                    let bytes = hint.size_if(|name| !name.starts_with(PREFIX)) as u64;
                    of_this_run += u64::from(self.release(number, hint.key_hash(), bytes));
                }
                // After a late acknowledgement, the hint comes again, and is counted then.
                None => inherited += u64::from(is_acknowledged),
            }
        }

        // The count began as an estimate, so keep it from going below zero. Only the replay changes it, so
        // it stays the same between the load and the subtraction.
        let inherited = inherited.min(self.state.inherited.load(Ordering::Acquire));
        if inherited > 0 {
            self.state.inherited.fetch_sub(inherited, Ordering::AcqRel);
        }
        of_this_run + inherited
    }

    /// The number of a hint; `None` if it is from an earlier run.
    fn number_in_this_run(&self, hint: &Delivery) -> Option<u64> {
        // The header has the id of the run that wrote the hint, followed by the number.
        let number = hint.header(RUN_HEADER)?.strip_prefix(self.run.as_bytes())?;
        str::from_utf8(number).ok()?.parse().ok()
    }

    /// Queries the stream again whether old hints are left, because some backends return an estimate.
    async fn recount_inherited(&self) {
        let inherited = self.state.inherited.load(Ordering::Acquire);
        if inherited > 0 && self.hints.waiting(GROUP).await.is_ok_and(|waiting| waiting == 0) {
            self.state.inherited.store(0, Ordering::Release);
            self.remove_hints(inherited);
        }
    }
}
