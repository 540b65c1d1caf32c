//! Changes to a circuit that follow its fleet. They do not apply to a circuit in a manually set mode.
//!
//! A fleet is the group of processes that share a circuit through a store.
//!
//! A *probe* is a trial call, which one process makes for the whole fleet.

use clock::Clock;

use super::AtomicCircuit;
use crate::{
    Cause, Mode,
    rule::{Circuit, Timing},
};

impl<C: Clock> AtomicCircuit<C> {
    /// Holds the circuit open for `remaining` microseconds, because it is open for the fleet. The fleet's next
    /// probe is due in `probe_due_in` microseconds.
    pub(crate) fn hold_open(&self, remaining: u64, probe_due_in: u64) {
        self.apply_fleet_change(|circuit, now, _| circuit.hold_open(now, remaining, probe_due_in));
    }

    /// Lets the next call through as the fleet's probe.
    pub(crate) fn admit_probe(&self) {
        self.apply_fleet_change(|circuit, now, timing| {
            circuit.admit_probe(now, timing);
            // This always begins a new epoch, which is a change.
            true
        });
    }

    /// Closes the circuit, because it is closed for the fleet.
    pub(crate) fn close_with_fleet(&self) {
        self.apply_fleet_change(Circuit::close_with_fleet);
    }

    /// Applies `change` under the lock. It gets the time in microseconds, and returns whether the state has
    /// changed, which is then reported as an event.
    fn apply_fleet_change(&self, change: impl FnOnce(&mut Circuit, u64, &Timing) -> bool) {
        let mut locked = self.locked.lock();
        if locked.mode != Mode::Automatic {
            return;
        }

        let from = locked.state();
        let now = self.now();
        let has_changed = change(&mut locked.circuit, now.as_micros(), &self.settings.timing);
        let event = has_changed.then(|| self.record_change(&mut locked, from, Cause::Fleet, now));
        // Calls read the state from atomics, without the lock. `publish` updates these.
        self.publish(&locked);
        drop(locked);

        // The receivers of events may be slow, so they are called without the lock.
        self.emit(event);
    }
}
