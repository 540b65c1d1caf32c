//! The log events of circuits, and their metrics, which need the feature `metrics-0_25`.
//!
//! The counter `patterns.circuit_breaker.calls` counts calls by outcome, as [`Stats`](crate::Stats) does, and
//! `patterns.circuit_breaker.changes` has the new state as its outcome. The gauge
//! `patterns.circuit_breaker.circuits` is the number of circuits in each state.

use std::sync::Arc;

use backends::telemetry::{BACKEND, NAME, OP, OUTCOME};
use tracing::Level;

use crate::{Event, Outcome, State};

cfg_select! {
    feature = "metrics-0_25" => { use backends::__private::metrics::enabled as metrics; }
    _ => { use backends::__private::metrics::disabled as metrics; }
}

/// The metrics of a circuit.
#[derive(Debug)]
pub(crate) struct Telemetry {
    name: Arc<str>,
    /// A counter for each variant of `CallEnd`, in the same order.
    calls: [metrics::Counter; 5],
}

/// How a call ended.
#[derive(Clone, Copy, Debug)]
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
    pub(crate) fn new(name: &Arc<str>) -> Self {
        register(name);
        states::move_circuit(name, None, Some(State::Closed));

        Self {
            name: Arc::clone(name),
            calls: ["success", "failure", "ignored", "late", "rejected"]
                .map(|outcome| call_counter(name, outcome)),
        }
    }

    /// Counts a call.
    #[inline]
    pub(crate) fn count(&self, end: CallEnd) {
        self.calls[end as usize].add(1);
    }

    /// Reports a change of the circuit. Its `key` in a registry goes only to the log, because a label with
    /// unbounded values would create too many time series.
    pub(crate) fn changed(&self, event: &Event, key: Option<&str>) {
        self.count_change(event);
        self.log_change(event, key);
    }

    fn count_change(&self, event: &Event) {
        count_changes(&self.name, event.to, 1);
        states::move_circuit(&self.name, Some(event.from), Some(event.to));
    }

    fn log_change(&self, event: &Event, key: Option<&str>) {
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

        if event.to == State::Open {
            log!(Level::WARN, "a circuit is open: calls are rejected");
        } else {
            log!(Level::INFO, "a circuit changed state");
        }
    }

    /// Removes a circuit that is dropped in `state` from the number of circuits.
    pub(crate) fn dropped(&self, state: State) {
        states::move_circuit(&self.name, Some(state), None);
    }
}

/// Describes the metrics, and starts the changes at zero so that an alert sees the first time a circuit opens.
fn register(name: &str) {
    metrics::describe_counter(
        "patterns.circuit_breaker.calls",
        "Calls through a circuit, by their outcome",
    );
    metrics::describe_counter(
        "patterns.circuit_breaker.changes",
        "Changes of a circuit, by its new state",
    );
    metrics::describe_gauge("patterns.circuit_breaker.circuits", "Circuits in each state");

    for state in [State::Closed, State::Open, State::HalfOpen] {
        count_changes(name, state, 0);
    }
}

fn count_changes(name: &str, to: State, changes: u64) {
    let labels = [
        (BACKEND, "memory"),
        (OP, "change"),
        (OUTCOME, states::label(to)),
        (NAME, name),
    ];
    metrics::count("patterns.circuit_breaker.changes", &labels, changes);
}

/// The counter of the calls with this outcome through the circuits called `name`.
fn call_counter(name: &str, outcome: &'static str) -> metrics::Counter {
    let labels = [
        (BACKEND, "memory"),
        (OP, "call"),
        (OUTCOME, outcome),
        (NAME, name),
    ];
    metrics::Counter::new("patterns.circuit_breaker.calls", &labels)
}

/// Reports that a circuit cannot reach its fleet: the store through which processes share its state.
#[cfg(feature = "fleet")]
pub(crate) fn fleet_unreachable(circuit: &str, error: &backends::Error) {
    tracing::warn!(
        name: "patterns.circuit_breaker.alone",
        circuit,
        %error,
        "cannot reach the store of a shared circuit: this process uses only its local circuit"
    );
}

/// The number of circuits in each state, by name. Circuits may share a name, or have none.
mod states {
    use std::{collections::HashMap, sync::Arc};

    use backends::telemetry::NAME;
    use parking_lot::Mutex;

    use super::metrics;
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
        if !metrics::IS_ENABLED {
            return;
        }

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
            metrics::gauge(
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
