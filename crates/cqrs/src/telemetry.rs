//! Log events, and metrics and spans, which need the features `metrics-0_25` and `tracing`.

use std::{fmt::Display, time::Duration};

use backends::{
    __private::outage::Report,
    Error, ErrorKind,
    telemetry::{BACKEND, OP, OUTCOME},
};

use crate::{CommandError, CommandResult, Position, Recorded, StreamId};

cfg_select! {
    feature = "metrics-0_25" => { pub(crate) use backends::__private::metrics::enabled as metrics; }
    _ => { pub(crate) use backends::__private::metrics::disabled as metrics; }
}

/// Makes the counters of aggregates visible before their first failure.
pub(crate) fn register_aggregates(backend: &'static str) {
    use ErrorKind::{Closed, Conflict, Corrupt, Invalid, Overloaded, Timeout, Unavailable};

    metrics::describe_counter("patterns.cqrs.commands", "Commands, by outcome");
    let failures = [
        Invalid,
        Unavailable,
        Timeout,
        Conflict,
        Overloaded,
        Closed,
        Corrupt,
    ]
    .map(ErrorKind::as_str);
    for outcome in ["ok", "repeated", "refused"].into_iter().chain(failures) {
        let labels = [(BACKEND, backend), (OP, "execute"), (OUTCOME, outcome)];
        metrics::count("patterns.cqrs.commands", &labels, 0);
    }

    let help = "Cached states and snapshots that included lost events";
    register("patterns.cqrs.discarded", help, (BACKEND, backend));
    register_upkeep();
}

/// Makes the metrics of a view, of tables or of a reactor visible before its first failure.
pub(crate) fn register_reader(reader: &str) {
    register_relay(reader);

    let label = ("reader", reader);
    register("patterns.cqrs.parked", "Events that parked their stream", label);
    register(
        "patterns.cqrs.skipped",
        "Events that an operator has skipped",
        label,
    );
    register_upkeep();

    metrics::describe_gauge("patterns.cqrs.parked_now", "Streams that are parked now");
    metrics::describe_gauge(
        "patterns.cqrs.lag",
        "Events between the oldest unhandled event and the end of its log",
    );
    metrics::describe_gauge(
        "patterns.cqrs.oldest_waiting_seconds",
        "The longest time that a reactor has been waiting on a single event",
    );
    set_gauges(reader, 0, 0, Duration::ZERO);
}

/// Makes the counters visible that every reader has. A relay has no others.
pub(crate) fn register_relay(reader: &str) {
    let label = ("reader", reader);
    register("patterns.cqrs.held_up", "Failed attempts of a reader", label);
    register(
        "patterns.cqrs.lost",
        "Times that a reader detected lost events or lost progress",
        label,
    );
}

/// Counts a command by its outcome. Call it where the work ends, because the caller may have left.
#[inline]
pub(crate) fn command<E, R>(backend: &'static str, response: &Result<CommandResult<E>, CommandError<R>>) {
    let outcome = match response {
        Ok(result) if result.repeated => "repeated",
        Ok(_) => "ok",
        Err(CommandError::Refused(_)) => "refused",
        Err(CommandError::Failed(error)) => error.kind().as_str(),
    };
    let labels = [(BACKEND, backend), (OP, "execute"), (OUTCOME, outcome)];
    metrics::count_static("patterns.cqrs.commands", &labels, 1);
}

/// Reports a cached state or a snapshot that includes events which the store no longer has.
pub(crate) fn state_discarded(backend: &'static str, stream: &StreamId, version: u64) {
    metrics::count("patterns.cqrs.discarded", &[(BACKEND, backend)], 1);
    tracing::error!(backend, %stream, version, "the store has lost events of an aggregate: reloading its state");
}

/// Reports failed work in the background that no caller waits for. `op` names the work, and `of` its object.
pub(crate) fn upkeep_failed(op: &'static str, of: &str, error: &Error) {
    metrics::count("patterns.cqrs.upkeep_failed", &[(OP, op)], 1);
    tracing::warn!(op, of, %error, "a background task failed");
}

/// Reports that a store has lost events or progress that a reader had seen.
pub(crate) fn lost(reader: &str, cause: &dyn Display) {
    metrics::count("patterns.cqrs.lost", &[("reader", reader)], 1);
    tracing::error!(reader, %cause, "the store has lost data that a reader had already read");
}

/// Sets the number of streams that a reader has parked, the events that it is behind, and the longest wait.
pub(crate) fn set_gauges(reader: &str, parked: usize, lag: u64, oldest: Duration) {
    let seconds = oldest.as_secs_f64();
    metrics::gauge(
        "patterns.cqrs.oldest_waiting_seconds",
        &[("reader", reader)],
        seconds,
    );
    metrics::gauge("patterns.cqrs.parked_now", &[("reader", reader)], parked as f64);
    metrics::gauge("patterns.cqrs.lag", &[("reader", reader)], lag as f64);
}

/// Runs a call of a handler in a span, which has the metadata `traceparent` of the event as a field.
pub(crate) fn in_react_span<F: Future>(
    reader: &str,
    event: &Recorded<'_>,
    call: F,
) -> impl Future<Output = F::Output> + use<F> {
    #[cfg(feature = "tracing")]
    let call = tracing::Instrument::instrument(
        call,
        tracing::debug_span!(
            "patterns.cqrs.react",
            reader,
            stream = event.stream(),
            position = %event.position(),
            traceparent = event.metadata().unwrap_or_default().get("traceparent"),
        ),
    );

    // Unused without the feature.
    let _ = (reader, event);
    call
}

/// Reports an event that could not be applied, and whose stream is parked.
pub(crate) fn parked(reader: &str, event: &Recorded<'_>, attempt: u32, why: &dyn Display) {
    metrics::count("patterns.cqrs.parked", &[("reader", reader)], 1);
    tracing::error!(
        reader, stream = event.stream(), position = %event.position(), attempt, %why,
        "an event was parked because it failed: later events of its stream are held back"
    );
}

/// Reports a failed attempt at a reaction that is retried.
pub(crate) fn failed(reader: &str, event: &Recorded<'_>, attempt: u32, error: &str) {
    metrics::count("patterns.cqrs.held_up", &[("reader", reader)], 1);
    tracing::warn!(
        reader, stream = event.stream(), position = %event.position(), attempt, %error,
        "an attempt failed in a reactor's handler, so the event will be retried"
    );
}

/// Reports an event that an operator has given up.
pub(crate) fn skipped(reader: &str, stream: &str, position: Position) {
    metrics::count("patterns.cqrs.skipped", &[("reader", reader)], 1);
    tracing::warn!(reader, stream, %position, "an event was skipped at an operator's request");
}

/// Reports that an instance of a reactor has become its owner, or stands by.
pub(crate) fn role_changed(lease: &str, is_owner: bool) {
    let change = if is_owner { "acquired" } else { "does not hold" };
    tracing::info!(target: "patterns::cqrs::lease", lease, is_owner, "this reactor instance {change} the lease");
}

/// Counts a failed request for a lease, and logs it if there is a `report`.
pub(crate) fn lease_failed(lease: &str, error: &Error, report: Option<Report>) {
    metrics::count("patterns.cqrs.upkeep_failed", &[(OP, "lease")], 1);
    if let Some(Report { seconds, failures }) = report {
        tracing::warn!(lease, %error, seconds, failures, "a reactor cannot acquire or renew its lease");
    }
}

pub(crate) fn lease_recovered(lease: &str, Report { seconds, failures }: Report) {
    tracing::info!(
        lease,
        seconds,
        failures,
        "a reactor's lease requests are succeeding again"
    );
}

/// Counts an error that delays a reader, and logs it if there is a `report`.
pub(crate) fn held_up(reader: &str, error: &Error, report: Option<Report>) {
    metrics::count("patterns.cqrs.held_up", &[("reader", reader)], 1);
    if let Some(Report { seconds, failures }) = report {
        tracing::warn!(reader, %error, seconds, failures, "a reader failed and will retry");
    }
}

pub(crate) fn recovered(reader: &str, Report { seconds, failures }: Report) {
    tracing::info!(
        reader,
        seconds,
        failures,
        "a reader has recovered from its errors"
    );
}

fn register_upkeep() {
    for op in ["snapshot", "lease", "release", "discard"] {
        register("patterns.cqrs.upkeep_failed", "Failed background tasks", (OP, op));
    }
}

/// Gives a counter its help text, and makes it visible at zero.
fn register(counter: &'static str, help: &'static str, label: (&'static str, &str)) {
    metrics::describe_counter(counter, help);
    metrics::count(counter, &[label], 0);
}
