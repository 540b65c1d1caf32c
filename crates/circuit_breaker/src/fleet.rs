//! The common decisions of a fleet of processes: a pure function of the stored state, the time, and the
//! request of one process.
//!
//! Each process evaluates its own window of calls. They share only the votes for opening the circuit, and the
//! circuit itself.
//!
//! A *probe* is a trial call through the half-open circuit. The *epoch* identifies the state between two
//! changes of the circuit, so that a late vote or result can be ignored.

use std::time::Duration;

use crate::{
    Outcome, State,
    rule::{Admission, Circuit, Timing},
    settings::micros,
};

/// When a circuit opens and closes for a whole fleet. Times are whole microseconds, which scripts on a server
/// count exactly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FleetRules {
    /// How many processes have to vote for opening. With more than one, a process with a bad network cannot
    /// open the circuit for the others.
    pub processes: u32,
    /// How long a vote is valid.
    #[doc(alias = "vote_ttl")]
    pub memory: u64,
    /// The first open interval.
    pub open: u64,
    /// The longest open interval. It doubles each time up to this.
    #[doc(alias = "max_open")]
    pub open_most: u64,
    /// Number of concurrent probes in the whole fleet, all of which have to succeed.
    pub probes: u32,
    /// How long a probe may take before it is replaced.
    pub lease: u64,
}

impl FleetRules {
    /// Opens for `open_for` when this many `processes` vote for it within the same time, and then allows one
    /// probe. Zeros are replaced by the smallest valid value.
    #[must_use]
    pub fn new(processes: u32, open_for: Duration) -> Self {
        let open = micros(open_for).max(1);
        Self {
            processes: processes.max(1),
            memory: open,
            open,
            open_most: open,
            probes: 1,
            lease: open,
        }
    }

    /// Sets how long a vote is valid.
    #[must_use]
    pub fn vote_ttl(self, length: Duration) -> Self {
        Self {
            memory: micros(length).max(1),
            ..self
        }
    }

    /// Enables doubling of the open interval, up to this maximum.
    #[must_use]
    pub fn open_at_most(self, interval: Duration) -> Self {
        Self {
            open_most: micros(interval).max(self.open),
            ..self
        }
    }

    /// Sets the number of probes, and how long one may take.
    #[must_use]
    pub fn probes(self, probes: u32, lease: Duration) -> Self {
        Self {
            probes: probes.max(1),
            lease: micros(lease).max(1),
            ..self
        }
    }

    /// The rules in the form that the state machine `Circuit` takes.
    const fn timing(&self) -> Timing {
        Timing {
            first_interval: self.open,
            max_interval: self.open_most,
            jitter_percent: 0,
            probes: self.probes,
            probe_lease: self.lease,
            ramp_up: 0,
        }
    }
}

/// A request of a process to the fleet.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SyncRequest {
    /// Reads the state.
    #[doc(alias = "Read")]
    Look,
    /// Votes for opening the circuit, because of its own calls.
    Open {
        /// The latest [`SharedState::epoch`] that the process knows. A vote for an earlier epoch is ignored.
        epoch: u64,
    },
    /// Requests permission to make a call as a probe.
    Probe,
    /// Reports the end of its probe.
    Ended {
        /// The [`SharedState::epoch`] in which the probe began.
        epoch: u64,
        /// The outcome of the probe.
        outcome: Outcome,
    },
}

/// The state of the fleet's circuit after a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedState {
    /// The state that applies to all processes.
    pub state: State,
    /// Changes with each change of the circuit.
    pub epoch: u64,
    /// Whether the process may make the probe that it requested.
    pub is_probe: bool,
    /// Microseconds until the state may end by itself; 0 while it is closed.
    #[doc(alias = "remaining")]
    pub rest: u64,
}

/// The stored state of a circuit.
#[derive(Clone, Debug, Default)]
pub(crate) struct FleetCircuit {
    circuit: Circuit,
    /// The votes for opening. There are always fewer than the required number.
    votes: Vec<Vote>,
}

#[derive(Clone, Copy, Debug)]
struct Vote {
    process: u64,
    cast_at: u64,
}

/// The random number that chooses the jitter of an open interval. A fleet has no jitter.
const NO_JITTER: u64 = 0;

impl FleetCircuit {
    /// Applies the request of `process` at `now`.
    pub(crate) fn apply(
        &mut self,
        now: u64,
        rules: &FleetRules,
        process: u64,
        request: SyncRequest,
    ) -> SharedState {
        let timing = rules.timing();
        let old_epoch = self.circuit.epoch;
        let old_state = self.circuit.state;

        let mut is_probe = false;
        match request {
            SyncRequest::Look => {}
            SyncRequest::Open { epoch } => {
                if epoch == old_epoch && old_state == State::Closed {
                    self.add_vote(now, rules, process);
                }
            }
            SyncRequest::Probe => {
                // Once the open interval has ended, `admit` makes the circuit half-open and grants probes.
                let (admission, _) = self.circuit.admit(now, &timing);
                is_probe = admission == Admission::Probe;
            }
            SyncRequest::Ended { epoch, outcome } => {
                if epoch == old_epoch && old_state == State::HalfOpen {
                    self.circuit.end_probe(outcome, now, NO_JITTER, &timing);
                }
            }
        }

        if self.circuit.epoch != old_epoch {
            // The time serves as the epoch. An idle circuit is deleted and starts at epoch 0 again, so a
            // plain counter would repeat earlier epochs.
            self.circuit.epoch = now.max(old_epoch + 1);
            self.votes.clear();
        }

        SharedState {
            state: self.circuit.state,
            epoch: self.circuit.epoch,
            is_probe,
            rest: self.circuit.deadline.saturating_sub(now),
        }
    }

    /// Records the vote of `process`, and opens the circuit if there are enough votes.
    fn add_vote(&mut self, now: u64, rules: &FleetRules, process: u64) {
        // Remove expired votes, and an earlier one of this process.
        self.votes
            .retain(|vote| vote.process != process && vote.is_valid(now, rules));
        self.votes.push(Vote {
            process,
            cast_at: now,
        });

        if self.votes.len() >= rules.processes as usize {
            self.circuit.open(now, NO_JITTER, &rules.timing());
        }
    }

    /// Whether it may be deleted, because a new circuit would give the same responses.
    pub(crate) fn is_idle(&self, now: u64, rules: &FleetRules) -> bool {
        let has_votes = self.votes.iter().any(|vote| vote.is_valid(now, rules));
        !has_votes && self.circuit.is_idle(now, &rules.timing())
    }
}

impl Vote {
    fn is_valid(&self, now: u64, rules: &FleetRules) -> bool {
        let vote_ttl = rules.memory;
        // The vote may be from the future, if the clock was set back.
        now.abs_diff(self.cast_at) < vote_ttl
    }
}
