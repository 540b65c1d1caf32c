use std::{
    convert::Infallible,
    io, mem,
    net::{IpAddr, Ipv4Addr, SocketAddr},
    sync::Arc,
};

use anyhow::Context;
use axum::{
    Router,
    extract::{Request, State},
    http::{StatusCode, Uri, uri::PathAndQuery},
    response::{IntoResponse, Response},
};
use backends::{BoxFuture, Error, Result};
use metrics_exporter_prometheus::PrometheusHandle;
use parking_lot::{Mutex, RwLock};
use service::{Access, Problem, Role};
use tokio::{
    sync::{oneshot, watch},
    task::JoinHandle,
    time::{Duration, Instant, interval, sleep},
};
use tower_service::Service as _;

use crate::{Service, ServiceArgs, http, metrics};

/// The HTTP server of a service. It answers as soon as it has started, also while the service itself still
/// waits.
#[derive(Debug)]
pub struct Server {
    address: SocketAddr,
    shared: Arc<ServerState>,
    serving: JoinHandle<anyhow::Result<()>>,
    end: oneshot::Sender<()>,
    /// Whether the process has got `SIGTERM` or Ctrl-C.
    is_asked_to_end: watch::Receiver<bool>,
}

#[derive(Debug)]
struct ServerState {
    access: Access,
    metrics: Option<PrometheusHandle>,
    phase: RwLock<Phase>,
    failures: Mutex<Failures>,
}

/// Why requests failed. One line is logged at once, and then at most one in each [`QUIET`].
#[derive(Debug, Default)]
struct Failures {
    logged: Option<Instant>,
    /// Requests that have failed since then.
    since: u64,
    /// Whether `/readyz` has reported a failure last.
    is_unready: bool,
}

/// The time between two lines about requests that fail.
const QUIET: Duration = Duration::from_secs(10);

/// The time between two attempts to get data that another process has locked.
const STANDBY_PAUSE: Duration = Duration::from_millis(500);

/// What the server answers with.
#[derive(Clone)]
enum Phase {
    Waiting(Arc<str>),
    Serving(Router, Health),
}

/// Checks the storage of a service.
type Health = Arc<dyn Fn() -> BoxFuture<'static, Result<()>> + Send + Sync>;

impl Server {
    /// Starts the log, reads the flags, and listens. Requests get 503 until [`serve`](Self::serve) is called.
    ///
    /// A service that listens beyond this machine without tokens logs a warning that says what is open.
    ///
    /// # Errors
    ///
    /// Returns an error for wrong flags, a file of tokens that cannot be read, and an address that is in use.
    pub fn start<'a>(args: &'a ServiceArgs, service: &'a Service) -> BoxFuture<'a, anyhow::Result<Self>> {
        Box::pin(Self::listen(args, service))
    }

    async fn listen(args: &ServiceArgs, service: &Service) -> anyhow::Result<Self> {
        args.log.start();
        // The first process of a container ignores signals that have no handler, so this one is there from
        // the beginning.
        let (ask, is_asked_to_end) = watch::channel(false);
        let asked = http::asked_to_end();
        binkit::spawn(async move {
            asked.await;
            ask.send_replace(true);
        });

        let listener = http::listen("--listen", args.listen).await?;
        let listens = listener.local_addr()?;

        let mut address = listens;
        if address.ip().is_unspecified() {
            address.set_ip(IpAddr::V4(Ipv4Addr::LOCALHOST));
        }

        let access = args.access(service, address)?;
        if access.is_open() && !listens.ip().is_loopback() {
            tracing::warn!(
                "every client that reaches {listens} can {}; restrict this with --tokens",
                service.open
            );
        }

        let phase = RwLock::new(Phase::Waiting("the service is starting".into()));
        let shared = Arc::new(ServerState {
            access,
            metrics: metrics::start()?,
            phase,
            failures: Mutex::default(),
        });

        if let Some(metrics) = shared.metrics.clone() {
            let mut ticks = interval(metrics::UPKEEP);
            binkit::spawn(async move {
                loop {
                    ticks.tick().await;
                    metrics.run_upkeep();
                }
            });
        }

        let (end, ended) = oneshot::channel();
        let router = Router::new().fallback(answer).with_state(Arc::clone(&shared));

        let serving = binkit::spawn(http::serve(
            listener,
            router,
            Box::pin(async { drop(ended.await) }),
        ));

        Ok(Self {
            address,
            shared,
            serving,
            end,
            is_asked_to_end,
        })
    }

    /// The address by which this machine reaches the server.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Who may use the service, as the flags say.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.shared.access
    }

    /// Answers with 503 and this reason from now on, such as `standing by: another process has the queue`.
    pub fn wait_for(&self, reason: impl Into<Arc<str>>) {
        let reason = reason.into();
        *self.shared.phase.write() = Phase::Waiting(Arc::clone(&reason));
        tracing::info!(address = %self.address, "{reason}");
    }

    /// Repeats `open` while it fails because another process has locked a file, and answers with 503 and that
    /// reason meanwhile.
    ///
    /// # Errors
    ///
    /// Returns all other errors of `open`.
    pub async fn stand_by<T>(&self, mut open: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
        let mut told = String::new();
        loop {
            let error = match open().await {
                Err(error) if is_locked(&error) => error,
                opened => return opened,
            };

            let reason = format!("standing by: {error}");
            if reason != told {
                self.wait_for(&*reason);
                told = reason;
            }

            sleep(STANDBY_PAUSE).await;
        }
    }

    /// Returns the result of `work`, or `None` as soon as the process has got `SIGTERM` or Ctrl-C.
    pub async fn unless_asked<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = asked(self.is_asked_to_end.clone()) => None,
            done = work => Some(done),
        }
    }

    /// Answers with `routes` from now on. `health` checks the storage, for `/readyz`.
    ///
    /// The server removes the path of the public URL from requests, and accepts those without it, too.
    pub fn serve<F>(&self, routes: Router, health: impl Fn() -> F + Send + Sync + 'static)
    where
        F: Future<Output = Result<()>> + Send + 'static,
    {
        *self.shared.phase.write() = Phase::Serving(routes, Arc::new(move || Box::pin(health())));
        tracing::info!("{} is ready", self.access().public_url());
    }

    /// Serves until the process gets `SIGTERM` or Ctrl-C, and then [closes](Self::close).
    ///
    /// # Errors
    ///
    /// Returns an error if the listener fails.
    pub async fn until_asked(mut self) -> anyhow::Result<()> {
        tokio::select! {
            () = asked(self.is_asked_to_end.clone()) => self.close().await,
            served = &mut self.serving => served.context("the server has ended")?,
        }
    }

    /// Accepts no more requests, and finishes responses in progress for at most three seconds.
    ///
    /// # Errors
    ///
    /// Returns an error if the listener has failed.
    pub async fn close(self) -> anyhow::Result<()> {
        let _ = self.end.send(());
        self.serving.await.context("the server has ended")?
    }
}

async fn asked(mut is_asked: watch::Receiver<bool>) {
    // The sender is dropped early only when the runtime ends.
    let _ = is_asked.wait_for(|is_asked| *is_asked).await;
}

fn is_locked(error: &anyhow::Error) -> bool {
    let mut causes = error
        .chain()
        .filter_map(|cause| cause.downcast_ref::<io::Error>());
    causes.any(|cause| cause.kind() == io::ErrorKind::WouldBlock)
}

async fn answer(State(shared): State<Arc<ServerState>>, mut request: Request) -> Response {
    strip(request.uri_mut(), shared.access.public_url().path());
    let phase = || shared.phase.read().clone();

    match request.uri().path() {
        "/healthz" => return "ok\n".into_response(),
        "/readyz" => return phase().ready(&shared.failures).await,
        "/metrics" => {
            if let Some(metrics) = &shared.metrics {
                let permit = shared.access.permit(&request, Role::Read);
                return permit.map_or_else(IntoResponse::into_response, |_| metrics::answer(metrics));
            }
        }
        _ => {}
    }

    let began = Instant::now();
    let response = match phase() {
        Phase::Waiting(reason) => Problem::unavailable(&*reason).into_response(),
        Phase::Serving(mut routes, _) => {
            let Ok::<_, Infallible>(response) = routes.call(request).await;
            response
        }
    };

    if response.status().is_server_error()
        && let Some(cause) = response.extensions().get::<Arc<Error>>()
    {
        shared.failures.lock().log(cause);
    }

    metrics::record(response.status(), began);
    response
}

impl Failures {
    fn log(&mut self, cause: &Error) {
        self.since += 1;

        if self.logged.is_none_or(|logged| logged.elapsed() >= QUIET) {
            tracing::warn!(requests = self.since, "requests fail: {cause}");
            *self = Self {
                logged: Some(Instant::now()),
                since: 0,
                ..*self
            };
        }
    }
}

impl Phase {
    async fn ready(self, failures: &Mutex<Failures>) -> Response {
        match self {
            Self::Waiting(reason) => Problem::unavailable(&*reason).into_response(),
            Self::Serving(_, health) => match health().await {
                Ok(()) => {
                    if mem::take(&mut failures.lock().is_unready) {
                        tracing::info!("ready again");
                    }
                    (StatusCode::OK, "ok\n").into_response()
                }
                Err(error) => {
                    failures.lock().is_unready = true;
                    tracing::warn!("not ready: {error}");
                    Problem::unavailable("the storage does not answer").into_response()
                }
            },
        }
    }
}

impl std::fmt::Debug for Phase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Waiting(reason) => write!(f, "Waiting({reason})"),
            Self::Serving(..) => f.write_str("Serving"),
        }
    }
}

/// Removes the path of the public URL from that of a request, for proxies that pass it on.
fn strip(uri: &mut Uri, path: &str) {
    if path.is_empty() {
        return;
    }

    let Some(rest) = uri
        .path_and_query()
        .and_then(|all| all.as_str().strip_prefix(path))
    else {
        return;
    };

    let rest = match rest.as_bytes().first() {
        Some(b'/') => rest.to_owned(),
        None | Some(b'?') => format!("/{rest}"),
        Some(_) => return,
    };

    if let Ok(rest) = PathAndQuery::try_from(rest) {
        let mut parts = mem::take(uri).into_parts();
        parts.path_and_query = Some(rest);
        // The parts of a valid URI with another path are valid.
        *uri = Uri::from_parts(parts).unwrap_or_default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_path_of_the_public_url_is_removed_where_it_stands() {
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
            strip(&mut uri, "/go");
            assert_eq!(uri, expected);
        }
    }
}
