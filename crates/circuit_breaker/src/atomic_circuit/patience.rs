//! Tells a call that has timed out from one whose caller has merely left.
//!
//! Both are dropped futures. But a call that has completed under a timeout took less than that timeout, while a
//! client that leaves a healthy service leaves before its call ends. So the circuit remembers how long recent calls
//! took, its *patience*, and a call that is dropped sooner was dropped *early*.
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

/// In microseconds, or 0 until a call has completed.
#[derive(Debug, Default)]
pub(super) struct Patience(AtomicU64);

impl Patience {
    /// Learns from a completed call. Of two concurrent updates one may be lost, which later calls make up for.
    #[inline]
    fn learn(&self, took: Duration, outcome: Outcome) {
        let old = self.0.load(Ordering::Relaxed);

        // An outlier fades within about a hundred calls. A quick failure says nothing about healthy calls.
        let faded = if outcome == Outcome::Failure {
            old
        } else {
            old - old / 16
        };
        // A call can complete just as its timeout fires, and the next timeout must not look early.
        let took = micros(took);
        let new = (took - took / 8).max(faded).max(MIN_PATIENCE);

        if new != old {
            self.0.store(new, Ordering::Relaxed);
        }
    }

    fn is_early(&self, age: Duration, is_probe: bool) -> bool {
        let patience = match self.0.load(Ordering::Relaxed) {
            // Nothing speaks for the service yet. But `try_join!` drops a probe at once, and would do so forever.
            0 if is_probe => MIN_PATIENCE,
            patience => patience,
        };
        age < Duration::from_micros(patience)
    }
}

impl<C: Clock> AtomicCircuit<C> {
    /// Notes that a call has completed which has returned `Pending` since this time.
    #[inline]
    pub(crate) fn note_completed(&self, pending_since: Option<Time>, outcome: Outcome) {
        if let Some(since) = pending_since {
            self.recent.patience.learn(self.now().since(since), outcome);
        }
    }

    /// Records a future that was dropped.
    #[cold]
    pub(crate) fn abandon_future(&self, ticket: Ticket, pending_since: Option<Time>) {
        let age = pending_since.map_or(Duration::ZERO, |since| self.now().since(since));
        if !self.recent.patience.is_early(age, ticket.is_probe()) {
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
            && self.recent.patience.is_early(self.now().since(since), false)
    }
}
