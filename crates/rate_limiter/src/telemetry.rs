//! Metrics and spans, behind the features `metrics-0_25` and `tracing`.
//!
//! The counter `patterns.rate_limiter.decisions` and the span `patterns.rate_limiter.acquire` have the labels
//! of [`backends::telemetry`]. A fallback counts `patterns.rate_limiter.store_errors`, and
//! `patterns.rate_limiter.decided_here` with its policy as an additional label; the tower layer counts the
//! latter, too.

use std::sync::OnceLock;

use backends::{
    ErrorKind::{Config, Overloaded, Timeout, Unavailable},
    Result,
    telemetry::{BACKEND, NAME, OP, OUTCOME},
};

use crate::{Decision, Limit, Response};

cfg_select! {
    feature = "metrics-0_25" => { use backends::__private::metrics::enabled as metrics; }
    _ => { use backends::__private::metrics::disabled as metrics; }
}

/// Counts the decisions of a limiter. Its labels are prepared by the first one.
#[derive(Debug, Default)]
pub(crate) struct Decisions {
    counters: OnceLock<[metrics::Counter; 3]>,
}

/// A clone prepares its own labels, since it may get another limit.
impl Clone for Decisions {
    fn clone(&self) -> Self {
        Self::default()
    }
}

impl Decisions {
    #[inline]
    pub(crate) fn count(&self, backend: &'static str, limit: &Limit, decision: Decision) {
        if !metrics::IS_ENABLED {
            return;
        }

        let new_counter = |outcome| metrics::Counter::new(DECISIONS, &labels(backend, limit, outcome));
        let [allowed, denied, never_fits] = self.counters.get_or_init(|| {
            register_failures(backend, limit);
            ["allowed", "denied", "never_fits"].map(new_counter)
        });

        let counter = match decision {
            Decision::Allowed { .. } => allowed,
            Decision::Denied { .. } => denied,
            Decision::NeverFits { .. } => never_fits,
        };
        counter.add(1);
    }

    /// Counts the decision or the error of an asynchronous call.
    pub(crate) fn count_result(&self, backend: &'static str, limit: &Limit, result: &Result<Response>) {
        match result {
            Ok(response) => self.count(backend, limit, response.decision),
            Err(error) => {
                metrics::count(DECISIONS, &labels(backend, limit, error.kind().as_str()), 1);
            }
        }
    }
}

const DECISIONS: &str = "patterns.rate_limiter.decisions";

fn labels<'a>(backend: &'a str, limit: &'a Limit, outcome: &'a str) -> [(&'static str, &'a str); 4] {
    [
        (BACKEND, backend),
        (OP, "acquire"),
        (OUTCOME, outcome),
        (NAME, limit.label()),
    ]
}

/// Describes the counter of decisions, and starts its usual errors at zero so that an alert sees the first one.
pub(crate) fn register_failures(backend: &'static str, limit: &Limit) {
    metrics::describe_counter(
        DECISIONS,
        "Requests to a rate limiter, by their decision or error",
    );
    if backend != crate::memory::BACKEND {
        for kind in [Unavailable, Timeout, Overloaded, Config] {
            metrics::count(DECISIONS, &labels(backend, limit, kind.as_str()), 0);
        }
    }
}

/// Counts requests that were decided by `policy`, because the store on `backend` has failed. A count of zero
/// registers the counter.
#[cfg(any(feature = "fallback", feature = "tower"))]
pub(crate) fn count_local_decisions(backend: &'static str, policy: &'static str, amount: u64) {
    const METRIC: &str = "patterns.rate_limiter.decided_here";

    if amount == 0 {
        metrics::describe_counter(
            METRIC,
            "Requests that were decided without the store, because it failed",
        );
    }
    metrics::count(
        METRIC,
        &[(BACKEND, backend), (OP, "acquire"), ("policy", policy)],
        amount,
    );
}

/// Counts failed calls of the store behind a fallback. A count of zero registers the counter.
#[cfg(feature = "fallback")]
pub(crate) fn count_store_errors(backend: &'static str, amount: u64) {
    const METRIC: &str = "patterns.rate_limiter.store_errors";

    if amount == 0 {
        metrics::describe_counter(
            METRIC,
            "Calls of the store behind a fallback that failed or timed out",
        );
    }
    metrics::count(METRIC, &[(BACKEND, backend)], amount);
}

/// Logs the failure of a settlement whose result no caller gets.
pub(crate) fn log_unsettled(settled: Result<()>) {
    if let Err(error) = settled {
        tracing::warn!(%error, "failed to settle the tokens of a reservation");
    }
}

/// Returns whether a subscriber wants the span of [`in_span`].
#[inline]
pub(crate) fn is_span_wanted() -> bool {
    cfg!(feature = "tracing") && tracing::span_enabled!(tracing::Level::DEBUG)
}

/// Covers a call of `acquire` on `backend` by a span.
pub(crate) async fn in_span(
    backend: &'static str,
    acquire: impl Future<Output = Result<Response>>,
) -> Result<Response> {
    #[cfg(feature = "tracing")]
    let acquire = {
        use tracing::Instrument as _;

        let span = tracing::debug_span!(
            "patterns.rate_limiter.acquire",
            backend,
            outcome = tracing::field::Empty
        );

        async {
            let result = acquire.await;
            tracing::Span::current().record("outcome", outcome(&result));
            result
        }
        .instrument(span)
    };

    // Unused without the feature.
    let _ = backend;
    acquire.await
}

#[cfg(feature = "tracing")]
fn outcome(result: &Result<Response>) -> &'static str {
    match result.as_ref().map(|response| response.decision) {
        Ok(Decision::Allowed { .. }) => "allowed",
        Ok(Decision::Denied { .. }) => "denied",
        Ok(Decision::NeverFits { .. }) => "never_fits",
        Err(error) => error.kind().as_str(),
    }
}
