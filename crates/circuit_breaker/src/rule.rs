//! The state machine of a circuit: a pure function of its state, the time, and the event.
//!
//! Times are whole microseconds, which a Lua script counts exactly as well.
//!
//! A closed circuit lets calls through. Its caller decides when it opens. After the *open interval*, the next
//! call makes it half-open, and goes through as a *probe*, a trial call. If enough probes succeed, the
//! circuit closes; if one fails, it opens again. Probes that do not end within their *lease* are replaced.
//! After closing, an optional *ramp-up* lets a growing share of the calls through. A *fleet* is a group of
//! processes that share a circuit.

use std::fmt;

use crate::{Cause, Outcome};

pub(crate) mod window;

/// The state of a circuit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum State {
    /// Calls go through.
    #[default]
    Closed,
    /// No call goes through.
    Open,
    /// Some calls go through as probes, which determine the next state.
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
    pub(crate) open: u64,
    /// The longest open interval. It doubles each time up to this.
    pub(crate) open_most: u64,
    /// An interval is shortened by a random part of up to this percentage.
    pub(crate) jitter: u32,
    /// Number of concurrent probes, all of which have to succeed.
    pub(crate) probes: u32,
    /// How long probes may take before they are replaced.
    pub(crate) lease: u64,
    /// Length of the ramp-up after closing.
    pub(crate) ramp: u64,
}

/// The state of a circuit, with its timers and counters.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Circuit {
    pub(crate) state: State,
    /// Grows with each change. Results from earlier epochs are ignored.
    pub(crate) epoch: u64,
    /// Open: when a probe may start. Half-open: when probes without a result are replaced. Closed: when the
    /// ramp-up ends; 0 without one.
    pub(crate) due: u64,
    /// When it closed.
    closed_at: u64,
    /// Probes in progress.
    in_flight: u32,
    /// Probes that have succeeded.
    passed: u32,
    /// How often it has opened without a lasting recovery.
    openings: u32,
    /// During the ramp-up: the accumulated fraction of a call, in thousandths.
    credit: u64,
}

/// The decision on a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// It goes through.
    Pass,
    /// It goes through as a probe, whose outcome determines the next state.
    Probe,
    /// It is rejected; the number is the remaining time in microseconds.
    Reject(u64),
}

/// The part of the calls that goes through right after closing, in thousandths.
const INITIAL_SHARE: u64 = 100;
const ONE_CALL: u64 = 1_000;

impl Timing {
    /// The open interval after this many openings in a row.
    fn interval(&self, openings: u32) -> u64 {
        let doublings = openings.saturating_sub(1).min(63);
        self.open.saturating_mul(1 << doublings).min(self.open_most)
    }

    /// The longest duration of any state that ends by itself.
    pub(crate) const fn longest(&self) -> u64 {
        if self.open_most > self.lease {
            self.open_most
        } else {
            self.lease
        }
    }

    /// Applies the jitter to `interval`. `random` chooses how much of it.
    fn shortened(&self, interval: u64, random: u64) -> u64 {
        let max = u128::from(interval) * u128::from(self.jitter) / 100;
        // Scales `max` by a fraction from 0 to 1, in 1,024 steps.
        let reduction = max * u128::from(random % 1_024) / 1_023;
        interval - u64::try_from(reduction).unwrap_or(0)
    }
}

impl Circuit {
    /// Decides whether a call may be made. Also returns the cause if this has changed the circuit.
    pub(crate) fn admit(&mut self, now: u64, timing: &Timing) -> (Admission, Option<Cause>) {
        match self.state {
            State::Closed if self.due == 0 => (Admission::Pass, None),
            State::Closed => self.admit_ramping(now, timing),
            State::Open => match self.remaining(now, timing.open_most) {
                0 => {
                    self.enter(State::HalfOpen);
                    self.in_flight = 0;
                    self.passed = 0;
                    (self.probe(now, timing), Some(Cause::IntervalOver))
                }
                remaining => (Admission::Reject(remaining), None),
            },
            State::HalfOpen if self.can_probe(timing) => (self.probe(now, timing), None),
            State::HalfOpen => match self.remaining(now, timing.lease) {
                0 => {
                    // The lease counts from the start of the latest probe, so all probes in progress have
                    // expired. The new epoch makes their results late.
                    self.enter(State::HalfOpen);
                    self.in_flight = 0;
                    (self.probe(now, timing), Some(Cause::LeaseOver))
                }
                remaining => (Admission::Reject(remaining), None),
            },
        }
    }

    /// Lets an evenly spread, growing part of the calls through.
    fn admit_ramping(&mut self, now: u64, timing: &Timing) -> (Admission, Option<Cause>) {
        let remaining = self.remaining(now, timing.ramp);
        if remaining == 0 {
            self.due = 0;
            return (Admission::Pass, Some(Cause::RampedUp));
        }

        // The share grows linearly from `INITIAL_SHARE` to `ONE_CALL`. Each call adds the current share, and
        // a call goes through whenever the sum reaches one.
        self.credit += ONE_CALL - (ONE_CALL - INITIAL_SHARE) * remaining / timing.ramp.max(1);
        if self.credit < ONE_CALL {
            return (Admission::Reject(remaining), None);
        }

        self.credit -= ONE_CALL;
        (Admission::Pass, None)
    }

    /// Whether another probe may start.
    pub(crate) const fn can_probe(&self, timing: &Timing) -> bool {
        self.in_flight + self.passed < timing.probes
    }

    fn probe(&mut self, now: u64, timing: &Timing) -> Admission {
        self.in_flight += 1;
        self.due = now.saturating_add(timing.lease);
        Admission::Probe
    }

    /// Records the end of a probe of the current epoch. Returns the cause if the circuit opens or closes.
    /// `random` chooses the jitter.
    pub(crate) fn end_probe(
        &mut self,
        outcome: Outcome,
        now: u64,
        random: u64,
        timing: &Timing,
    ) -> Option<Cause> {
        self.in_flight = self.in_flight.saturating_sub(1);

        match outcome {
            Outcome::Ignored => None,
            Outcome::Failure => {
                self.open(now, random, timing);
                Some(Cause::ProbeFailed)
            }
            Outcome::Success => {
                self.passed += 1;
                (self.passed >= timing.probes).then(|| {
                    self.close(now, timing.ramp);
                    Cause::ProbesPassed
                })
            }
        }
    }

    /// Opens the circuit, with a longer interval if the last recovery did not last.
    pub(crate) fn open(&mut self, now: u64, random: u64, timing: &Timing) {
        let lasted = now.saturating_sub(self.closed_at);
        // A relapse is a failed probe, or an opening sooner after the closing than the last interval was
        // long.
        let is_relapse =
            self.openings > 0 && (self.state != State::Closed || lasted < timing.interval(self.openings));
        self.openings = if is_relapse {
            self.openings.saturating_add(1)
        } else {
            1
        };

        self.enter(State::Open);
        self.due = now.saturating_add(timing.shortened(timing.interval(self.openings), random));
    }

    fn close(&mut self, now: u64, ramp: u64) {
        self.enter(State::Closed);
        self.closed_at = now;
        self.due = if ramp == 0 { 0 } else { now.saturating_add(ramp) };
        // The first call goes through.
        self.credit = ONE_CALL - INITIAL_SHARE;
    }

    /// Closes the circuit and clears its history.
    pub(crate) fn reset(&mut self, now: u64) {
        self.close(now, 0);
        self.openings = 0;
    }

    /// Whether a new circuit would behave the same from now on, provided that no call of this epoch has
    /// failed.
    pub(crate) fn is_idle(&self, now: u64, timing: &Timing) -> bool {
        let has_lasted = now.saturating_sub(self.closed_at) >= timing.interval(self.openings);
        self.state == State::Closed && self.due == 0 && (self.openings == 0 || has_lasted)
    }

    /// Holds the circuit open for `remaining`, because the fleet has opened it. Returns whether that is a
    /// change.
    #[cfg(feature = "fleet")]
    pub(crate) fn hold(&mut self, now: u64, remaining: u64) -> bool {
        let is_change = self.state != State::Open;
        if is_change {
            self.enter(State::Open);
        }
        self.due = now.saturating_add(remaining);
        is_change
    }

    /// Makes the circuit half-open for one probe, whose outcome decides.
    #[cfg(feature = "fleet")]
    pub(crate) fn admit_probe(&mut self, now: u64, timing: &Timing) {
        self.enter(State::HalfOpen);
        self.in_flight = 0;
        // Counts all other probes as passed, so that exactly one more is admitted.
        self.passed = timing.probes.saturating_sub(1);
        self.due = now.saturating_add(timing.lease);
    }

    /// Closes the circuit, because the fleet has closed it. Returns whether that is a change.
    #[cfg(feature = "fleet")]
    pub(crate) fn release(&mut self, now: u64, timing: &Timing) -> bool {
        let is_change = self.state != State::Closed;
        if is_change {
            self.close(now, timing.ramp);
        }
        is_change
    }

    const fn enter(&mut self, state: State) {
        self.state = state;
        self.epoch += 1;
    }

    /// The time until `due`. If the clock was set back, the interval restarts, so that no caller waits for
    /// longer than `max`.
    fn remaining(&mut self, now: u64, max: u64) -> u64 {
        if self.due.saturating_sub(now) > max {
            self.due = now.saturating_add(max);
        }
        self.due.saturating_sub(now)
    }
}
