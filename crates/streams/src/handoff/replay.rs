//! Replays hints as fast as the target and live messages allow.

use std::{sync::Arc, sync::atomic::Ordering, time::Duration};

use backends::{Backoff, Result, Retry};
use futures_util::future::join_all;
use tokio::time::{sleep, timeout};

use super::{AT, GROUP, Inner, LASTS, PREFIX, RUN, Target, millis, tick};
use crate::{Consumer, Delivery, algorithm::replay::Replay, telemetry};

/// Pauses between attempts to reach an unavailable target.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_millis(500));
/// Resolution of timers.
const TICK: Duration = Duration::from_millis(1);
/// Longest pause for the benefit of live messages.
const LONGEST_REST: Duration = Duration::from_millis(20);
/// If nothing comes for this long, there are no hints.
const QUIET: Duration = Duration::from_millis(500);

/// Runs until the consumer ends.
pub(super) async fn replay<T: Target>(shared: Arc<Inner<T>>, consumer: Consumer) {
    let mut pace = Replay::new();
    let mut flow = Flow::default();

    let mut owed = Duration::ZERO;
    loop {
        let taken = match timeout(QUIET, consumer.take(pace.batch())).await {
            Ok(Ok(taken)) => taken,
            Ok(Err(_)) => return,
            Err(_) => {
                shared.recount_old().await;
                shared.latencies.set_busy(false);
                pace = Replay::new();
                continue;
            }
        };

        shared.latencies.set_busy(true);
        let took = shared.deliver(&consumer, &taken, &mut pace).await;

        let count = shared.release_delivered(&consumer, &taken);
        if shared.state.open.load(Ordering::Acquire) <= count {
            // Callers of `drained` may rely on stored acknowledgements. Live messages are delivered
            // meanwhile.
            let _ = timeout(QUIET, consumer.flush()).await;
        }

        shared.remove_hints(count);
        let is_growing = flow.count(shared.counts.hinted.load(Ordering::Relaxed), taken.len() as u64);
        owed += Duration::from_nanos(pace.rest(took, shared.latencies.live(), is_growing));

        if shared.state.open.load(Ordering::Acquire) == 0 {
            shared.latencies.set_busy(false);
            owed = Duration::ZERO;
        } else if owed >= TICK {
            sleep(owed.min(LONGEST_REST)).await;
            owed = Duration::ZERO;
        } else {
            tokio::task::yield_now().await;
        }
    }
}

/// Recently written and delivered hints.
#[derive(Debug, Default)]
struct Flow {
    /// Total number of hints written at the last look.
    before: u64,
    went: u64,
    is_growing: bool,
}

impl Flow {
    /// Whether hints are written nearly as fast as they are delivered.
    fn count(&mut self, written: u64, went: u64) -> bool {
        const ENOUGH: u64 = 64;

        self.went += went;

        if self.went >= ENOUGH {
            self.is_growing = 2 * (written - self.before) > self.went;
            self.before = written;
            self.went = 0;
        }

        self.is_growing
    }
}

impl<T: Target> Inner<T> {
    /// Delivers hints of different keys concurrently, until the target has received all. While it is
    /// unavailable, a single hint probes it.
    async fn deliver(&self, consumer: &Consumer, hints: &[Delivery], pace: &mut Replay) -> u64 {
        let mut left: Vec<&Delivery> = hints.iter().collect();
        let mut backoff = BACKOFF;

        let mut took = 0;
        while !left.is_empty() {
            let began = tick();
            let count = if self.state.is_away.load(Ordering::Acquire) {
                1
            } else {
                left.len()
            };

            let results: Vec<bool> = match count {
                1 => vec![self.apply(left[0]).await],
                _ => join_all(left.iter().map(|hint| self.apply(hint))).await,
            };

            let mut results = results.into_iter();
            let is_all = results.as_slice().iter().all(|done| *done);
            left.retain(|_| !results.next().unwrap_or(false));
            self.state.is_away.store(!is_all, Ordering::Release);

            if is_all {
                took += tick().saturating_sub(began);
                backoff = BACKOFF;
            } else {
                pace.fail();
                left.iter().for_each(|hint| _ = consumer.extend(hint));
                sleep(backoff.pause()).await;
            }
        }

        took
    }

    /// Delivers a hint unless it has expired. Returns whether it is done.
    async fn apply(&self, hint: &Delivery) -> bool {
        let number = |name| {
            let text = hint.header(name).and_then(|text| str::from_utf8(text).ok());
            text.and_then(|text| text.parse::<u64>().ok()).unwrap_or(0)
        };

        let at = number(AT);
        let lasts = number(LASTS).min(millis(self.limits.expiry));
        self.note_age(at);

        if self.now().saturating_sub(at) > lasts {
            self.counts.expired.fetch_add(1, Ordering::Relaxed);

            telemetry::hint_lost(
                self.hints.name(),
                hint.place(),
                "expired",
                &"the hint has expired",
            );

            return true;
        }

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
                telemetry::hint_lost(self.hints.name(), hint.place(), "refused", &error);
            }
            Err(_) => return false,
        }

        true
    }

    /// The window of a target starts with its oldest hint, also after a restart.
    fn note_age(&self, at: u64) {
        let oldest = self.oldest.load(Ordering::Acquire);
        if oldest == 0 || at < oldest {
            self.oldest.store(at, Ordering::Release);
        }
    }

    /// Acknowledges delivered hints, and releases their keys. Returns how many of them were counted.
    fn release_delivered(&self, consumer: &Consumer, hints: &[Delivery]) -> u64 {
        let mut own = 0;
        let mut old = 0;
        for hint in hints {
            let is_acknowledged = consumer.ack(hint);
            match self.number(hint) {
                Some(number) => {
                    let bytes = hint.size_if(|name| !name.starts_with(PREFIX)) as u64;
                    own += u64::from(self.release(number, hint.lane(), bytes));
                }
                // After a late acknowledgement, the hint comes again, and is counted then.
                None => old += u64::from(is_acknowledged),
            }
        }

        // Only the replay changes this count.
        let old = old.min(self.state.old.load(Ordering::Acquire));
        if old > 0 {
            self.state.old.fetch_sub(old, Ordering::AcqRel);
        }
        own + old
    }

    /// The number of a hint; `None` if it is from an earlier run.
    fn number(&self, hint: &Delivery) -> Option<u64> {
        let number = hint.header(RUN)?.strip_prefix(self.run.as_bytes())?;
        str::from_utf8(number).ok()?.parse().ok()
    }

    /// Asks the stream again whether old hints are left, because some backends return an estimate.
    async fn recount_old(&self) {
        let old = self.state.old.load(Ordering::Acquire);
        if old > 0 && self.hints.waiting(GROUP).await.is_ok_and(|waiting| waiting == 0) {
            self.state.old.store(0, Ordering::Release);
            self.remove_hints(old);
        }
    }
}
