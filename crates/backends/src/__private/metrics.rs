//! Records metrics, or does nothing.
//!
//! The modules `enabled` and [`disabled`] have the same items. Each crate imports one of them as `metrics` in its
//! `telemetry.rs`, depending on its own feature `metrics-0_25`. So a program can count in one pattern without
//! slowing down the others.

/// Records to the installed recorder of the `metrics` crate. Labels with an empty value are left out.
#[cfg(feature = "metrics-0_25")]
pub mod enabled {
    use metrics::{Key, Label, Level, Metadata, SharedString, with_recorder};

    /// For skipping work whose only result is a metric.
    pub const IS_ENABLED: bool = true;

    static METADATA: Metadata<'static> = Metadata::new("patterns", Level::INFO, None);

    /// A counter with prebuilt labels, for operations that are faster than building the labels each time.
    #[derive(Clone, Debug)]
    pub struct Counter(Key);

    impl Counter {
        /// Creates a counter. It is registered at zero, because Prometheus needs two samples to compute an
        /// increase, and would miss the first event of a counter that starts at one.
        pub fn new(metric: &'static str, labels: &[(&'static str, &str)]) -> Self {
            let counter = Self(key(metric, labels, str::to_owned));
            counter.add(0);
            counter
        }

        /// Adds `count` to the counter.
        pub fn add(&self, count: u64) {
            with_recorder(|recorder| recorder.register_counter(&self.0, &METADATA).increment(count));
        }
    }

    /// A histogram with prebuilt labels.
    #[derive(Clone, Debug)]
    pub struct Histogram(Key);

    impl Histogram {
        /// Creates a histogram, which is exported from its first value on.
        pub fn new(metric: &'static str, labels: &[(&'static str, &str)]) -> Self {
            Self(key(metric, labels, str::to_owned))
        }

        /// Adds a value to the histogram.
        pub fn record(&self, value: f64) {
            with_recorder(|recorder| recorder.register_histogram(&self.0, &METADATA).record(value));
        }
    }

    /// Adds `count` to a counter. Adding zero registers the counter, so that it is exported.
    pub fn count(metric: &'static str, labels: &[(&'static str, &str)], count: u64) {
        Counter(key(metric, labels, str::to_owned)).add(count);
    }

    /// Like [`count`], but does not copy the values of the labels.
    pub fn count_static(metric: &'static str, labels: &[(&'static str, &'static str)], count: u64) {
        Counter(key(metric, labels, SharedString::const_str)).add(count);
    }

    /// Sets a gauge.
    pub fn gauge(metric: &'static str, labels: &[(&'static str, &str)], value: f64) {
        let key = key(metric, labels, str::to_owned);
        with_recorder(|recorder| recorder.register_gauge(&key, &METADATA).set(value));
    }

    /// Sets a counter's help text. Call this where you register the counter at zero.
    pub fn describe_counter(metric: &'static str, help: &'static str) {
        metrics::describe_counter!(metric, help);
    }

    /// Sets a gauge's help text.
    pub fn describe_gauge(metric: &'static str, help: &'static str) {
        metrics::describe_gauge!(metric, help);
    }

    /// Sets a histogram's help text.
    pub fn describe_histogram(metric: &'static str, help: &'static str) {
        metrics::describe_histogram!(metric, help);
    }

    fn key<'a, V: Into<SharedString>>(
        metric: &'static str,
        labels: &[(&'static str, &'a str)],
        to_value: impl Fn(&'a str) -> V,
    ) -> Key {
        let labels: Vec<_> = labels
            .iter()
            .filter(|(_, value)| !value.is_empty())
            .map(|&(name, value)| Label::new(name, to_value(value)))
            .collect();
        Key::from_parts(metric, labels)
    }
}

/// The same items, which compile to nothing.
pub mod disabled {
    pub const IS_ENABLED: bool = false;

    #[derive(Clone, Debug)]
    pub struct Counter;

    impl Counter {
        #[inline]
        pub fn new(_: &'static str, _: &[(&'static str, &str)]) -> Self {
            Self
        }

        #[inline]
        pub fn add(&self, _: u64) {}
    }

    #[derive(Clone, Debug)]
    pub struct Histogram;

    impl Histogram {
        #[inline]
        pub fn new(_: &'static str, _: &[(&'static str, &str)]) -> Self {
            Self
        }

        #[inline]
        pub fn record(&self, _: f64) {}
    }

    #[inline]
    pub fn count(_: &'static str, _: &[(&'static str, &str)], _: u64) {}

    #[inline]
    pub fn count_static(_: &'static str, _: &[(&'static str, &'static str)], _: u64) {}

    #[inline]
    pub fn gauge(_: &'static str, _: &[(&'static str, &str)], _: f64) {}

    #[inline]
    pub fn describe_counter(_: &'static str, _: &'static str) {}

    #[inline]
    pub fn describe_gauge(_: &'static str, _: &'static str) {}

    #[inline]
    pub fn describe_histogram(_: &'static str, _: &'static str) {}
}
