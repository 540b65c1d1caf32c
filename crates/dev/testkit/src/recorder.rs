//! Records the metrics of one test.

use metrics::{Key, Label, LocalRecorderGuard, set_default_local_recorder};
use metrics_util::debugging::{DebugValue, DebuggingRecorder, Snapshotter};

/// Records the metrics of the current thread, until it is dropped.
#[expect(missing_debug_implementations, reason = "the guard has none")]
pub struct Recorder {
    snapshotter: Snapshotter,
    _guard: LocalRecorderGuard<'static>,
}

impl Recorder {
    /// Starts to record.
    #[must_use]
    pub fn start() -> Self {
        // The guard borrows the recorder, so one struct cannot own both.
        let recorder: &DebuggingRecorder = Box::leak(Box::default());
        Self {
            snapshotter: recorder.snapshotter(),
            _guard: set_default_local_recorder(recorder),
        }
    }

    /// Returns all series in the order of their registration, and resets their values to zero.
    #[must_use]
    pub fn take(&self) -> Snapshot {
        let all = self.snapshotter.snapshot().into_vec().into_iter();
        let series = all.map(|(key, _, help, value)| Series {
            key: key.into_parts().1,
            has_help: help.is_some(),
            value,
        });
        Snapshot(series.collect())
    }
}

/// The series that [`Recorder::take`] has returned.
#[derive(Debug)]
pub struct Snapshot(pub Vec<Series>);

impl Snapshot {
    /// Returns the first series of the metric `name` that [has](Series::has) all of `labels`.
    #[must_use]
    pub fn find(&self, name: &str, labels: &[&str]) -> Option<&Series> {
        self.0
            .iter()
            .find(|series| series.name() == name && labels.iter().all(|label| series.has(label)))
    }

    /// Returns the value of the counter that [`find`](Self::find) selects, or zero if there is none.
    #[must_use]
    pub fn count(&self, name: &str, labels: &[&str]) -> u64 {
        match self.find(name, labels).map(|series| &series.value) {
            Some(DebugValue::Counter(count)) => *count,
            _ => 0,
        }
    }

    /// Whether every series has a help text.
    #[must_use]
    pub fn is_described(&self) -> bool {
        self.0.iter().all(|series| series.has_help)
    }
}

/// A metric with one set of labels.
#[derive(Debug)]
pub struct Series {
    key: Key,
    /// Whether the metric has a help text.
    pub has_help: bool,
    /// The type of the metric, with its value.
    pub value: DebugValue,
}

impl Series {
    /// Returns the name of the metric.
    #[must_use]
    pub fn name(&self) -> &str {
        self.key.name()
    }

    /// Returns the name and the value of each label.
    pub fn labels(&self) -> impl Iterator<Item = (&str, &str)> {
        self.key.labels().map(|label| (label.key(), label.value()))
    }

    /// Returns the values of the labels.
    #[must_use]
    pub fn label_values(&self) -> Vec<&str> {
        self.key.labels().map(Label::value).collect()
    }

    /// Returns the value of the label `name`.
    #[must_use]
    pub fn label(&self, name: &str) -> Option<&str> {
        self.labels().find(|label| label.0 == name).map(|label| label.1)
    }

    /// Whether the series has a label, which is given as `name=value` or as its value alone.
    #[must_use]
    pub fn has(&self, label: &str) -> bool {
        self.labels()
            .any(|own| own.1 == label || Some(own) == label.split_once('='))
    }

    /// Returns the value of a counter or a gauge.
    ///
    /// # Panics
    ///
    /// Panics if the metric is a histogram.
    #[must_use]
    pub fn number(&self) -> f64 {
        match self.value {
            DebugValue::Counter(count) => count as f64,
            DebugValue::Gauge(value) => value.0,
            DebugValue::Histogram(_) => panic!("{} is a histogram", self.key),
        }
    }
}
