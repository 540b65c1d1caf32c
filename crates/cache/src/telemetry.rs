//! The metric `patterns.cache.events`, which needs the feature `metrics-0_25`. It has the labels of
//! [`backends::telemetry`], and a counter of [`Stats`](crate::Stats) as its outcome.

use backends::telemetry::{BACKEND, NAME, OUTCOME};

cfg_select! {
    feature = "metrics-0_25" => { use backends::__private::metrics::enabled as metrics; }
    _ => { use backends::__private::metrics::disabled as metrics; }
}

pub(crate) use metrics::Counter;

const EVENTS: &str = "patterns.cache.events";

/// Gives the metric its help text.
pub(crate) fn describe_events() {
    metrics::describe_counter(EVENTS, "Reads, loads and invalidations of a cache, by outcome.");
}

/// Returns the series of one `event` of the cache called `cache`.
pub(crate) fn event_counter(backend: &str, cache: &str, event: &str) -> Counter {
    Counter::new(EVENTS, &[(BACKEND, backend), (OUTCOME, event), (NAME, cache)])
}
