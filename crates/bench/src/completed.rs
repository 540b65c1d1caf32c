//! The work that a run has completed, as opposed to the calls that it has made.
//!
//! A call may fail, and one that succeeds may only queue its work. Counting calls would reward a server that
//! refuses everything, or that lets its backlog grow.

use std::time::Duration;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::{ClassKind, ClassReport, Latency, Report, Run, Stage, Unit};

/// The share of failures above which a run has failed.
pub(crate) const MAX_FAILURE_RATE: f64 = 0.01;

/// The share of the time of all calls that failed calls may take. A server that stops responding fails only
/// one call of each worker for each timeout, so their number alone would hide the outage.
const MAX_FAILED_TIME_SHARE: f64 = 0.1;

/// The work that has taken effect, as [`Workload::completed`](crate::Workload::completed) reports it.
///
/// ```
/// let completion = bench::Completion::new("deliveries", 9_000).with_dropped(1_000);
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct Completion {
    unit: String,
    count: u64,
    failed: u64,
    dropped: u64,
    pub(crate) latency: Option<Latency>,
    /// The times that `latency` was computed from, if they are known.
    pub(crate) histogram: Option<Histogram<u64>>,
    idle: Duration,
    error: Option<String>,
}

impl Completion {
    /// Reports `count` completed units. `unit` is a plural, such as `deliveries`.
    #[must_use]
    pub fn new(unit: &str, count: u64) -> Self {
        Self {
            unit: unit.to_owned(),
            count,
            failed: 0,
            dropped: 0,
            latency: None,
            histogram: None,
            idle: Duration::ZERO,
            error: None,
        }
    }

    /// Sets the latency to the effect, from the times that `stage` has recorded. It counts from the due time in an
    /// open loop, and otherwise from the start of the call.
    #[must_use]
    pub fn with_latency_of(self, stage: &Stage) -> Self {
        let histogram = stage.merged();
        let latency = histogram.as_ref().and_then(Latency::of);
        Self {
            latency,
            histogram,
            ..self
        }
    }

    /// Sets the units that a successful call accepted, but that never took effect. The runner adds those of
    /// failed calls.
    #[must_use]
    pub fn with_failed(self, failed: u64) -> Self {
        Self { failed, ..self }
    }

    /// Sets the units that the pattern gave up as its contract allows. They are no failures.
    #[must_use]
    pub fn with_dropped(self, dropped: u64) -> Self {
        Self { dropped, ..self }
    }

    /// Sets the time at the end of [`Workload::drain`](crate::Workload::drain) in which nothing completed.
    /// It does not count for the throughput.
    #[must_use]
    pub fn with_idle(self, idle: Duration) -> Self {
        Self { idle, ..self }
    }

    /// Sets the reason why the backlog could not be drained, such as a server that has stopped responding. The
    /// run then fails, however small the backlog was.
    #[must_use]
    pub fn with_error(self, error: Option<String>) -> Self {
        Self { error, ..self }
    }
}

/// The completed work of a run. The headline and the thresholds use these figures.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Completed {
    /// What is counted, in the plural: `deliveries`.
    pub unit: String,
    /// The number that took effect. The warm-up does not count.
    pub count: u64,
    /// The number a second.
    pub per_s: f64,
    /// The time from the first measured call until the backlog was drained.
    pub elapsed_s: f64,
    /// The part of `elapsed_s` after the last call.
    pub drain_s: f64,
    /// The number that failed, in their call or after it.
    pub failed: u64,
    /// The number that the pattern gave up as its contract allows.
    pub dropped: u64,
    /// The share of the calls or of the units that failed, whichever is larger.
    pub failure_rate: f64,
    /// The number that one call stands for.
    pub per_operation: f64,
    /// The number a second that the plan required; in an open loop only.
    pub offered_per_s: Option<f64>,
    /// The latency to the effect; `None` if that is the end of the call.
    pub latency: Option<Latency>,
    /// The reason why the backlog could not be drained.
    pub error: Option<String>,
}

impl Completed {
    /// The work that the workload of `run` has counted, or else that of the calls that succeeded.
    pub(crate) fn of_run(report: &Report, run: &Run) -> Self {
        let completed = match &run.completion {
            Some(completion) => Self::of_effects(report, completion, run.drain, run.units_per_operation),
            None => Self::of_calls(report, run.unit),
        };
        completed.with_units_per_operation(report, run.units_per_operation)
    }

    /// The work of the calls that succeeded. The report has that of all calls, in `unit`.
    pub(crate) fn of_calls(report: &Report, unit: Unit) -> Self {
        let Report { summary, work, .. } = report;
        let failed_calls = report.classes.iter().map(|class| match class.kind {
            ClassKind::Error => class.count,
            ClassKind::Success | ClassKind::Rejected => 0,
        });
        let failed = unit.count(failed_calls).min(work.count);
        let count = work.count - failed;

        let per_s = match failed {
            0 => work.per_s,
            _ => work.per_s * count as f64 / work.count as f64,
        };

        let completed = Self {
            unit: work.unit.clone(),
            count,
            per_s,
            elapsed_s: summary.elapsed_s,
            failed,
            failure_rate: summary.error_rate,
            ..Self::default()
        };
        completed.with_units_per_operation(report, work.batch as f64)
    }

    /// The work that a workload has counted itself. `drain` is the time from its last call until its drain
    /// ended.
    fn of_effects(report: &Report, completion: &Completion, drain: Duration, per_operation: f64) -> Self {
        let summary = &report.summary;
        let drain_s = drain.saturating_sub(completion.idle).as_secs_f64();
        let elapsed_s = summary.elapsed_s + drain_s;

        let failed_calls: f64 = error_classes(report).map(|class| class.count as f64).sum();
        let in_failed_calls = (failed_calls * per_operation).round() as u64;
        let failed = completion.failed.saturating_add(in_failed_calls);
        let attempted = completion.count as f64 + failed as f64 + completion.dropped as f64;

        Self {
            unit: completion.unit.clone(),
            count: completion.count,
            per_s: completion.count as f64 / elapsed_s.max(1e-9),
            elapsed_s,
            drain_s,
            failed,
            dropped: completion.dropped,
            failure_rate: summary.error_rate.max(failed as f64 / attempted.max(1.0)),
            latency: completion.latency.clone(),
            error: completion.error.clone(),
            ..Self::default()
        }
    }

    fn with_units_per_operation(self, report: &Report, per_operation: f64) -> Self {
        Self {
            per_operation,
            offered_per_s: report.summary.offered_per_s.map(|rate| rate * per_operation),
            ..self
        }
    }

    /// Says why the failures are too many for a valid run; `None` if they are not.
    pub(crate) fn excess_of_failures(&self, report: &Report) -> Option<String> {
        let percent = |share: f64| format!("{:.1} %", 100.0 * share);
        let time_share = failed_time_share(report);

        let reason = if self.failure_rate > report.summary.error_rate.max(MAX_FAILURE_RATE) {
            format!("{} of the {} failed", percent(self.failure_rate), self.unit)
        } else if self.failure_rate > MAX_FAILURE_RATE {
            format!("{} of the calls failed", percent(self.failure_rate))
        } else if time_share > MAX_FAILED_TIME_SHARE {
            format!("{} of the time went to calls that failed", percent(time_share))
        } else {
            return None;
        };

        let commonest = error_classes(report).max_by_key(|class| class.count);
        Some(match commonest.and_then(|class| class.messages.first()) {
            Some(example) => format!("{reason}: {example}"),
            None => reason,
        })
    }
}

/// Whether an operation stands for clearly more or less than one unit of work.
pub(crate) fn is_other_unit(units_per_operation: f64) -> bool {
    units_per_operation > 0.0 && (units_per_operation - 1.0).abs() > 0.05
}

fn error_classes(report: &Report) -> impl Iterator<Item = &ClassReport> {
    report
        .classes
        .iter()
        .filter(|class| class.kind == ClassKind::Error)
}

/// The share of the service time of all calls that failed calls took.
fn failed_time_share(report: &Report) -> f64 {
    /// Calls in memory are so short that one pause of the scheduler in a failed call could decide the share.
    const MIN_FAILED_NANOS: f64 = 1e8;

    let nanos = |class: &ClassReport| {
        let service = class.service.as_ref();
        service.map_or(0.0, |service| service.mean_ns * service.count as f64)
    };

    let failed: f64 = error_classes(report).map(nanos).sum();
    if failed < MIN_FAILED_NANOS {
        return 0.0;
    }
    failed / report.classes.iter().map(nanos).sum::<f64>()
}
