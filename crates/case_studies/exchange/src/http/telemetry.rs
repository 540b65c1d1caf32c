//! The counter `patterns.exchange.requests`, which needs the feature `metrics-0_25`.

use backends::telemetry::OUTCOME;

cfg_select! {
    feature = "metrics-0_25" => { use backends::__private::metrics::enabled as metrics; }
    _ => { use backends::__private::metrics::disabled as metrics; }
}

const REQUESTS: &str = "patterns.exchange.requests";

/// Gives the counter its help text.
pub(super) fn describe_requests() {
    metrics::describe_counter(REQUESTS, "Orders, changes and cancellations, by outcome.");
}

/// Counts the requests of a batch.
pub(super) fn count_requests(accepted: u64, refused: u64) {
    for (outcome, requests) in [("accepted", accepted), ("refused", refused)] {
        metrics::count(REQUESTS, &[(OUTCOME, outcome)], requests);
    }
}
