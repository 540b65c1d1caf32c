//! The log events of a bus, and its metrics and spans, which need the features `metrics-0_25` and `tracing`.
//!
//! The counter `patterns.pubsub.published` counts published messages by outcome. The counter
//! `patterns.pubsub.received` counts what the subscriptions of this process received: `delivered` messages,
//! `lost` messages and `gaps`. The spans `patterns.pubsub.publish` and `patterns.pubsub.subscribe` cover the
//! calls of the same names. All carry the labels of [`backends::telemetry`]. Losses are also logged as
//! errors.

use backends::{
    __private::outage::Throttle,
    ErrorKind, Result,
    telemetry::{BACKEND, OP, OUTCOME},
};
use tokio::time::Instant;

use crate::{Options, Overflow, Stats};

cfg_select! {
    feature = "metrics-0_25" => { use backends::__private::metrics::enabled as metrics; }
    _ => { use backends::__private::metrics::disabled as metrics; }
}

const PUBLISHED: &str = "patterns.pubsub.published";
const RECEIVED: &str = "patterns.pubsub.received";

/// Registers the counters of a new bus at zero, so that their first event shows as an increase.
pub(crate) fn register(backend: &'static str) {
    metrics::describe_counter(PUBLISHED, "Messages that were published, by outcome");
    metrics::describe_counter(
        RECEIVED,
        "Messages that subscriptions have received or lost, and gaps",
    );

    let errors = [
        ErrorKind::Invalid,
        ErrorKind::Unavailable,
        ErrorKind::Timeout,
        ErrorKind::Conflict,
        ErrorKind::Overloaded,
        ErrorKind::Closed,
        ErrorKind::Corrupt,
        ErrorKind::Unsupported,
        ErrorKind::Config,
    ];
    for outcome in errors
        .map(ErrorKind::as_str)
        .into_iter()
        .chain(["ok", "cancelled"])
    {
        count(PUBLISHED, backend, "publish", outcome, 0);
    }
    for outcome in ["delivered", "lost", "gaps"] {
        count(RECEIVED, backend, "next", outcome, 0);
    }
}

/// Observes a call that publishes this many messages.
pub(crate) async fn publish<R: Results>(
    backend: &'static str,
    messages: usize,
    call: impl Future<Output = R>,
) -> R {
    #[cfg(feature = "tracing")]
    let call = {
        use tracing::Instrument as _;
        call.instrument(tracing::debug_span!("patterns.pubsub.publish", backend))
    };

    let mut unfinished = Unfinished { backend, messages };
    let results = call.await;
    unfinished.finish(results.per_message());
    results
}

/// The messages of a call that have no result yet. If the caller drops the call, they count as `cancelled`.
struct Unfinished {
    backend: &'static str,
    messages: usize,
}

impl Unfinished {
    fn finish(&mut self, results: &[Result<()>]) {
        self.messages = 0;
        count_published(self.backend, results);
    }
}

impl Drop for Unfinished {
    fn drop(&mut self) {
        if self.messages > 0 {
            count(
                PUBLISHED,
                self.backend,
                "publish",
                "cancelled",
                self.messages as u64,
            );
        }
    }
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
    for result in results {
        let outcome = match result {
            Ok(()) => "ok",
            Err(error) => error.kind().as_str(),
        };
        count(PUBLISHED, backend, "publish", outcome, 1);
    }
}

/// Counts the events that a subscription received.
pub(crate) fn count_received(backend: &'static str, stats: Stats) {
    for (outcome, events) in [
        ("delivered", stats.delivered),
        ("lost", stats.lost),
        ("gaps", stats.gaps),
    ] {
        if events > 0 {
            count(RECEIVED, backend, "next", outcome, events);
        }
    }
}

/// Logs the losses of a subscription, at most once in 10 s, because a slow subscriber has one with each read.
pub(crate) struct LossLog {
    /// A subscription that conflates asks for outdated messages to be dropped, so only its gaps are losses.
    is_conflating: bool,
    started: Instant,
    throttle: Throttle,
}

impl LossLog {
    pub(crate) fn new(options: &Options) -> Self {
        Self {
            is_conflating: options.overflow == Some(Overflow::Conflate),
            started: Instant::now(),
            throttle: Throttle::default(),
        }
    }

    /// `read` counts the events of one read, and `totals` those of all reads.
    pub(crate) fn note(&self, backend: &'static str, read: Stats, totals: Stats) {
        let has_loss = read.gaps > 0 || (read.lost > 0 && !self.is_conflating);
        if has_loss && self.throttle.is_due(self.started.elapsed()) {
            tracing::error!(
                target: "patterns.pubsub", backend, lost = totals.lost, gaps = totals.gaps,
                "a subscription has lost messages"
            );
        }
    }
}

/// Logs that a publish has stopped waiting for a subscription with `Overflow::Block`.
#[cold]
pub(crate) fn log_excess(capacity: usize) {
    tracing::warn!(
        target: "patterns.pubsub", capacity,
        "a subscription exceeds its capacity, because the branches of a task seem to wait for each other; spawn a task for each"
    );
}

fn count(metric: &'static str, backend: &'static str, op: &'static str, outcome: &'static str, count: u64) {
    let labels = [(BACKEND, backend), (OP, op), (OUTCOME, outcome)];
    metrics::count_static(metric, &labels, count);
}
