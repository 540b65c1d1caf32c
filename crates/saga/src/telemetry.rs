//! The log events of an engine, and its metrics and spans, which need the features `metrics-0_25` and `tracing`.
//!
//! The counter `patterns.saga.ended` counts sagas by their outcome: `completed`, `undone`, `parked`, `taken`
//! (another engine recovered it first), or the kind of the error that left them to recovery. The span
//! `patterns.saga.execute` covers a saga, also after its caller has left. All carry the labels of
//! [`backends::telemetry`].
//!
//! Failures are events: `warn` for each failed attempt, `error` for a step that is given up or parked. They
//! contain the saga, the step and the reason that the step gave, and nothing of the value.

use std::time::Duration;

use backends::{
    __private::outage::Outage,
    Error, ErrorKind, Result,
    telemetry::{BACKEND, NAME, OP, OUTCOME},
};

use crate::{Call, SagaId, SagaOutcome};

cfg_select! {
    feature = "metrics-0_25" => { use backends::__private::metrics::enabled as metrics; }
    _ => { use backends::__private::metrics::disabled as metrics; }
}

// The outcomes of `patterns.saga.troubles`.
const CLEANUP_FAILED: &str = "cleanup_failed";
const LOST: &str = "lost";

/// A kind of request that an engine sends to its log until it succeeds.
#[derive(Clone, Copy)]
pub(crate) enum Request {
    Append,
    List,
    Cleanup,
}

/// Logs when each kind of request starts to fail, a reminder once a minute, and when it succeeds again. Times
/// are in microseconds.
#[derive(Debug, Default)]
pub(crate) struct Outages([Outage; 3]);

impl Outages {
    #[cold]
    pub(crate) fn failed(&self, request: Request, name: &str, now: u64, error: &Error) {
        let report = self.0[request as usize].failed(Duration::from_micros(now), error);

        if let Some(report) = report {
            let problem = match request {
                Request::Append => "the saga log is not responding, so sagas are waiting for it",
                Request::List => "the saga log cannot be searched, so recovery is delayed",
                Request::Cleanup => "old sagas cannot be removed, so the log keeps growing",
            };
            tracing::warn!(name, %error, seconds = report.seconds, failures = report.failures, "{problem}");
        }
    }

    pub(crate) fn succeeded(&self, request: Request, name: &str, now: u64) {
        let report = self.0[request as usize].succeeded(Duration::from_micros(now));

        if let Some(report) = report {
            let recovery = match request {
                Request::Append => "the saga log is responding again",
                Request::List => "the saga log can be searched again",
                Request::Cleanup => "old sagas can be removed again",
            };
            tracing::info!(
                name,
                seconds = report.seconds,
                failures = report.failures,
                "{recovery}"
            );
        }
    }
}

/// Describes the metrics of an engine, and makes its counters visible before the first saga ends. An engine
/// that runs a single saga is built often, so it skips the errors that its log cannot have.
pub(crate) fn register_metrics(backend: &'static str, name: &str, is_long_lived: bool) {
    use ErrorKind::{Conflict, Corrupt, Overloaded, Timeout, Unavailable, Unsupported};
    metrics::describe_counter(
        "patterns.saga.ended",
        "Sagas that ended, were parked, or could not be run, by outcome",
    );
    metrics::describe_counter(
        "patterns.saga.troubles",
        "Failed clean-ups, and sagas that lost records or could not start after their caller had left",
    );
    metrics::describe_gauge("patterns.saga.parked_now", "Sagas that are parked in the log now");

    let errors = [Conflict, Corrupt, Overloaded, Timeout, Unavailable, Unsupported];
    let errors = errors.iter().filter(|_| is_long_lived).map(|kind| kind.as_str());
    for outcome in ["completed", "undone", "parked"].into_iter().chain(errors) {
        add_to_counter(backend, name, "execute", outcome, 0);
        add_to_counter(backend, name, "recover", outcome, 0);
    }

    for outcome in [CLEANUP_FAILED, LOST] {
        count_error(backend, name, outcome, 0);
    }
}

/// Runs a saga in its span, or in that of its caller if the level of the span is disabled. `name` is that of
/// the engine, and may be empty.
pub(crate) fn in_span<F: Future>(
    backend: &'static str,
    name: &str,
    saga: F,
) -> impl Future<Output = F::Output> + use<F> {
    #[cfg(feature = "tracing")]
    let saga = {
        use tracing::Instrument as _;
        saga.instrument(tracing::debug_span!("patterns.saga.execute", backend, name).or_current())
    };

    // Unused without the feature.
    let _ = (backend, name);
    saga
}

/// Counts a saga that `execute` has begun, or could not begin.
pub(crate) fn executed<T>(backend: &'static str, name: &str, result: Result<&SagaOutcome<T>, &Error>) {
    count_outcome(backend, name, "execute", result.map(Some));
}

/// Reports how many sagas are parked in the log.
pub(crate) fn parked_now(backend: &'static str, name: &str, sagas: usize) {
    metrics::gauge(
        "patterns.saga.parked_now",
        &[(BACKEND, backend), (NAME, name)],
        sagas as f64,
    );
}

/// Counts a recovered saga. `Ok(None)` means that another engine had claimed it.
pub(crate) fn recovered(backend: &'static str, name: &str, result: &Result<Option<SagaOutcome<()>>>) {
    count_outcome(backend, name, "recover", result.as_ref().map(Option::as_ref));
}

/// Reports a failed attempt at a step or compensation.
#[cold]
pub(crate) fn attempt_failed<S>(call: &Call<S>, why: &str) {
    let saga = call.saga();
    let step = call.key().step;
    let undo = call.key().is_undo;
    let attempt = call.attempt();
    tracing::warn!(%saga, step, undo, attempt, why, "an attempt failed in a saga step or compensation");
}

/// Reports a step or compensation that is given up. Then either the step is undone, or the saga is parked.
#[cold]
pub(crate) fn given_up(saga: &SagaId, step: &str, undo: bool, attempt: u32, is_parked: bool, why: &str) {
    if is_parked {
        tracing::error!(%saga, step, undo, attempt, why, "a saga was parked and needs an operator");
    } else {
        tracing::error!(
            %saga, step, undo, attempt, why, "a step failed and will not be retried, so its saga will be undone"
        );
    }
}

/// Reports a saga that this process cannot continue.
#[cold]
pub(crate) fn left_to_recovery(saga: &SagaId, error: &Error) {
    if error.kind() == ErrorKind::Conflict {
        tracing::warn!(%saga, %error, "a saga was taken over by another process");
    } else {
        tracing::error!(%saga, %error, "a saga was interrupted and will resume when it is recovered");
    }
}

/// Reports a saga whose lease has ended, and that this process cannot take over.
/// A conflict is not reported: it means that another process has the saga.
#[cold]
pub(crate) fn recovery_failed(saga: &SagaId, error: &Error) {
    if error.kind() != ErrorKind::Conflict {
        tracing::warn!(%saga, %error, "this process cannot recover a saga, so the saga stays unfinished for now");
    }
}

/// Counts a failure to remove old sagas.
#[cold]
pub(crate) fn count_failed_cleanup(backend: &'static str, name: &str) {
    count_error(backend, name, CLEANUP_FAILED, 1);
}

/// Reports that the log has lost acknowledged records of a saga that this process runs.
#[cold]
pub(crate) fn records_lost(backend: &'static str, name: &str, saga: &SagaId, records: usize) {
    tracing::error!(%saga, records, "the log has lost records of a saga: this process is writing them again");
    count_error(backend, name, LOST, 1);
}

/// Reports a saga whose first record the log did not acknowledge, and whose caller is no longer waiting. After a
/// timeout, the log may have the record anyway.
#[cold]
pub(crate) fn not_started(backend: &'static str, name: &str, saga: &SagaId, error: &Error) {
    tracing::error!(%saga, name, %error, "a saga may not have started, and no caller is waiting to receive the error");
    count_error(backend, name, LOST, 1);
}

fn count_error(backend: &str, name: &str, outcome: &str, errors: u64) {
    let labels = [(BACKEND, backend), (OUTCOME, outcome), (NAME, name)];
    metrics::count("patterns.saga.troubles", &labels, errors);
}

fn count_outcome<T>(
    backend: &'static str,
    name: &str,
    op: &'static str,
    result: Result<Option<&SagaOutcome<T>>, &Error>,
) {
    let outcome = match result {
        Ok(Some(SagaOutcome::Completed(_))) => "completed",
        Ok(Some(SagaOutcome::Undone { .. })) => "undone",
        Ok(Some(SagaOutcome::Parked { .. })) => "parked",
        Ok(None) => "taken",
        Err(error) => error.kind().as_str(),
    };

    add_to_counter(backend, name, op, outcome, 1);
}

fn add_to_counter(backend: &str, name: &str, op: &str, outcome: &str, sagas: u64) {
    let labels = [(BACKEND, backend), (OP, op), (OUTCOME, outcome), (NAME, name)];
    metrics::count("patterns.saga.ended", &labels, sagas);
}
