//! The metrics that are exported.

use std::collections::BTreeMap;

use circuit_breaker::{CircuitBreaker, Outcome};
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};

use crate::{build, end};

/// The values of a metric by the values of its labels, except for the backend.
fn values(snapshotter: &Snapshotter, metric: &str) -> BTreeMap<String, DebugValue> {
    (snapshotter.snapshot().into_vec().into_iter())
        .filter(|(key, ..)| key.key().name() == metric)
        .map(|(key, _, _, value)| {
            let labels = key.key().labels().filter(|label| label.key() != "backend");
            (
                labels.map(metrics::Label::value).collect::<Vec<_>>().join(" "),
                value,
            )
        })
        .collect()
}

#[test]
fn changes_and_calls_are_counted() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();

    metrics::with_local_recorder(&recorder, || {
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
    });

    let snapshot = snapshotter.snapshot().into_vec();
    let counted = |metric: &str, label: &str| {
        let found = snapshot.iter().find(|(key, ..)| {
            let has = |value| key.key().labels().any(|label| label.value() == value);
            key.key().name() == metric && has(label) && has("bank")
        });

        match found {
            Some((.., DebugValue::Counter(count))) => *count,
            _ => 0,
        }
    };

    let changes = ["open", "half_open"].map(|state| counted("patterns.circuit_breaker.changes", state));
    assert_eq!(changes, [3, 3]);

    let calls = ["success", "failure", "ignored", "late", "rejected"]
        .map(|outcome| counted("patterns.circuit_breaker.calls", outcome));
    assert_eq!(calls, [7, 3, 2, 1, 3]);
}

#[test]
fn the_state_of_each_circuit_is_a_gauge() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();

    let gauges = |closed, open| {
        let gauges = [("closed", closed), ("half_open", 0.), ("open", open)];
        gauges
            .map(|(state, value): (_, f64)| (format!("{state} shop"), DebugValue::Gauge(value.into())))
            .into()
    };

    let circuits = || values(&snapshotter, "patterns.circuit_breaker.circuits");
    metrics::with_local_recorder(&recorder, || {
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
    });
}

#[test]
fn a_new_circuit_has_described_counters_at_zero() {
    let recorder = DebuggingRecorder::new();
    let snapshotter = recorder.snapshotter();
    let _circuit = metrics::with_local_recorder(&recorder, || build(CircuitBreaker::builder().name("new")));

    let snapshot = snapshotter.snapshot().into_vec();
    assert!(
        snapshot.iter().all(|(_, _, help, _)| help.is_some()),
        "{snapshot:?}"
    );

    let changes = values(&snapshotter, "patterns.circuit_breaker.changes");
    assert_eq!(changes.get("change open new"), Some(&DebugValue::Counter(0)));
}
