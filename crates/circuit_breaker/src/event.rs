//! What can be observed of a circuit: its mode, its changes, and its counters.

use std::{collections::VecDeque, fmt};

use clock::Time;

use crate::{State, rule::window::Counts};

/// The manually set mode of a circuit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Mode {
    /// The circuit opens and closes by itself.
    #[default]
    Automatic,
    /// No call goes through until the mode is changed.
    ForcedOpen,
    /// Every call goes through, and none is counted.
    Disabled,
    /// Every call goes through and is counted. [`Stats::would_have_opened`] counts how often the circuit
    /// would have opened. Use it to test settings on real traffic.
    MetricsOnly,
}

impl fmt::Display for Mode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Automatic => "automatic",
            Self::ForcedOpen => "forced open",
            Self::Disabled => "disabled",
            Self::MetricsOnly => "metrics only",
        })
    }
}

/// Why a circuit changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// This many calls failed in a row.
    ConsecutiveFailures(u32),
    /// Too many of the calls in the window failed.
    FailureRate(Counts),
    /// Too many of the calls in the window were slow.
    SlowCalls(Counts),
    /// The open interval is over, and a call goes through as a probe.
    IntervalOver,
    /// The probes did not finish within their lease, and are replaced.
    LeaseOver,
    /// A probe failed.
    ProbeFailed,
    /// The required number of probes succeeded.
    ProbesPassed,
    /// The ramp-up is over, and all calls go through again.
    RampedUp,
    /// A call of [`reset`](crate::CircuitBreaker::reset) or [`set_mode`](crate::CircuitBreaker::set_mode).
    ByHand,
    /// A decision of the fleet; see `FleetMember`.
    Fleet,
}

impl fmt::Display for Cause {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ConsecutiveFailures(count) => write!(f, "{count} failures in a row"),
            Self::FailureRate(Counts { calls, failures, .. }) => {
                write!(f, "{failures} of {calls} calls failed")
            }
            Self::SlowCalls(Counts { calls, slow, .. }) => write!(f, "{slow} of {calls} calls were slow"),
            Self::IntervalOver => f.write_str("it was open long enough"),
            Self::LeaseOver => f.write_str("probes did not answer in time"),
            Self::ProbeFailed => f.write_str("a probe failed"),
            Self::ProbesPassed => f.write_str("the probes succeeded"),
            Self::RampedUp => f.write_str("all calls go through again"),
            Self::ByHand => f.write_str("by hand"),
            Self::Fleet => f.write_str("the fleet decided it"),
        }
    }
}

/// A change of a circuit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The number of the event, counted from 1 without gaps, so that a reader can detect missed events.
    pub number: u64,
    /// The time of the change, by the clock of the circuit.
    pub at: Time,
    /// The new [`epoch`](crate::CircuitBreaker::epoch).
    pub epoch: u64,
    /// The previous state.
    pub from: State,
    /// The new state. It is the same as `from` if a lease or the ramp-up is over.
    pub to: State,
    /// The current mode.
    pub mode: Mode,
    /// The cause of the change.
    pub cause: Cause,
}

/// The latest changes of a circuit.
#[derive(Debug, Default)]
pub(crate) struct EventLog {
    events: VecDeque<Event>,
    count: u64,
}

impl EventLog {
    const CAPACITY: usize = 64;

    /// Gives `event` the next number, stores it, and returns it. The oldest event is dropped if the log is
    /// full.
    pub(crate) fn push(&mut self, event: Event) -> Event {
        self.count += 1;
        let event = Event {
            number: self.count,
            ..event
        };

        if self.events.len() == Self::CAPACITY {
            self.events.pop_front();
        }

        self.events.push_back(event);
        event
    }

    pub(crate) fn after(&self, number: u64) -> Vec<Event> {
        self.events
            .iter()
            .filter(|event| event.number > number)
            .copied()
            .collect()
    }
}

/// Counters of a circuit since it was built. Each call is counted in one of the first five.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Calls that succeeded, whether they were slow or not.
    pub successes: u64,
    /// Calls that failed.
    pub failures: u64,
    /// Calls whose outcome does not count; see [`Outcome::Ignored`](crate::Outcome::Ignored).
    pub ignored: u64,
    /// Calls that ended after the circuit had changed, so their outcome had no effect.
    pub late: u64,
    /// Calls that were rejected.
    pub rejected: u64,
    /// Slow calls among the successes and failures.
    pub slow: u64,
    /// How often the circuit opened.
    pub opened: u64,
    /// How often it would have opened while its mode was [`Mode::MetricsOnly`].
    pub would_have_opened: u64,
}
