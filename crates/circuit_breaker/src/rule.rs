//! The state machine of a circuit: a pure function of its state, the time, and the event.
//!
//! Times are whole microseconds, which a Lua script counts exactly as well.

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

/// The state of a circuit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Circuit {
    pub(crate) state: State,
    /// Grows with each change. Results from earlier epochs are ignored.
    pub(crate) epoch: u64,
    /// Open: when a probe may start. Half-open: when probes without an answer are replaced. Closed: when the
    /// ramp-up ends; 0 without one.
    pub(crate) due: u64,
    /// When it closed.
    closed_at: u64,
    in_flight: u32,
    passed: u32,
    /// How often it has opened without a lasting recovery.
    breaks: u32,
    /// During the ramp-up: the accumulated fraction of a call, in thousandths.
    owed: u64,
}

/// The decision on a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// It goes through.
    Pass,
    /// It goes through as a probe, whose outcome determines the next state.
    Probe,
    /// It is rejected; the number is the remaining time in microseconds.
    Refuse(u64),
}

/// The part of the calls that goes through right after closing, in thousandths.
const FIRST_SHARE: u64 = 100;
const WHOLE: u64 = 1_000;

impl Timing {
    /// The open interval after this many breaks in a row.
    fn length(&self, breaks: u32) -> u64 {
        let doublings = breaks.saturating_sub(1).min(63);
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

    fn shortened(&self, length: u64, luck: u64) -> u64 {
        let most = u128::from(length) * u128::from(self.jitter) / 100;
        let less = most * u128::from(luck % 1_024) / 1_023;
        length - u64::try_from(less).unwrap_or(0)
    }
}

impl Circuit {
    /// Decides whether a call may be made.
    pub(crate) fn ask(&mut self, now: u64, timing: &Timing) -> (Admission, Option<Cause>) {
        match self.state {
            State::Closed if self.due == 0 => (Admission::Pass, None),
            State::Closed => self.ask_ramping(now, timing),
            State::Open => match self.rest(now, timing.open_most) {
                0 => {
                    self.enter(State::HalfOpen);
                    self.in_flight = 0;
                    self.passed = 0;
                    (self.probe(now, timing), Some(Cause::IntervalOver))
                }
                rest => (Admission::Refuse(rest), None),
            },
            State::HalfOpen if self.has_place(timing) => (self.probe(now, timing), None),
            State::HalfOpen => match self.rest(now, timing.lease) {
                0 => {
                    // All of them are too old, because the lease starts with the last one.
                    self.enter(State::HalfOpen);
                    self.in_flight = 0;
                    (self.probe(now, timing), Some(Cause::LeaseOver))
                }
                rest => (Admission::Refuse(rest), None),
            },
        }
    }

    /// Lets an evenly spread, growing part of the calls through.
    fn ask_ramping(&mut self, now: u64, timing: &Timing) -> (Admission, Option<Cause>) {
        let rest = self.rest(now, timing.ramp);
        if rest == 0 {
            self.due = 0;
            return (Admission::Pass, Some(Cause::RampedUp));
        }

        self.owed += WHOLE - (WHOLE - FIRST_SHARE) * rest / timing.ramp.max(1);
        if self.owed < WHOLE {
            return (Admission::Refuse(rest), None);
        }

        self.owed -= WHOLE;
        (Admission::Pass, None)
    }

    /// Whether another probe may start.
    pub(crate) const fn has_place(&self, timing: &Timing) -> bool {
        self.in_flight + self.passed < timing.probes
    }

    fn probe(&mut self, now: u64, timing: &Timing) -> Admission {
        self.in_flight += 1;
        self.due = now.saturating_add(timing.lease);
        Admission::Probe
    }

    /// Records the end of a probe of the current epoch.
    pub(crate) fn end_probe(
        &mut self,
        outcome: Outcome,
        now: u64,
        luck: u64,
        timing: &Timing,
    ) -> Option<Cause> {
        self.in_flight = self.in_flight.saturating_sub(1);

        match outcome {
            Outcome::Ignored => None,
            Outcome::Failure => {
                self.open(now, luck, timing);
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
    pub(crate) fn open(&mut self, now: u64, luck: u64, timing: &Timing) {
        let lasted = now.saturating_sub(self.closed_at);
        let is_relapse =
            self.breaks > 0 && (self.state != State::Closed || lasted < timing.length(self.breaks));
        self.breaks = if is_relapse {
            self.breaks.saturating_add(1)
        } else {
            1
        };

        self.enter(State::Open);
        self.due = now.saturating_add(timing.shortened(timing.length(self.breaks), luck));
    }

    fn close(&mut self, now: u64, ramp: u64) {
        self.enter(State::Closed);
        self.closed_at = now;
        self.due = if ramp == 0 { 0 } else { now.saturating_add(ramp) };
        // The first call goes through.
        self.owed = WHOLE - FIRST_SHARE;
    }

    /// Closes the circuit and clears its history.
    pub(crate) fn reset(&mut self, now: u64) {
        self.close(now, 0);
        self.breaks = 0;
    }

    /// Whether a new circuit would behave the same from now on, provided that no call of this epoch has
    /// failed.
    pub(crate) fn is_as_new(&self, now: u64, timing: &Timing) -> bool {
        let has_lasted = now.saturating_sub(self.closed_at) >= timing.length(self.breaks);
        self.state == State::Closed && self.due == 0 && (self.breaks == 0 || has_lasted)
    }

    /// Holds the circuit open for `rest`, as for the rest of the fleet. Returns whether it was not open.
    #[cfg(feature = "fleet")]
    pub(crate) fn hold(&mut self, now: u64, rest: u64) -> bool {
        let is_change = self.state != State::Open;
        if is_change {
            self.enter(State::Open);
        }
        self.due = now.saturating_add(rest);
        is_change
    }

    /// Makes the circuit half-open with room for one probe, whose outcome decides.
    #[cfg(feature = "fleet")]
    pub(crate) fn let_one_through(&mut self, now: u64, timing: &Timing) {
        self.enter(State::HalfOpen);
        self.in_flight = 0;
        self.passed = timing.probes.saturating_sub(1);
        self.due = now.saturating_add(timing.lease);
    }

    /// Closes the circuit, as for the rest of the fleet. Returns whether it was not closed.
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
    /// longer than `most`.
    fn rest(&mut self, now: u64, most: u64) -> u64 {
        if self.due.saturating_sub(now) > most {
            self.due = now.saturating_add(most);
        }
        self.due.saturating_sub(now)
    }
}
