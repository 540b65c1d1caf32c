//! Counts for Prometheus.

use std::time::Duration;

use axum::{
    http::{StatusCode, header},
    response::{IntoResponse, Response},
};
use backends::telemetry::metrics::{counter, histogram, set_global_recorder};
use metrics_exporter_prometheus::{BuildError, Matcher, PrometheusBuilder, PrometheusHandle};
use tokio::time::Instant;

/// How often what was measured is put into buckets. Nothing else does so between requests for the metrics.
pub(crate) const UPKEEP: Duration = Duration::from_secs(5);

/// Installs the recorder. Returns `None` if the program has another one.
pub(crate) fn start() -> Result<Option<PrometheusHandle>, BuildError> {
    const SECONDS: [f64; 9] = [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.1, 0.5, 2.5];

    let seconds = Matcher::Suffix("seconds".to_owned());
    let recorder = PrometheusBuilder::new()
        .set_buckets_for_metric(seconds, &SECONDS)?
        .build_recorder();
    let handle = recorder.handle();
    Ok(set_global_recorder(recorder).is_ok().then_some(handle))
}

/// Counts a response, and the time until it began.
pub(crate) fn record(status: StatusCode, began: Instant) {
    let class = match status.as_u16() / 100 {
        1 => "1xx",
        2 => "2xx",
        3 => "3xx",
        4 => "4xx",
        _ => "5xx",
    };

    counter!("patterns.http.requests", "status" => class).increment(1);
    histogram!("patterns.http.seconds").record(began.elapsed().as_secs_f64());
}

pub(crate) fn answer(handle: &PrometheusHandle) -> Response {
    let headers = [(header::CONTENT_TYPE, "text/plain; version=0.0.4; charset=utf-8")];
    (headers, handle.render()).into_response()
}
