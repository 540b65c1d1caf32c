//! The metrics and events of jobs. Feature `jobs`.
//!
//! A kind reports as a stream with the group `workers` does, so that one set of alerts covers both.

use std::time::Duration;

use backends::{
    __private::outage::Report,
    Error,
    telemetry::{BACKEND, NAME},
};

use super::{
    DEAD_NOW, EntryOutcome, JOB_SECONDS, OLDEST_WAITING, OVERDUE, Telemetry, WAITING, metrics, set_gauge,
};
use crate::jobs::{Counts, GROUP};

/// Reports what happens to the jobs of a kind in one worker.
pub(crate) struct JobTelemetry {
    entries: Telemetry,
    durations: metrics::Histogram,
}

impl JobTelemetry {
    pub(crate) fn new(backend: &'static str, kind: &str) -> Self {
        Self {
            entries: Telemetry::new(backend, kind, GROUP, false),
            durations: metrics::Histogram::new(JOB_SECONDS, &[(BACKEND, backend), (NAME, kind)]),
        }
    }

    pub(crate) fn started(&self) {
        self.entries.count(EntryOutcome::Delivered, 1);
    }

    /// Records how long an attempt has taken, whatever its outcome.
    pub(crate) fn ended(&self, duration: Duration) {
        self.durations.record(duration.as_secs_f64());
    }

    pub(crate) fn done(&self) {
        self.entries.count(EntryOutcome::Acked, 1);
    }

    pub(crate) fn failed(&self, job: u64, attempt: u32, reason: &str, is_dead: bool) {
        let stream = &*self.entries.stream;
        self.entries.count(EntryOutcome::Failed, 1);

        if is_dead {
            self.dead(job, Some(attempt), reason);
        } else {
            tracing::warn!(target: "patterns.streams", stream, job, attempt, reason, "an attempt to run a job failed");
        }
    }

    pub(crate) fn unreadable(&self, job: u64, reason: &str) {
        tracing::warn!(
            target: "patterns.streams", stream = &*self.entries.stream, job, reason,
            "a job cannot be parsed, and is left for a newer worker"
        );
    }

    pub(crate) fn crashed_too_often(&self, job: u64) {
        self.dead(job, None, "each worker that ran it stopped without an answer");
    }

    fn dead(&self, job: u64, attempt: Option<u32>, reason: &str) {
        self.entries.count(EntryOutcome::Dead, 1);
        tracing::error!(
            target: "patterns.streams", stream = &*self.entries.stream, job, attempt, reason,
            "a job has failed for good"
        );
    }
}

/// Sets the gauges of a kind.
pub(crate) fn job_backlog(
    backend: &'static str,
    kind: &str,
    counts: Counts,
    oldest: Duration,
    overdue: Duration,
) {
    set_gauge(WAITING, backend, kind, GROUP, counts.waiting as f64);
    set_gauge(OLDEST_WAITING, backend, kind, GROUP, oldest.as_secs_f64());
    set_gauge(DEAD_NOW, backend, kind, GROUP, counts.dead as f64);
    metrics::gauge(
        OVERDUE,
        &[(BACKEND, backend), (NAME, kind)],
        overdue.as_secs_f64(),
    );
}

/// Reports that an outage has started, or continues. `op` is `exchange`, `repeat` or `import`.
pub(crate) fn worker_failing(
    stream: &str,
    op: &'static str,
    error: &Error,
    Report { seconds, failures }: Report,
) {
    tracing::warn!(
        target: "patterns.streams", stream, op, %error, seconds, failures,
        "a worker's backend requests are failing"
    );
}

/// Reports that an outage is over.
pub(crate) fn worker_recovered(stream: &str, op: &'static str, Report { seconds, failures }: Report) {
    tracing::info!(
        target: "patterns.streams", stream, op, seconds, failures,
        "a worker's backend requests are succeeding again"
    );
}

pub(crate) fn waits_for_old_workers(stream: &str) {
    tracing::warn!(
        target: "patterns.streams", stream,
        "a worker waits, because workers of release 0.2 still handle its kind of job"
    );
}

pub(crate) fn old_workers_left(stream: &str) {
    tracing::info!(target: "patterns.streams", stream, "a worker has taken over from those of release 0.2");
}

/// Reports that a worker has stopped before its jobs were finished and reported.
pub(crate) fn jobs_interrupted(stream: &str) {
    tracing::warn!(
        target: "patterns.streams", stream,
        "a worker stopped before some jobs were done, so they will run again"
    );
}
