//! Records a metric to each enabled version of the `metrics` crate.
//!
//! Each version has its own global recorder, so the macros of one version would miss the exporters of the
//! other.

use std::borrow::Cow;

/// A counter with prebuilt labels, for operations that are faster than building the labels each time.
#[derive(Clone, Debug)]
pub struct Counter {
    key_0_24: metrics::Key,
    #[cfg(feature = "metrics-0_25")]
    key_0_25: metrics_0_25::Key,
}

impl Counter {
    /// Creates a counter, omitting labels with an empty value. It is registered at zero, because Prometheus
    /// needs two samples to compute an increase, and would miss the first event of a counter that starts at
    /// one.
    pub fn new(metric: &'static str, labels: &[(&'static str, &str)]) -> Self {
        let counter = Self::unregistered(metric, copied(labels));
        counter.add(0);
        counter
    }

    /// Adds `count` to the counter in the currently installed recorder.
    pub fn add(&self, count: u64) {
        v0_24::add(&self.key_0_24, count);
        #[cfg(feature = "metrics-0_25")]
        v0_25::add(&self.key_0_25, count);
    }

    fn unregistered(metric: &'static str, labels: impl Iterator<Item = Label> + Clone) -> Self {
        Self {
            #[cfg(feature = "metrics-0_25")]
            key_0_25: v0_25::key(metric, labels.clone()),
            key_0_24: v0_24::key(metric, labels),
        }
    }
}

/// Adds `count` to a counter. Adding zero registers the counter, so that it is exported. Labels with an empty
/// value are omitted.
pub fn count(metric: &'static str, labels: &[(&'static str, &str)], count: u64) {
    Counter::unregistered(metric, copied(labels)).add(count);
}

/// Like [`count`], but does not copy the values of the labels.
pub fn count_static(metric: &'static str, labels: &[(&'static str, &'static str)], count: u64) {
    let labels = labels.iter().map(|&(name, value)| (name, Cow::Borrowed(value)));
    Counter::unregistered(metric, labels).add(count);
}

/// Sets a gauge. Labels with an empty value are left out.
pub fn gauge(metric: &'static str, labels: &[(&'static str, &str)], value: f64) {
    v0_24::set(&v0_24::key(metric, copied(labels)), value);
    #[cfg(feature = "metrics-0_25")]
    v0_25::set(&v0_25::key(metric, copied(labels)), value);
}

/// Sets a counter's help text. Call this where you register the counter at zero.
pub fn describe_counter(metric: &'static str, help: &'static str) {
    metrics::describe_counter!(metric, help);
    #[cfg(feature = "metrics-0_25")]
    metrics_0_25::describe_counter!(metric, help);
}

/// Sets a gauge's help text.
pub fn describe_gauge(metric: &'static str, help: &'static str) {
    metrics::describe_gauge!(metric, help);
    #[cfg(feature = "metrics-0_25")]
    metrics_0_25::describe_gauge!(metric, help);
}

type Label = (&'static str, Cow<'static, str>);

fn copied(labels: &[(&'static str, &str)]) -> impl Iterator<Item = Label> + Clone {
    labels
        .iter()
        .map(|&(name, value)| (name, Cow::Owned(value.to_owned())))
}

/// Defines a module for one version of the `metrics` crate. The versions have the same API, but no common types.
macro_rules! facade {
    ($module:ident, $metrics:ident) => {
        mod $module {
            use $metrics::{Key, Label, Level, Metadata, with_recorder};

            static METADATA: Metadata<'static> = Metadata::new("patterns", Level::INFO, None);

            pub(super) fn key(metric: &'static str, labels: impl Iterator<Item = super::Label>) -> Key {
                let labels = labels.filter(|(_, value)| !value.is_empty());
                let labels: Vec<_> = labels
                    .map(|(name, value)| Label::new(name, value))
                    .collect();
                Key::from_parts(metric, labels)
            }

            pub(super) fn add(key: &Key, count: u64) {
                with_recorder(|recorder| recorder.register_counter(key, &METADATA).increment(count));
            }

            pub(super) fn set(key: &Key, value: f64) {
                with_recorder(|recorder| recorder.register_gauge(key, &METADATA).set(value));
            }
        }
    };
}

facade!(v0_24, metrics);
#[cfg(feature = "metrics-0_25")]
facade!(v0_25, metrics_0_25);
