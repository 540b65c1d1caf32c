//! The state machine of a circuit: a pure function of its state, the time, and the event.
//!
//! `examples/textbook_breaker.rs` shows the three states without probe leases, ramp-up or fleets.
//!
//! Times are whole microseconds, so that the Lua version of this logic computes exactly the same results.
//!
//! A closed circuit lets calls through until the code that counts failures opens it. After the *open interval*, the
//! next call makes it half-open and goes through as a *probe*, or trial call. The circuit closes if enough probes
//! succeed, and reopens if one fails. Probes that do not finish within their *lease* are replaced. After closing,
//! an optional *ramp-up* lets a growing share of the calls through. A *fleet* is a group of processes that share a
//! circuit.

use std::fmt;

use crate::{Cause, Outcome};

pub(crate) mod window;

/// The state of a circuit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum State {
    /// Calls go through.
    #[default]
    Closed,
    /// Calls are rejected.
    Open,
    /// A limited number of trial calls (probes) go through. Their outcomes decide whether the circuit closes or
    /// opens again.
    HalfOpen,
}

impl fmt::Display for State {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Closed => "closed",
            Self::Open => "open",
            Self::HalfOpen => "half-open",
        })
    }
}

/// The durations of the states, in microseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Timing {
    /// The first open interval.
    pub(crate) first_interval: u64,
    /// The maximum open interval. The interval doubles after each failed recovery, up to this limit.
    pub(crate) max_interval: u64,
    /// Each interval is shortened by a random amount of up to this percentage.
    pub(crate) jitter_percent: u32,
    /// Number of concurrent probes, all of which have to succeed.
    pub(crate) probes: u32,
    /// How long probes may take before they are replaced.
    pub(crate) probe_lease: u64,
    /// Length of the ramp-up after closing.
    pub(crate) ramp_up: u64,
}

/// The state of a circuit, with its timers and counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Circuit {
    pub(crate) state: State,
    /// Grows with each change of state. The result of a call that was admitted in an earlier epoch is *late*,
    /// and is ignored.
    pub(crate) epoch: u64,
    /// Depends on the state. If open, this is when a probe may start. If half-open, it is when unfinished
    /// probes are replaced. If closed, it is when the ramp-up finishes, or 0 if there is no ramp-up.
    pub(crate) deadline: u64,
    /// When the circuit last closed.
    closed_at: u64,

    /// Half-open: the probes that have no result yet.
    probes_in_flight: u32,

    /// Half-open: the probes that have succeeded.
    probes_passed: u32,
    /// Half-open: how many probes may run beyond the configured number.
    extra_probes: u32,
    /// Open: when the next probe of the fleet is due, if the fleet holds the circuit open.
    fleet_probe_at: Option<u64>,
    /// How many times the circuit has opened since its last lasting recovery.
    openings: u32,
    /// During the ramp-up: the accumulated fraction of a call, in thousandths.
    ramp_credit: u64,
}

/// Whether a call may go through.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// It goes through.
    Pass,
    /// It goes through as a probe, whose outcome determines the next state.
    Probe,
    /// The call is rejected. The number is the time until a retry, in microseconds.
    Reject(u64),
}

/// The share of calls that go through right after closing, in thousandths.
const INITIAL_SHARE: u64 = 100;
/// A whole call, in thousandths.
const ONE_CALL: u64 = 1_000;

impl Circuit {
    /// Decides whether a call may go through. If that changes the state, also returns the cause.
    pub(crate) fn admit(&mut self, now: u64, timing: &Timing) -> (Admission, Option<Cause>) {
        match self.state {
            State::Closed if self.is_ramping_up() => self.admit_ramping(now, timing),
            State::Closed => (Admission::Pass, None),
            State::Open => match self.clamp_remaining(now, timing.max_interval) {
                0 => {
                    self.enter(State::HalfOpen);
                    self.probes_in_flight = 0;
                    self.probes_passed = 0;
                    (self.start_probe(now, timing), Some(Cause::IntervalOver))
                }
                remaining => (Admission::Reject(remaining), None),
            },
            State::HalfOpen if self.can_probe(timing) => (self.start_probe(now, timing), None),
            State::HalfOpen => match self.clamp_remaining(now, timing.probe_lease) {
                0 => {
                    // The lease runs from the start of the latest probe, so all running probes have expired.
                    // Starting a new epoch ensures that their results are ignored.
                    self.enter(State::HalfOpen);
                    self.probes_in_flight = 0;
                    (self.start_probe(now, timing), Some(Cause::LeaseOver))
                }
                remaining => (Admission::Reject(remaining), None),
            },
        }
    }

    /// Lets a growing share of the calls through, evenly spaced.
    fn admit_ramping(&mut self, now: u64, timing: &Timing) -> (Admission, Option<Cause>) {
        let remaining = self.clamp_remaining(now, timing.ramp_up);
        if remaining == 0 {
            self.deadline = 0;
            return (Admission::Pass, Some(Cause::RampedUp));
        }

        // The share grows linearly from `INITIAL_SHARE` to `ONE_CALL`. Each call adds the current share, and
        // a call goes through whenever the sum reaches one.
        let withheld_share = (ONE_CALL - INITIAL_SHARE) * remaining / timing.ramp_up.max(1);
        self.ramp_credit += ONE_CALL - withheld_share;
        if self.ramp_credit < ONE_CALL {
            return (Admission::Reject(remaining), None);
        }

        self.ramp_credit -= ONE_CALL;
        (Admission::Pass, None)
    }

    /// Whether a closed circuit is in its ramp-up.
    const fn is_ramping_up(&self) -> bool {
        self.deadline != 0
    }

    /// Whether another probe may start.
    pub(crate) const fn can_probe(&self, timing: &Timing) -> bool {
        self.probes_in_flight + self.probes_passed < timing.probes.saturating_add(self.extra_probes)
    }

    /// Lets one more probe run at a time, until the state changes.
    pub(crate) const fn allow_extra_probe(&mut self) {
        self.extra_probes = self.extra_probes.saturating_add(1);
    }

    /// Whether the circuit is open, and only needs a call to start a probe. A fleet holds it open for a little
    /// longer, and gives its probe to a process whose calls are rejected.
    pub(crate) fn is_probe_due(&mut self, now: u64, timing: &Timing) -> bool {
        if self.state != State::Open {
            return false;
        }

        // A caller that asks before each call must notice a clock that was set back, as its call would.
        if self.deadline.saturating_sub(now) > timing.longest() {
            self.clamp_remaining(now, timing.max_interval);
        }
        self.deadline <= now || self.fleet_probe_at.is_some_and(|due| due <= now)
    }

    fn start_probe(&mut self, now: u64, timing: &Timing) -> Admission {
        self.probes_in_flight += 1;
        self.deadline = now.saturating_add(timing.probe_lease);
        Admission::Probe
    }

    /// Records the outcome of a probe from the current epoch. Returns the cause if the circuit opens or closes.
    /// `random` determines the jitter.
    pub(crate) fn end_probe(
        &mut self,
        outcome: Outcome,
        now: u64,
        random: u64,
        timing: &Timing,
    ) -> Option<Cause> {
        self.probes_in_flight = self.probes_in_flight.saturating_sub(1);

        match outcome {
            // An ignored probe only frees its slot for another one.
            Outcome::Ignored => None,
            Outcome::Failure => {
                self.open(now, random, timing);
                Some(Cause::ProbeFailed)
            }
            Outcome::Success => {
                self.probes_passed += 1;
                if self.probes_passed < timing.probes {
                    return None;
                }

                self.close(now, timing.ramp_up);
                Some(Cause::ProbesPassed)
            }
        }
    }

    /// Opens the circuit, with a longer interval if the last recovery did not last. `random` chooses the
    /// jitter.
    pub(crate) fn open(&mut self, now: u64, random: u64, timing: &Timing) {
        let is_failed_probe = self.state != State::Closed;
        let is_relapse = self.openings > 0 && (is_failed_probe || !self.has_recovery_lasted(now, timing));
        self.openings = if is_relapse {
            self.openings.saturating_add(1)
        } else {
            1
        };

        self.enter(State::Open);
        let interval = timing.apply_jitter(timing.interval(self.openings), random);
        self.deadline = now.saturating_add(interval);
    }

    /// Whether the circuit has stayed closed for at least as long as its last open interval.
    fn has_recovery_lasted(&self, now: u64, timing: &Timing) -> bool {
        now.saturating_sub(self.closed_at) >= timing.interval(self.openings)
    }

    fn close(&mut self, now: u64, ramp_up: u64) {
        self.enter(State::Closed);
        self.closed_at = now;
        self.deadline = if ramp_up == 0 {
            0
        } else {
            now.saturating_add(ramp_up)
        };
        // The first call adds at least `INITIAL_SHARE` to this credit, and so goes through.
        self.ramp_credit = ONE_CALL - INITIAL_SHARE;
    }

    /// Closes the circuit without a ramp-up, and resets the backoff.
    pub(crate) fn reset(&mut self, now: u64) {
        self.close(now, 0);
        self.openings = 0;
    }

    /// Whether a new circuit would behave the same from now on, provided that no call of this epoch has
    /// failed.
    pub(crate) fn is_idle(&self, now: u64, timing: &Timing) -> bool {
        let has_recovered = self.openings == 0 || self.has_recovery_lasted(now, timing);
        self.state == State::Closed && !self.is_ramping_up() && has_recovered
    }

    /// Keeps the circuit open for `remaining`, because the fleet has opened it. Returns whether the state changed.
    #[cfg(feature = "fleet")]
    pub(crate) fn hold_open(&mut self, now: u64, remaining: u64, probe_due_in: u64) -> bool {
        let has_changed = self.state != State::Open;
        if has_changed {
            self.enter(State::Open);
        }
        self.deadline = now.saturating_add(remaining);
        self.fleet_probe_at = Some(now.saturating_add(probe_due_in));
        has_changed
    }

    /// Makes the circuit half-open for a single probe, whose outcome decides the next state.
    #[cfg(feature = "fleet")]
    pub(crate) fn admit_probe(&mut self, now: u64, timing: &Timing) {
        self.enter(State::HalfOpen);
        self.probes_in_flight = 0;
        // Counts all other probes as passed, so that exactly one more is admitted.
        self.probes_passed = timing.probes.saturating_sub(1);
        self.deadline = now.saturating_add(timing.probe_lease);
    }

    /// Closes the circuit, because the fleet has closed it. Returns whether the state changed.
    #[cfg(feature = "fleet")]
    pub(crate) fn close_with_fleet(&mut self, now: u64, timing: &Timing) -> bool {
        let has_changed = self.state != State::Closed;
        if has_changed {
            self.close(now, timing.ramp_up);
        }
        has_changed
    }

    const fn enter(&mut self, state: State) {
        self.state = state;
        self.epoch += 1;
        self.extra_probes = 0;
        self.fleet_probe_at = None;
    }

    /// Returns the time until `deadline`. If that exceeds `max`, the clock must have been set back, so this moves
    /// `deadline` to `max` from now.
    fn clamp_remaining(&mut self, now: u64, max: u64) -> u64 {
        if self.deadline.saturating_sub(now) > max {
            self.deadline = now.saturating_add(max);
        }
        self.deadline.saturating_sub(now)
    }
}

impl Timing {
    /// The open interval after this many openings in a row.
    fn interval(&self, openings: u32) -> u64 {
        // A `u64` cannot be shifted by more than 63.
        let doublings = openings.saturating_sub(1).min(63);
        self.first_interval
            .saturating_mul(1 << doublings)
            .min(self.max_interval)
    }

    /// The longest that the circuit can wait for an open interval or a probe lease to expire.
    pub(crate) const fn longest(&self) -> u64 {
        if self.max_interval > self.probe_lease {
            self.max_interval
        } else {
            self.probe_lease
        }
    }

    /// Shortens `interval` by a jitter that `random` determines.
    fn apply_jitter(&self, interval: u64, random: u64) -> u64 {
        const STEPS: u64 = 1_024;

        // `random` chooses one of `STEPS` evenly spaced reductions, from 0 to `max_reduction`.
        let max_reduction = u128::from(interval) * u128::from(self.jitter_percent) / 100;
        let reduction = max_reduction * u128::from(random % STEPS) / u128::from(STEPS - 1);
        interval - u64::try_from(reduction).unwrap_or(0)
    }
}
