//! Tells a call that has timed out from one whose caller has merely left.
//!
//! Both are dropped futures. But a call that has completed under a timeout took less than that timeout, while a
//! client that leaves a healthy service leaves before its call ends. So the circuit remembers how long recent calls
//! took, its *patience*, and a call that is dropped sooner was dropped *early*.
//!
//! One long call raises the patience, as does a stall of this process, and a service that hangs completes no calls
//! that would lower it. So a drop that is early, but later than the *usual* call ends, lowers it too, unless
//! the service has answered another call meanwhile.
//!
//! The age of a call counts from its first `Pending`, so a call that is ready at once reads no clock.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use clock::{Clock, Time};

use super::{AtomicCircuit, Ticket};
use crate::{Dropped, Outcome, settings::micros};

/// The least patience in microseconds, which is the shortest timeout of Tokio. While all calls are faster than
/// this, the patience does not change, and so is not written.
const MIN_PATIENCE: u64 = 1_000;

/// All times are in microseconds. Of two concurrent updates one may be lost, which later calls make up for.
#[derive(Debug, Default)]
pub(super) struct Patience {
    /// Follows the longest recent calls. It is 0 until a call has completed.
    longest: AtomicU64,
    /// Follows the median. It is 0 until a call has completed that did not fail.
    usual: AtomicU64,
    /// When the last call ended that took more than twice as long as usual, and was learned from.
    last_outlier_end: AtomicU64,
    /// When the last call ended that did not fail, to within `MIN_PATIENCE`, so that few quick calls write it.
    last_answer: AtomicU64,
}

impl Patience {
    /// Learns from a call that has completed.
    #[inline]
    fn learn(&self, start: Time, end: Time, outcome: Outcome) {
        // A failure says nothing about healthy calls, however long it took.
        if outcome == Outcome::Failure {
            return update(&self.longest, |longest| longest.max(MIN_PATIENCE));
        }

        if end.as_micros().abs_diff(self.last_answer.load(Ordering::Relaxed)) >= MIN_PATIENCE {
            self.last_answer.store(end.as_micros(), Ordering::Relaxed);
        }

        // A call can complete just as its timeout fires, and the next timeout must not look early.
        let took = micros(end.since(start));
        let took = (took - took / 8).max(MIN_PATIENCE);
        update(&self.longest, |longest| fade(longest).max(took));

        // A stall delays all calls in flight, so outliers that overlap count as one.
        if took / 2 > self.usual.load(Ordering::Relaxed) {
            if start.as_micros() < self.last_outlier_end.load(Ordering::Relaxed) {
                return;
            }
            self.last_outlier_end.store(end.as_micros(), Ordering::Relaxed);
        }

        update(&self.usual, |usual| match usual {
            0 => took,
            _ => took.clamp(usual - usual / 8, usual.saturating_add(usual / 8)),
        });
    }

    /// Returns whether a call that is dropped at `end` is early, and learns from it.
    fn classify_drop(&self, start: Time, end: Time, is_probe: bool) -> bool {
        let patience = match self.longest.load(Ordering::Relaxed) {
            // Nothing speaks for the service yet. But `try_join!` drops a probe at once, and would do so forever.
            0 if is_probe => MIN_PATIENCE,
            patience => patience,
        };
        let age = end.since(start);
        let is_early = age < Duration::from_micros(patience);

        // Many clients can leave the slow calls of a healthy service at once, as when a proxy restarts.
        let may_hang = self.last_answer.load(Ordering::Relaxed) <= start.as_micros();
        let usual = self.usual.load(Ordering::Relaxed);
        if is_early && may_hang && usual != 0 && micros(age) >= usual {
            update(&self.longest, |longest| fade(longest).max(usual));
        }
        is_early
    }
}

/// Lowers the patience by so much that an outlier is forgotten within about a hundred calls.
const fn fade(patience: u64) -> u64 {
    patience - patience / 16
}

/// Writes only if the value changes, because all threads share it.
#[inline]
fn update(value: &AtomicU64, change: impl FnOnce(u64) -> u64) {
    let old = value.load(Ordering::Relaxed);
    let new = change(old);
    if new != old {
        value.store(new, Ordering::Relaxed);
    }
}

impl<C: Clock> AtomicCircuit<C> {
    /// Notes that a call has completed which has returned `Pending` since this time.
    #[inline]
    pub(crate) fn note_completed(&self, pending_since: Option<Time>, outcome: Outcome) {
        if let Some(since) = pending_since {
            self.recent.patience.learn(since, self.now(), outcome);
        }
    }

    /// Records a future that was dropped.
    #[cold]
    pub(crate) fn abandon_future(&self, ticket: Ticket, pending_since: Option<Time>) {
        let now = self.now();
        let since = pending_since.unwrap_or(now);
        if !self.recent.patience.classify_drop(since, now, ticket.is_probe()) {
            return self.abandon(ticket, Dropped::Failure);
        }

        // A caller that joins several calls drops its probe when the next call is rejected. Its next attempt
        // gets one call further.
        let outcome = self.outcome_of_drop(Dropped::Ignored);
        if ticket.is_probe() && outcome == Outcome::Ignored {
            let mut locked = self.locked.lock();
            if locked.circuit.epoch == ticket.epoch {
                locked.circuit.allow_extra_probe();
            }
        }

        self.finish(ticket, outcome);
    }

    /// Whether a caller that has waited for a service since this time, and gives up now, has left early.
    #[cfg(feature = "tower")]
    pub(crate) fn has_left_early(&self, since: Time) -> bool {
        self.settings.on_drop != Some(Dropped::Failure)
            && self.recent.patience.classify_drop(since, self.now(), false)
    }
}
