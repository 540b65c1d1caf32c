//! The metrics and events of workers and their timers. Feature `jobs`.

use std::time::Duration;

use backends::{__private::outage::Report, Error};

/// Sets the gauge of how long the first timer of a stream has been due.
pub(crate) fn overdue(backend: &'static str, stream: &str, overdue: Duration) {
    #[cfg(feature = "metrics")]
    {
        use backends::{
            __private::telemetry::gauge,
            telemetry::{BACKEND, NAME},
        };
        gauge(
            super::OVERDUE,
            &[(BACKEND, backend), (NAME, stream)],
            overdue.as_secs_f64(),
        );
    }
    let _ = (backend, stream, overdue);
}

/// Reports that a mover's outage has started, or continues.
pub(crate) fn moves_failing(stream: &str, error: &Error, Report { seconds, failures }: Report) {
    #[cfg(feature = "tracing")]
    tracing::warn!(
        target: "patterns.streams", stream, %error, seconds, failures,
        "a worker fails to queue scheduled jobs"
    );
    let _ = (stream, error, seconds, failures);
}

/// Reports that a mover's outage is over.
pub(crate) fn moves_recovered(stream: &str, Report { seconds, failures }: Report) {
    #[cfg(feature = "tracing")]
    tracing::info!(
        target: "patterns.streams", stream, seconds, failures,
        "a worker queues scheduled jobs again"
    );
    let _ = (stream, seconds, failures);
}

/// Reports that a worker has stopped before its jobs were finished and acknowledged.
pub(crate) fn jobs_interrupted(stream: &str) {
    #[cfg(feature = "tracing")]
    tracing::warn!(
        target: "patterns.streams", stream,
        "a worker stopped before some jobs were done, so they will run again"
    );
    let _ = stream;
}
