//! Finds the circuits of a registry that are *forgotten*: they have seen failures, but nobody uses them anymore.

use std::sync::atomic::{AtomicU64, Ordering};

use clock::{Clock, Time};

use super::AtomicCircuit;
use crate::Mode;

/// When a circuit was last used, in microseconds. It stays 0 while all calls succeed in time. Such a circuit can be
/// evicted anyway, so it needs no clock.
#[derive(Debug, Default)]
pub(super) struct LastUse(AtomicU64);

impl LastUse {
    pub(super) fn set(&self, now: Time) {
        self.0.store(now.as_micros().max(1), Ordering::Relaxed);
    }

    fn get(&self) -> u64 {
        self.0.load(Ordering::Relaxed)
    }
}

impl<C: Clock> AtomicCircuit<C> {
    /// Notes that a caller has asked its registry for this circuit.
    #[inline]
    pub(crate) fn note_use(&self) {
        if self.recent.last_use.get() != 0 {
            self.recent.last_use.set(self.now());
        }
    }

    /// Whether the circuit is automatic, would admit a call, and was not used for its longest open interval.
    pub(crate) fn is_forgotten(&self) -> bool {
        let unused_for = self.now().as_micros().saturating_sub(self.recent.last_use.get());
        unused_for > self.settings.timing.longest() && !self.is_open() && self.mode() == Mode::Automatic
    }
}
