//! Metrics and traces of a bus, behind the features `metrics` and `tracing`.
//!
//! The counter `patterns.pubsub.published` counts published messages by outcome. The counter
//! `patterns.pubsub.received` counts what the subscriptions of this process received: `delivered` messages,
//! `lost` messages and `gaps`. The spans `patterns.pubsub.publish` and `patterns.pubsub.subscribe` cover the
//! calls of the same names. All carry the labels of [`backends::telemetry`]. Without the features, this
//! module compiles to nothing.

use backends::Result;

use crate::Stats;

/// Observes a call that publishes messages.
pub(crate) async fn publish<R: Results>(backend: &'static str, call: impl Future<Output = R>) -> R {
    #[cfg(feature = "tracing")]
    let call = {
        use tracing::Instrument as _;
        call.instrument(tracing::debug_span!("patterns.pubsub.publish", backend))
    };

    let results = call.await;
    count_published(backend, results.per_message());
    results
}

/// The result of publishing one message or a batch.
pub(crate) trait Results {
    fn per_message(&self) -> &[Result<()>];
}

impl Results for Result<()> {
    fn per_message(&self) -> &[Result<()>] {
        std::slice::from_ref(self)
    }
}

impl Results for Vec<Result<()>> {
    fn per_message(&self) -> &[Result<()>] {
        self
    }
}

/// Observes a call that subscribes.
pub(crate) async fn subscribe<T>(backend: &'static str, call: impl Future<Output = T>) -> T {
    #[cfg(feature = "tracing")]
    let call = {
        use tracing::Instrument as _;
        call.instrument(tracing::debug_span!("patterns.pubsub.subscribe", backend))
    };

    // Unused without the feature.
    let _ = backend;
    call.await
}

/// Counts messages by the outcome of publishing them.
pub(crate) fn count_published(backend: &'static str, results: &[Result<()>]) {
    #[cfg(feature = "metrics")]
    for result in results {
        use backends::telemetry::{BACKEND, OP, OUTCOME};
        let outcome = match result {
            Ok(()) => "ok",
            Err(error) => error.kind().as_str(),
        };
        let labels = [(BACKEND, backend), (OP, "publish"), (OUTCOME, outcome)];
        backends::telemetry::metrics::counter!("patterns.pubsub.published", &labels).increment(1);
    }

    // Unused without the feature.
    let _ = (backend, results);
}

/// Counts the events that a subscription received.
pub(crate) fn count_received(backend: &'static str, stats: Stats) {
    #[cfg(feature = "metrics")]
    for (outcome, count) in [
        ("delivered", stats.delivered),
        ("lost", stats.lost),
        ("gaps", stats.gaps),
    ] {
        use backends::telemetry::{BACKEND, OP, OUTCOME};
        if count > 0 {
            let labels = [(BACKEND, backend), (OP, "next"), (OUTCOME, outcome)];
            backends::telemetry::metrics::counter!("patterns.pubsub.received", &labels).increment(count);
        }
    }

    // Unused without the feature.
    let _ = (backend, stats);
}
