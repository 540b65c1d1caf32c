//! What can be observed of a circuit: its mode, its changes, and its counters.

use std::{collections::VecDeque, fmt};

use clock::Time;

use crate::{State, rule::window::Counts};

/// Whether a circuit operates automatically or is manually overridden.
///
/// ```
/// use circuit_breaker::{CircuitBreaker, Mode};
///
/// let breaker = CircuitBreaker::new(5, std::time::Duration::from_secs(30));
/// breaker.set_mode(Mode::ForcedOpen); // for example, during maintenance
/// assert!(breaker.try_acquire().is_err());
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Mode {
    /// The circuit opens and closes based on the outcomes of calls.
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

/// The reason for a state change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Cause {
    /// This many calls failed in a row.
    ConsecutiveFailures(u32),
    /// Too many of the calls in the window failed.
    FailureRate(Counts),
    /// Too many of the calls in the window were slow.
    SlowCalls(Counts),
    /// The [open interval](crate::Builder::open_for) has elapsed, so the circuit let a trial call (probe)
    /// through.
    IntervalOver,
    /// The trial calls (probes) did not finish within [`probe_lease`](crate::Builder::probe_lease), so the
    /// circuit lets new calls through in their place.
    LeaseOver,
    /// A trial call (probe) failed, so the circuit opened again.
    ProbeFailed,
    /// The required number of trial calls (probes) succeeded, so the circuit closed.
    ProbesPassed,
    /// The [gradual ramp-up](crate::Builder::ramp_up) of traffic is over, and all calls go through again.
    RampedUp,
    /// You called [`reset`](crate::CircuitBreaker::reset) or [`set_mode`](crate::CircuitBreaker::set_mode).
    ByHand,
    /// The state that this circuit shares with other processes changed, and the circuit followed it. See
    /// `FleetMember`.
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
            Self::IntervalOver => f.write_str("the open interval elapsed"),
            Self::LeaseOver => f.write_str("the probes timed out"),
            Self::ProbeFailed => f.write_str("a probe failed"),
            Self::ProbesPassed => f.write_str("the probes succeeded"),
            Self::RampedUp => f.write_str("the ramp-up finished"),
            Self::ByHand => f.write_str("changed manually"),
            Self::Fleet => f.write_str("following the shared circuit"),
        }
    }
}

/// A state change of a circuit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Event {
    /// The sequence number of the event. Numbers start at 1 and are consecutive, so you can detect missed events.
    pub number: u64,
    /// The time of the change, according to the circuit's clock.
    pub at: Time,
    /// The circuit's new [`epoch`](crate::CircuitBreaker::epoch), a number that increases with each state
    /// change.
    pub epoch: u64,
    /// The previous state.
    pub from: State,
    /// The new state. This can equal `from`, for example when a trial call (probe) times out and is replaced,
    /// or when the [ramp-up](crate::Builder::ramp_up) finishes.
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

/// Totals since the circuit was built. Each call is counted in exactly one of `successes`, `failures`, `ignored`,
/// `late` and `rejected`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// Calls that succeeded, whether they were slow or not.
    pub successes: u64,
    /// Calls that failed.
    pub failures: u64,
    /// Calls whose outcome does not count; see [`Outcome::Ignored`](crate::Outcome::Ignored).
    pub ignored: u64,
    /// Calls whose outcome was ignored because the circuit changed state while they were running.
    pub late: u64,
    /// Calls that were rejected.
    pub rejected: u64,
    /// Calls that were slow. Each of them is also counted in `successes` or `failures`.
    pub slow: u64,
    /// The number of times that the circuit opened.
    pub opened: u64,
    /// The number of times that the circuit would have opened while its mode was [`Mode::MetricsOnly`].
    pub would_have_opened: u64,
}
