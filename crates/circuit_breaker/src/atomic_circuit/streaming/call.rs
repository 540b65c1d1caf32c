//! The start and the end of a *streaming* call: one that has returned a good response, but whose body can still
//! break off. A streaming probe *passes* without waiting for its end once it has lasted for a short time.

use std::sync::Arc;

use clock::{Clock, Time};

use crate::{
    Cause, Outcome,
    atomic_circuit::{AtomicCircuit, CallKind, Ticket},
    telemetry::CallEnd,
};

/// A streaming probe passes after this many microseconds, or after half of what is left of its lease.
const MAX_PROBE_STREAMING: u64 = 1_000_000;

/// A call whose body has not ended. If it is dropped, the call has succeeded.
pub(crate) struct StreamingCall {
    /// Without the type of the clock, which would become a part of the body's type.
    circuit: Arc<dyn EndStreaming>,
    /// `None` once the outcome was recorded.
    ticket: Option<Ticket>,
    entry: Entry,
}

/// Where the circuit keeps track of a streaming call.
#[derive(Clone, Copy)]
enum Entry {
    /// Under this number in `StreamingProbes`.
    Probe(u64),
    /// In this round of `OpenBodies`.
    Body(u64),
    /// Nowhere, because the rules disregard the call.
    None,
}

impl StreamingCall {
    /// Returns `None` if the call was slow, which is recorded at once.
    pub(crate) fn begin<C: Clock>(circuit: Arc<AtomicCircuit<C>>, mut ticket: Ticket) -> Option<Self> {
        let settings = &circuit.settings;
        if settings.slow_after.is_some() && settings.is_slow(ticket.started_at, circuit.now()) {
            circuit.finish(ticket, Outcome::Success);
            return None;
        }

        // A long download is not a slow call.
        ticket.started_at = Time::from_nanos(u64::MAX);
        let entry = match ticket.kind {
            CallKind::Probe => Entry::Probe(circuit.add_streaming_probe(ticket)),
            CallKind::Counted if ticket.epoch == circuit.epoch() => Entry::Body(circuit.open_bodies.add()),
            _ => Entry::None,
        };

        Some(Self {
            circuit,
            ticket: Some(ticket),
            entry,
        })
    }

    pub(crate) fn end(mut self, outcome: Outcome) {
        if let Some(ticket) = self.ticket.take() {
            self.circuit.end_streaming(ticket, self.entry, outcome);
        }
    }
}

impl Drop for StreamingCall {
    fn drop(&mut self) {
        if let Some(ticket) = self.ticket.take() {
            let outcome = if std::thread::panicking() {
                self.circuit.on_panic()
            } else {
                Outcome::Success
            };
            self.circuit.end_streaming(ticket, self.entry, outcome);
        }
    }
}

/// A circuit with any clock.
trait EndStreaming: Send + Sync {
    fn end_streaming(&self, ticket: Ticket, entry: Entry, outcome: Outcome);
    fn on_panic(&self) -> Outcome;
}

impl<C: Clock> EndStreaming for AtomicCircuit<C> {
    fn end_streaming(&self, ticket: Ticket, entry: Entry, outcome: Outcome) {
        match entry {
            Entry::Probe(probe) => self.end_streaming_probe(ticket, probe, outcome),
            Entry::Body(round) => self.end_body(ticket, round, outcome),
            Entry::None => self.finish(ticket, outcome),
        }
    }

    fn on_panic(&self) -> Outcome {
        self.settings.on_panic
    }
}

impl<C: Clock> AtomicCircuit<C> {
    fn end_body(&self, ticket: Ticket, round: u64, outcome: Outcome) {
        let is_credited = !self.open_bodies.remove(round) && ticket.epoch == self.epoch();
        if is_credited && outcome == Outcome::Success {
            self.locked.lock().count_outcome(outcome, false);
            self.telemetry.count(CallEnd::Success);
        } else {
            self.finish_body(ticket, outcome);
        }
    }

    fn finish_body(&self, mut ticket: Ticket, outcome: Outcome) {
        if ticket.kind == CallKind::Counted && outcome == Outcome::Failure {
            ticket.kind = CallKind::BrokenOff;
        }
        self.finish(ticket, outcome);
    }

    /// Starts the time after which a probe passes, and returns the probe's number.
    fn add_streaming_probe(&self, ticket: Ticket) -> u64 {
        let mut locked = self.locked.lock();
        locked.streaming.last_number += 1;
        let number = locked.streaming.last_number;

        if locked.circuit.epoch == ticket.epoch {
            let now = self.now().as_micros();
            let lease_left = locked.circuit.deadline.saturating_sub(now);
            let passes_at = now + MAX_PROBE_STREAMING.min(lease_left / 2);
            locked.streaming.probes.push((number, passes_at));
            self.publish(&locked);
        }

        number
    }

    fn end_streaming_probe(&self, mut ticket: Ticket, probe: u64, outcome: Outcome) {
        let mut locked = self.locked.lock();
        let event = self.pass_streaming_probes(&mut locked, self.now());
        let is_undecided = locked.streaming.remove(|number, _| number == probe);
        self.publish(&locked);

        // A probe that has passed must not pass again while the circuit waits for others.
        let is_half_open = locked.circuit.epoch == ticket.epoch;
        if is_half_open && !is_undecided && outcome != Outcome::Failure {
            locked.count_outcome(outcome, false);
            self.telemetry.count(CallEnd::of(outcome));
            return;
        }

        // Once its round of probes has closed the circuit, it is an ordinary call.
        let next_epoch = ticket.epoch + 1;
        let events = locked.history.after(0);
        if events
            .iter()
            .any(|event| event.epoch == next_epoch && event.cause == Cause::ProbesPassed)
        {
            ticket.epoch = next_epoch;
            ticket.kind = CallKind::Counted;
        }
        drop(locked);

        self.emit(event);
        self.finish_body(ticket, outcome);
    }
}
