//! The metrics and events of workers and their timers. Feature `jobs`.

use std::time::Duration;

use backends::{
    __private::outage::Report,
    Error,
    telemetry::{BACKEND, NAME},
};

use super::{OVERDUE, metrics};

/// Sets the gauge of how long the first timer of a stream has been due.
pub(crate) fn overdue(backend: &'static str, stream: &str, overdue: Duration) {
    metrics::gauge(
        OVERDUE,
        &[(BACKEND, backend), (NAME, stream)],
        overdue.as_secs_f64(),
    );
}

/// Reports that a mover's outage has started, or continues.
pub(crate) fn moves_failing(stream: &str, error: &Error, Report { seconds, failures }: Report) {
    tracing::warn!(
        target: "patterns.streams", stream, %error, seconds, failures,
        "a worker fails to queue scheduled jobs"
    );
}

/// Reports that a mover's outage is over.
pub(crate) fn moves_recovered(stream: &str, Report { seconds, failures }: Report) {
    tracing::info!(
        target: "patterns.streams", stream, seconds, failures,
        "a worker queues scheduled jobs again"
    );
}

/// Reports that a worker has stopped before its jobs were finished and acknowledged.
pub(crate) fn jobs_interrupted(stream: &str) {
    tracing::warn!(
        target: "patterns.streams", stream,
        "a worker stopped before some jobs were done, so they will run again"
    );
}
