//! The metrics that are exported.

use std::collections::BTreeMap;

use circuit_breaker::{CircuitBreaker, Outcome};
use testkit::{DebugValue, Recorder};

use crate::{build, end};

/// The values of a metric by the values of its labels, except for the backend.
fn values(recorder: &Recorder, metric: &str) -> BTreeMap<String, DebugValue> {
    (recorder.take().0.into_iter())
        .filter(|series| series.name() == metric)
        .map(|series| {
            let labels = series.labels().filter(|(name, _)| *name != "backend");
            (
                labels.map(|(_, value)| value).collect::<Vec<_>>().join(" "),
                series.value,
            )
        })
        .collect()
}

#[test]
fn changes_and_calls_are_counted() {
    let recorder = Recorder::start();

    let (breaker, clock) = build(CircuitBreaker::builder().consecutive_failures(1).name("bank"));
    for _ in 0..3 {
        end(&breaker, 1, Outcome::Failure);
        clock.advance(breaker.try_acquire().unwrap_err().retry_after);
        end(&breaker, 1, Outcome::Success);
    }

    end(&breaker, 4, Outcome::Success);
    end(&breaker, 2, Outcome::Ignored);
    let late = breaker.try_acquire().unwrap();
    breaker.reset();
    late.success();
    drop(breaker);

    let snapshot = recorder.take();
    let counted = |metric, label| snapshot.count(metric, &[label, "bank"]);

    let changes = ["open", "half_open"].map(|state| counted("patterns.circuit_breaker.changes", state));
    assert_eq!(changes, [3, 3]);

    let calls = ["success", "failure", "ignored", "late", "rejected"]
        .map(|outcome| counted("patterns.circuit_breaker.calls", outcome));
    assert_eq!(calls, [7, 3, 2, 1, 3]);
}

#[test]
fn the_state_of_each_circuit_is_a_gauge() {
    let recorder = Recorder::start();

    let gauges = |closed, open| {
        let gauges = [("closed", closed), ("half_open", 0.), ("open", open)];
        gauges
            .map(|(state, value): (_, f64)| (format!("{state} shop"), DebugValue::Gauge(value.into())))
            .into()
    };

    let circuits = || values(&recorder, "patterns.circuit_breaker.circuits");
    let named = || build(CircuitBreaker::builder().consecutive_failures(1).name("shop")).0;
    let one = named();
    let other = named();
    assert_eq!(circuits(), gauges(2., 0.));
    end(&one, 1, Outcome::Failure);
    assert_eq!(circuits(), gauges(1., 1.));
    drop(one);
    assert_eq!(circuits(), gauges(1., 0.));
    drop(other);
    assert_eq!(circuits(), gauges(0., 0.));
}

#[test]
fn a_new_circuit_has_described_counters_at_zero() {
    let recorder = Recorder::start();
    let _circuit = build(CircuitBreaker::builder().name("new"));

    let snapshot = recorder.take();
    assert!(snapshot.is_described(), "{snapshot:?}");

    let changes = values(&recorder, "patterns.circuit_breaker.changes");
    assert_eq!(changes.get("change open new"), Some(&DebugValue::Counter(0)));
}
