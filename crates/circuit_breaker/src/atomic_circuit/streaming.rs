//! Calls that have returned a good response, but whose body can still break off. Such a call is *streaming*.
//!
//! Its outcome is recorded when the body ends. But a body may be endless, or never be read, so a streaming probe
//! *passes* once it has lasted for a short time. There is no timer: whatever looks at the circuit next notices it.

use clock::{Clock, Time};

use super::{AtomicCircuit, LockedState};
use crate::{Event, Outcome};

#[cfg(feature = "tower")]
pub(crate) mod call;

/// The streaming probes of the current epoch that have not passed yet.
#[derive(Debug, Default)]
pub(super) struct StreamingProbes {
    /// The number of each probe, and when it passes, in microseconds.
    probes: Vec<(u64, u64)>,
    #[cfg(feature = "tower")]
    last_number: u64,
}

impl StreamingProbes {
    /// When the next probe passes, or `u64::MAX`.
    pub(super) fn next_deadline(&self) -> u64 {
        let deadlines = self.probes.iter().map(|&(_, passes_at)| passes_at);
        deadlines.min().unwrap_or(u64::MAX)
    }

    pub(super) fn clear(&mut self) {
        self.probes.clear();
    }

    /// Removes the first probe whose number and time match, and returns whether there was one.
    fn remove(&mut self, is_match: impl Fn(u64, u64) -> bool) -> bool {
        let index = self.probes.iter().position(|&(number, at)| is_match(number, at));
        index.map(|index| self.probes.swap_remove(index)).is_some()
    }
}

impl<C: Clock> AtomicCircuit<C> {
    /// Counts the probes that have streamed for long enough as passed. Returns the event if that closes the circuit.
    pub(super) fn pass_streaming_probes(&self, locked: &mut LockedState, now: Time) -> Option<Event> {
        while locked
            .streaming
            .remove(|_, passes_at| passes_at <= now.as_micros())
        {
            let from = locked.state();
            if let Some(cause) = self.record_probe(locked, Outcome::Success, false, now) {
                return Some(self.record_change(locked, from, cause, now));
            }
        }

        None
    }
}
