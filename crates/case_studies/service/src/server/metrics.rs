//! Records the metrics of the process, and renders them for Prometheus.

use std::time::Duration;

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use backends::telemetry::metrics_0_25::{
    counter, describe_counter, describe_histogram, histogram, set_global_recorder,
};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use tokio::time::interval;

/// The upper bounds of the buckets of every histogram whose name ends in `seconds`.
const BUCKETS: [f64; 9] = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.5, 2.5];
/// How often samples are sorted into buckets. Otherwise they pile up until Prometheus requests them.
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

/// Installs the recorder of the process. Returns `None` if the program has another one.
pub(super) fn install() -> Result<Option<PrometheusHandle>, BuildError> {
    let recorder = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("seconds".to_owned()), &BUCKETS)?
        .build_recorder();

    let handle = recorder.handle();
    if set_global_recorder(recorder).is_err() {
        return Ok(None);
    }

    describe_counter!(
        "patterns.http.requests",
        "Responses, by the class of their status."
    );
    describe_histogram!("patterns.http.seconds", "Seconds until a response begins.");
    // Prometheus computes an increase from two values, so it would miss the first errors of a new counter.
    counter!("patterns.http.requests", "status" => "5xx").increment(0);

    tokio::spawn(run_upkeep(handle.clone()));
    Ok(Some(handle))
}

async fn run_upkeep(handle: PrometheusHandle) {
    let mut ticks = interval(UPKEEP_INTERVAL);
    loop {
        ticks.tick().await;
        handle.run_upkeep();
    }
}

/// Counts a response, and the time until it began.
pub(super) fn record(status: StatusCode, latency: Duration) {
    let class = match status.as_u16() / 100 {
        1 => "1xx",
        2 => "2xx",
        3 => "3xx",
        4 => "4xx",
        _ => "5xx",
    };

    counter!("patterns.http.requests", "status" => class).increment(1);
    histogram!("patterns.http.seconds").record(latency.as_secs_f64());
}

/// The response to `GET /metrics`.
pub(super) fn render(handle: &PrometheusHandle) -> Response {
    let headers = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    (headers, handle.render()).into_response()
}
