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
    /// Holds the circuit open for `remaining` microseconds, because it is open for the fleet.
    pub(crate) fn hold(&self, remaining: u64) {
        self.follow(|circuit, now, _| circuit.hold(now, remaining));
    }

    /// Lets the next call through as the fleet's probe.
    pub(crate) fn admit_probe(&self) {
        self.follow(|circuit, now, timing| {
            circuit.admit_probe(now, timing);
            true
        });
    }

    /// Closes the circuit, because it is closed for the fleet.
    pub(crate) fn release(&self) {
        self.follow(Circuit::release);
    }

    /// Applies `change` under the lock. It gets the time in microseconds, and returns whether the state has
    /// changed, which is then reported as an event.
    fn follow(&self, change: impl FnOnce(&mut Circuit, u64, &Timing) -> bool) {
        let event = {
            let mut locked = self.locked.0.lock();
            if locked.mode != Mode::Automatic {
                return;
            }

            let from = locked.state();
            let now = self.clock.now();
            let is_change = change(&mut locked.circuit, now.as_micros(), &self.settings.timing);
            let event = is_change.then(|| self.record_change(&mut locked, from, Cause::Fleet, now));
            self.publish(&locked);
            event
        };

        self.emit(event);
    }
}
