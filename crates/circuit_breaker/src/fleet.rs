//! The state machine of a circuit that a *fleet* of processes shares. It is a pure function of the stored state,
//! the time, and one process's request.
//!
//! Each process computes failure rates from its own calls. The processes share only their votes to open the
//! circuit, and the circuit's state.
//!
//! A *probe* is a trial call through the half-open circuit. The *epoch* changes with every state change, so that a
//! late vote or result can be recognized and ignored.

use std::time::Duration;

use crate::{
    Outcome, State,
    rule::{Admission, Circuit, Timing},
    settings::micros,
};

/// The rules for opening and closing a circuit that several processes share.
///
/// The duration fields are in whole microseconds, so that Lua scripts on the server can compute with them exactly.
///
/// ```
/// use circuit_breaker::FleetRules;
/// use std::time::Duration;
///
/// // Open for 10 s once three processes agree, and back off to at most a minute.
/// let rules = FleetRules::new(3, Duration::from_secs(10)).open_at_most(Duration::from_mins(1));
/// assert_eq!(rules.processes, 3);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct FleetRules {
    /// How many processes must vote before the shared circuit opens. A process votes when its own circuit
    /// opens. If you require more than one vote, a single process with a bad network connection cannot open the
    /// circuit for the others.
    pub processes: u32,
    /// How long a process's vote to open the circuit stays valid, in microseconds.
    pub vote_ttl: u64,
    /// How long the circuit stays open before it allows a trial call, in microseconds. Backoff can increase
    /// this interval up to `max_open`.
    pub open: u64,
    /// The maximum time that the circuit stays open, in microseconds. The open interval doubles, up to this
    /// limit, each time a trial call fails or the circuit reopens soon after closing.
    pub max_open: u64,
    /// The number of concurrent trial calls (probes) across all processes. All of them must succeed to close
    /// the circuit.
    pub probes: u32,
    /// How long a trial call (probe) may run before another call may take its place, in microseconds.
    pub lease: u64,
}

impl FleetRules {
    /// Creates rules that open the circuit for `open_for` once `processes` processes have voted to open it.
    /// After that time, one trial call (probe) is allowed.
    ///
    /// A vote stays valid for `open_for`, and a probe may run for `open_for` before another call takes its
    /// place. An argument of zero is raised to the smallest valid value.
    #[must_use]
    pub fn new(processes: u32, open_for: Duration) -> Self {
        let open = micros(open_for).max(1);
        Self {
            processes: processes.max(1),
            vote_ttl: open,
            open,
            max_open: open,
            probes: 1,
            lease: open,
        }
    }

    /// Sets how long a process's vote to open the circuit stays valid.
    #[must_use]
    pub fn vote_ttl(self, length: Duration) -> Self {
        Self {
            vote_ttl: micros(length).max(1),
            ..self
        }
    }

    /// Enables exponential backoff: the time that the circuit stays open doubles, up to `interval`, each time a
    /// trial call fails or the circuit reopens soon after closing.
    #[must_use]
    pub fn open_at_most(self, interval: Duration) -> Self {
        Self {
            max_open: micros(interval).max(self.open),
            ..self
        }
    }

    /// Sets the number of concurrent trial calls (probes) across all processes. `lease` is how long a probe may
    /// run before another call may take its place.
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
            max_interval: self.max_open,
            jitter_percent: 0,
            probes: self.probes,
            probe_lease: self.lease,
            ramp_up: 0,
        }
    }
}

/// A request from one process to the store that holds the shared circuit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum SyncRequest {
    /// Reads the state of the shared circuit without changing it.
    Read,
    /// Votes to open the circuit, because this process's own calls are failing.
    Open {
        /// The latest [`SharedState::epoch`] that the process has seen. A vote for an earlier epoch is ignored.
        epoch: u64,
    },
    /// Requests permission to make a trial call (probe), which tests whether the service has recovered.
    Probe,
    /// Reports the outcome of this process's trial call (probe).
    Ended {
        /// The [`SharedState::epoch`] in which the probe started.
        epoch: u64,
        /// The outcome of the probe.
        outcome: Outcome,
    },
}

/// The state of a shared circuit, as the store returns it in response to a [`SyncRequest`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SharedState {
    /// The state that applies to all processes.
    pub state: State,
    /// A version number for the state, which changes with every state change. The store uses it to ignore
    /// outdated votes and probe results.
    pub epoch: u64,
    /// Whether the store granted a [`SyncRequest::Probe`], so that this process may make a trial call.
    pub is_probe: bool,
    /// The time left in the current state, in microseconds. For an open circuit, this is the time until it
    /// allows a trial call. For a half-open circuit, it is the time until the trial calls time out. For a
    /// closed circuit, it is 0.
    pub remaining: u64,
}

/// The stored state of a circuit.
#[derive(Clone, Debug, Default)]
pub(crate) struct FleetCircuit {
    circuit: Circuit,
    /// The votes to open the circuit. There are always fewer than the required number, because the last vote
    /// opens it.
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
            SyncRequest::Read => {}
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
            remaining: self.circuit.deadline.saturating_sub(now),
        }
    }

    /// Records the vote of `process`, and opens the circuit if there are enough votes.
    fn add_vote(&mut self, now: u64, rules: &FleetRules, process: u64) {
        // Remove expired votes, and any earlier vote from this process.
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

    /// Returns whether the circuit can be deleted, because a new one would respond in the same way.
    pub(crate) fn is_idle(&self, now: u64, rules: &FleetRules) -> bool {
        let has_votes = self.votes.iter().any(|vote| vote.is_valid(now, rules));
        !has_votes && self.circuit.is_idle(now, &rules.timing())
    }
}

impl Vote {
    fn is_valid(&self, now: u64, rules: &FleetRules) -> bool {
        let vote_ttl = rules.vote_ttl;
        // The vote may be from the future, if the clock was set back.
        now.abs_diff(self.cast_at) < vote_ttl
    }
}
