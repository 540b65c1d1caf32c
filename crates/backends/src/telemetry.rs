//! Names of metrics, spans and labels, which are the same in every crate.
//!
//! The name of a metric or span is `patterns.<crate>.<what>`, for example `patterns.rate_limiter.decisions`.
//! Crates export them with their features `metrics` and `tracing`. The counters are also available as plain
//! values without either feature. `docs/observability.md` lists all of them.
#![cfg_attr(
    feature = "metrics",
    doc = r#"
# Exporters

An exporter receives these metrics only if it uses the same version of the `metrics` crate, which is 0.24. With another one, it compiles, and
counts nothing. `metrics-exporter-prometheus` 0.17 and 0.18 fit; 0.19 does not.

If a service installs its recorder by this re-export, the compiler rejects an exporter that does not match:

```
use backends::telemetry::metrics;

# fn recorder() -> metrics::NoopRecorder { metrics::NoopRecorder }
metrics::set_global_recorder(recorder()).expect("no other recorder is installed");
```
"#
)]

/// The version of the `metrics` crate that all crates count with. Feature `metrics`.
#[cfg(feature = "metrics")]
pub use metrics;

/// Label for the backend, for example `redis-cluster`.
pub const BACKEND: &str = "backend";
/// Label for the operation, for example `acquire`.
pub const OP: &str = "op";
/// Label for the outcome: a term of the pattern (`allowed`, `denied`), or an [`ErrorKind`](crate::ErrorKind)
/// in snake case.
pub const OUTCOME: &str = "outcome";
/// Label for the name of a limit, circuit, cache, stream or saga. Those without a name do not have the label.
pub const NAME: &str = "name";

/// Internal functions that the crates of this workspace share. They may change with any release.
#[cfg(feature = "metrics")]
#[doc(hidden)]
pub mod kit {
    use metrics::{Key, Label, Level, Metadata, with_recorder};

    static METADATA: Metadata<'static> = Metadata::new("patterns", Level::INFO, None);

    /// A counter whose labels are prepared, for operations that take less time than preparing them.
    #[derive(Clone, Debug)]
    pub struct Counter(Key);

    impl Counter {
        /// Labels with an empty value are left out. The counter begins with zero, because Prometheus computes
        /// an increase from two values: it would miss the first event of a counter that begins with one.
        pub fn new(metric: &'static str, labels: &[(&'static str, &str)]) -> Self {
            let counter = Self(key(metric, labels));
            counter.add(0);
            counter
        }

        /// Adds to the counter of the recorder that is installed now.
        pub fn add(&self, count: u64) {
            with_recorder(|recorder| recorder.register_counter(&self.0, &METADATA).increment(count));
        }
    }

    /// Adds to a counter; zero makes it visible. Labels with an empty value are left out.
    pub fn count(metric: &'static str, labels: &[(&'static str, &str)], count: u64) {
        Counter(key(metric, labels)).add(count);
    }

    /// Sets a gauge. Labels with an empty value are left out.
    pub fn gauge(metric: &'static str, labels: &[(&'static str, &str)], value: f64) {
        let key = key(metric, labels);
        with_recorder(|recorder| recorder.register_gauge(&key, &METADATA).set(value));
    }

    /// Gives a counter its help text. Call it where the counter is registered at zero.
    pub fn describe_counter(metric: &'static str, help: &'static str) {
        with_recorder(|recorder| recorder.describe_counter(metric.into(), None, help.into()));
    }

    /// Gives a gauge its help text.
    pub fn describe_gauge(metric: &'static str, help: &'static str) {
        with_recorder(|recorder| recorder.describe_gauge(metric.into(), None, help.into()));
    }

    fn key(metric: &'static str, labels: &[(&'static str, &str)]) -> Key {
        let labels = labels.iter().filter(|(_, value)| !value.is_empty());
        let labels: Vec<Label> = labels
            .map(|(name, value)| Label::new(*name, (*value).to_owned()))
            .collect();
        Key::from_parts(metric, labels)
    }
}
