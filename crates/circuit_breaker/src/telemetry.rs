//! The metrics and events of circuits, behind the features `metrics` and `tracing`.
//!
//! The counter `patterns.circuit_breaker.calls` counts calls by outcome, as [`Stats`](crate::Stats) does, and
//! `patterns.circuit_breaker.changes` has the new state as its outcome. The gauge
//! `patterns.circuit_breaker.circuits` is the number of circuits in each state. Without the features, this
//! module compiles to nothing; `let _ = ..` then keeps the arguments from being reported as unused.

use crate::{Event, Outcome};

/// The metrics of a circuit.
#[derive(Debug)]
pub(crate) struct Telemetry {
    #[cfg(any(feature = "metrics", feature = "tracing"))]
    name: std::sync::Arc<str>,
    /// A counter for each variant of `CallEnd`, in the same order.
    #[cfg(feature = "metrics")]
    calls: [backends::__private::telemetry::Counter; 5],
}

/// How a call ended.
#[derive(Clone, Copy, Debug)]
#[cfg_attr(not(feature = "metrics"), allow(dead_code, reason = "labels of a metric"))]
pub(crate) enum CallEnd {
    Success,
    Failure,
    /// The outcome counts neither as a success nor as a failure.
    Ignored,
    /// The call ended after the circuit had changed, so its outcome had no effect.
    Late,
    /// The circuit did not let the call through.
    Rejected,
}

impl CallEnd {
    pub(crate) const fn of(outcome: Outcome) -> Self {
        match outcome {
            Outcome::Success => Self::Success,
            Outcome::Failure => Self::Failure,
            Outcome::Ignored => Self::Ignored,
        }
    }
}

impl Telemetry {
    /// For a new circuit, which is closed. `name` is empty if it has none.
    pub(crate) fn new(name: &std::sync::Arc<str>) -> Self {
        #[cfg(feature = "metrics")]
        register(name);
        #[cfg(feature = "metrics")]
        states::move_circuit(name, None, Some(crate::State::Closed));
        let _ = name;

        Self {
            #[cfg(any(feature = "metrics", feature = "tracing"))]
            name: std::sync::Arc::clone(name),
            #[cfg(feature = "metrics")]
            calls: ["success", "failure", "ignored", "late", "rejected"]
                .map(|outcome| call_counter(name, outcome)),
        }
    }

    /// Counts a call.
    #[inline]
    pub(crate) fn count(&self, end: CallEnd) {
        #[cfg(feature = "metrics")]
        self.calls[end as usize].add(1);
        let _ = end;
    }

    /// Reports a change of the circuit. Its `key` in a registry goes only to the log, because a label with
    /// unbounded values would create too many time series.
    pub(crate) fn changed(&self, event: &Event, key: Option<&str>) {
        #[cfg(feature = "metrics")]
        self.count_change(event);
        #[cfg(feature = "tracing")]
        self.log_change(event, key);
        let _ = (event, key);
    }

    #[cfg(feature = "metrics")]
    fn count_change(&self, event: &Event) {
        count_changes(&self.name, event.to, 1);
        states::move_circuit(&self.name, Some(event.from), Some(event.to));
    }

    #[cfg(feature = "tracing")]
    fn log_change(&self, event: &Event, key: Option<&str>) {
        use tracing::Level;

        // A macro, because `tracing` needs the level as a constant.
        macro_rules! log {
            ($level:expr, $message:literal) => {
                tracing::event!(
                    name: "patterns.circuit_breaker.change",
                    $level,
                    circuit = &*self.name,
                    key = key.map(tracing::field::display),
                    from = %event.from,
                    to = %event.to,
                    cause = %event.cause,
                    $message
                )
            };
        }

        if event.to == crate::State::Open {
            log!(Level::WARN, "a circuit is open: calls are rejected");
        } else {
            log!(Level::INFO, "a circuit changed state");
        }
    }

    /// Removes a circuit that is dropped in `state` from the number of circuits.
    #[cfg(feature = "metrics")]
    pub(crate) fn dropped(&self, state: crate::State) {
        states::move_circuit(&self.name, Some(state), None);
    }
}

/// Describes the metrics, and starts the changes at zero so that an alert sees the first time a circuit opens.
#[cfg(feature = "metrics")]
fn register(name: &str) {
    use backends::__private::telemetry::{describe_counter, describe_gauge};

    use crate::State;

    describe_counter(
        "patterns.circuit_breaker.calls",
        "Calls through a circuit, by their outcome",
    );
    describe_counter(
        "patterns.circuit_breaker.changes",
        "Changes of a circuit, by its new state",
    );
    describe_gauge("patterns.circuit_breaker.circuits", "Circuits in each state");

    for state in [State::Closed, State::Open, State::HalfOpen] {
        count_changes(name, state, 0);
    }
}

#[cfg(feature = "metrics")]
fn count_changes(name: &str, to: crate::State, changes: u64) {
    use backends::{
        __private::telemetry::count,
        telemetry::{BACKEND, NAME, OP, OUTCOME},
    };

    let labels = [
        (BACKEND, "memory"),
        (OP, "change"),
        (OUTCOME, states::label(to)),
        (NAME, name),
    ];
    count("patterns.circuit_breaker.changes", &labels, changes);
}

/// The counter of the calls with this outcome through the circuits called `name`.
#[cfg(feature = "metrics")]
fn call_counter(name: &str, outcome: &'static str) -> backends::__private::telemetry::Counter {
    use backends::{
        __private::telemetry::Counter,
        telemetry::{BACKEND, NAME, OP, OUTCOME},
    };

    let labels = [
        (BACKEND, "memory"),
        (OP, "call"),
        (OUTCOME, outcome),
        (NAME, name),
    ];
    Counter::new("patterns.circuit_breaker.calls", &labels)
}

/// Reports that a circuit cannot reach its fleet: the store through which processes share its state.
#[cfg(feature = "fleet")]
pub(crate) fn fleet_unreachable(circuit: &str, error: &backends::Error) {
    #[cfg(feature = "tracing")]
    tracing::warn!(
        name: "patterns.circuit_breaker.alone",
        circuit,
        %error,
        "cannot reach the store of a shared circuit: this process uses only its local circuit"
    );
    let _ = (circuit, error);
}

/// The number of circuits in each state, by name. Circuits may share a name, or have none.
#[cfg(feature = "metrics")]
mod states {
    use std::{collections::HashMap, sync::Arc};

    use backends::{__private::telemetry::gauge, telemetry::NAME};
    use parking_lot::Mutex;

    use crate::State;

    /// For each name, the counts of its circuits, indexed by `State`.
    static CIRCUITS: Mutex<Option<HashMap<Arc<str>, [i64; 3]>>> = Mutex::new(None);

    pub(super) const fn label(state: State) -> &'static str {
        match state {
            State::Closed => "closed",
            State::Open => "open",
            State::HalfOpen => "half_open",
        }
    }

    /// Moves a circuit from one state to another. `from` is `None` for a new circuit, and `to` for a dropped
    /// one. Changes may be reported in any order, so a count can be negative for a moment. The gauges are set
    /// under the lock, so that the last value is the current one.
    pub(super) fn move_circuit(name: &Arc<str>, from: Option<State>, to: Option<State>) {
        let mut circuits = CIRCUITS.lock();
        let circuits = circuits.get_or_insert_default();
        let counts = circuits.entry(Arc::clone(name)).or_default();

        if let Some(from) = from {
            counts[from as usize] -= 1;
        }
        if let Some(to) = to {
            counts[to as usize] += 1;
        }

        for state in [State::Closed, State::Open, State::HalfOpen] {
            let labels = [("state", label(state)), (NAME, &**name)];
            gauge(
                "patterns.circuit_breaker.circuits",
                &labels,
                counts[state as usize] as f64,
            );
        }

        if *counts == [0; 3] {
            circuits.remove(name);
        }
    }
}
