//! Handles every request of a server: `/healthz`, `/readyz` and `/metrics` itself, and all others by the
//! routes of the service, once that is ready.

use std::{
    convert::Infallible,
    fmt, mem,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use axum::{
    Router,
    extract::{Request, State},
    http::{Uri, uri::PathAndQuery},
    response::{IntoResponse, Response},
};
use backends::{BoxFuture, Error, Result};
use metrics_exporter_prometheus::PrometheusHandle;
use parking_lot::RwLock;
use tokio::time::Instant;
use tower_service::Service;

use super::{
    log::{SERVER_TARGET, Throttle},
    metrics,
};
use crate::{Access, Problem, Role, problem_pages::PageRequest};

/// What clients are told while the service waits. The reason may name processes and paths, which are for operators.
const NOT_READY: &str = "the service is not ready; try again in a moment";

/// The state that all requests share.
#[derive(Debug)]
pub(super) struct Handler {
    pub(super) access: Access,
    /// `None` if the program has a recorder of its own.
    metrics: Option<PrometheusHandle>,
    phase: RwLock<Phase>,
    /// Limits how often failed requests are logged. Each line has the number of requests that it
    /// stands for.
    failure_log: Throttle,
    /// Whether the last check of the storage has failed.
    is_unready: AtomicBool,
}

/// Whether the service handles requests yet.
#[derive(Clone)]
pub(super) enum Phase {
    /// Requests get a 503, and `/readyz` gives this reason.
    Waiting(Arc<str>),
    Serving(Router, HealthCheck),
}

/// Checks the storage of a service.
pub(super) type HealthCheck = Arc<dyn Fn() -> BoxFuture<'static, Result<()>> + Send + Sync>;

impl Handler {
    pub(super) fn new(access: Access, metrics: Option<PrometheusHandle>) -> Self {
        Self {
            access,
            metrics,
            phase: RwLock::new(Phase::Waiting("the service is starting".into())),
            failure_log: Throttle::default(),
            is_unready: AtomicBool::new(false),
        }
    }

    pub(super) fn set_phase(&self, phase: Phase) {
        *self.phase.write() = phase;
    }

    fn phase(&self) -> Phase {
        self.phase.read().clone()
    }

    /// The response to `GET /readyz`.
    async fn readiness(&self) -> Response {
        let health = match self.phase() {
            Phase::Waiting(reason) => return Problem::unavailable(&*reason).into_response(),
            Phase::Serving(_, check_health) => check_health().await,
        };

        let was_unready = self.is_unready.swap(health.is_err(), Ordering::Relaxed);
        if let Err(error) = health {
            tracing::warn!(target: SERVER_TARGET, "not ready: {error}");
            return Problem::unavailable("the storage does not answer").into_response();
        }

        if was_unready {
            tracing::info!(target: SERVER_TARGET, "the service is ready again");
        }
        "ok\n".into_response()
    }

    /// Passes a request to the service, counts the response, and logs why it failed.
    async fn call_service(&self, request: Request) -> Response {
        let start = Instant::now();
        let page = PageRequest::of(&request);
        let response = match self.phase() {
            Phase::Waiting(_) => Problem::unavailable(NOT_READY).into_response(),
            Phase::Serving(mut routes, _) => {
                let Ok::<_, Infallible>(response) = routes.call(request).await;
                response
            }
        };

        // A `Problem` hides its cause from the client, and attaches it to the response.
        if response.status().is_server_error()
            && let Some(cause) = response.extensions().get::<Arc<Error>>()
            && let Some(requests) = self.failure_log.record_event()
        {
            tracing::warn!(target: SERVER_TARGET, requests, "requests fail: {cause}");
        }

        metrics::record(response.status(), start.elapsed());
        match page {
            Some(page) => page.show(&self.access, response),
            None => response,
        }
    }
}

pub(super) async fn handle(State(handler): State<Arc<Handler>>, mut request: Request) -> Response {
    strip_prefix(request.uri_mut(), handler.access.public_url().path());

    match (request.uri().path(), &handler.metrics) {
        ("/healthz", _) => "ok\n".into_response(),
        ("/readyz", _) => handler.readiness().await,
        ("/metrics", Some(recorder)) => match handler.access.permit(&request, Role::Read) {
            Ok(_) => metrics::render(recorder),
            Err(problem) => problem.into_response(),
        },
        _ => handler.call_service(request).await,
    }
}

/// Removes the path of the public URL from that of a request, for proxies that pass it on.
fn strip_prefix(uri: &mut Uri, prefix: &str) {
    if prefix.is_empty() {
        return;
    }
    let Some(original) = uri.path_and_query() else {
        return;
    };
    let Some(after_prefix) = original.as_str().strip_prefix(prefix) else {
        return;
    };

    let stripped = match after_prefix.as_bytes().first() {
        Some(b'/') => after_prefix.to_owned(),
        None | Some(b'?') => format!("/{after_prefix}"),
        // The prefix ends within a segment, as `/go` does in `/gone`.
        Some(_) => return,
    };

    if let Ok(stripped) = PathAndQuery::try_from(stripped) {
        let mut parts = mem::take(uri).into_parts();
        parts.path_and_query = Some(stripped);
        // The parts of a valid URI with another path are valid.
        *uri = Uri::from_parts(parts).unwrap_or_default();
    }
}

impl fmt::Debug for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Waiting(reason) => write!(f, "Waiting({reason})"),
            Self::Serving(..) => f.write_str("Serving"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_public_path_is_stripped_only_as_whole_leading_segments() {
        for (uri, expected) in [
            ("/go/abc?x=1", "/abc?x=1"),
            ("/go", "/"),
            ("/go?x=1", "/?x=1"),
            ("/go/", "/"),
            ("/gone", "/gone"),
            ("/abc", "/abc"),
            ("http://example.com/go/abc", "http://example.com/abc"),
        ] {
            let mut uri: Uri = uri.parse().unwrap();
            strip_prefix(&mut uri, "/go");
            assert_eq!(uri, expected);
        }
    }
}
