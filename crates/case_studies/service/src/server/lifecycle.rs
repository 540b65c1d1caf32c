//! The life of a server: it starts, waits or stands by, serves, and shuts down.

use std::{
    fmt,
    net::{Ipv4Addr, SocketAddr},
    sync::Arc,
};

use axum::Router;
use tokio::{
    net::TcpListener,
    sync::{oneshot, watch},
    task::JoinHandle,
    time::sleep,
};

use super::{
    Limits, ServerError, accept,
    handler::{Handler, HealthCheck, Phase, handle},
    log::SERVER_TARGET,
    metrics,
};
use crate::{Access, ownership::STANDBY_RETRY_DELAY};

/// The HTTP server of a service; see the [module](super) for an example.
///
/// It responds as soon as it has started, also while the service itself still waits for its storage. When it
/// is dropped, it shuts down in the background.
#[derive(Debug)]
pub struct Server {
    address: SocketAddr,
    handler: Arc<Handler>,
    /// The task that accepts connections. It shuts down when `shutdown` is dropped.
    task: JoinHandle<()>,
    shutdown: oneshot::Sender<()>,
    /// Whether the process has got `SIGTERM` or Ctrl-C.
    is_signalled: watch::Receiver<bool>,
}

impl Server {
    /// Starts to respond on `listener`. Requests get 503 until [`serve`](Self::serve) is called.
    ///
    /// It installs the handlers of `SIGTERM` and Ctrl-C, and a recorder of metrics unless the process has
    /// one. `access` guards `/metrics`.
    ///
    /// # Errors
    ///
    /// [`ServerError::Start`] if the listener has no address, or the recorder cannot be built.
    ///
    /// # Panics
    ///
    /// Panics outside of a Tokio runtime with I/O and time enabled.
    pub fn start(listener: TcpListener, access: Access, limits: Limits) -> Result<Self, ServerError> {
        // The first process of a container ignores signals that have no handler, so they get one early.
        let signal = backends::shutdown_signal();
        let (signal_sender, is_signalled) = watch::channel(false);
        tokio::spawn(async move {
            signal.await;
            signal_sender.send_replace(true);
        });

        let address = listener
            .local_addr()
            .map_err(|error| ServerError::Start(error.into()))?;
        let metrics = metrics::install().map_err(|error| ServerError::Start(error.into()))?;
        let handler = Arc::new(Handler::new(access, metrics));

        let router = Router::new().fallback(handle).with_state(Arc::clone(&handler));
        let (shutdown, on_shutdown) = oneshot::channel();
        // Nothing is ever sent. The future completes when the sender is dropped, so its error is
        // expected.
        let on_shutdown = Box::pin(async { drop(on_shutdown.await) });

        Ok(Self {
            address: local_address(address),
            handler,
            task: tokio::spawn(accept::serve(listener, router, limits, on_shutdown)),
            shutdown,
            is_signalled,
        })
    }

    /// The address by which this machine reaches the server.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.address
    }

    /// Who may use the service.
    #[must_use]
    pub fn access(&self) -> &Access {
        &self.handler.access
    }

    /// Responds with 503 from now on. `/readyz` and the log give the reason, such as
    /// `standing by: another process has the queue`.
    pub fn set_waiting(&self, reason: impl Into<Arc<str>>) {
        let reason = reason.into();
        self.handler.set_phase(Phase::Waiting(Arc::clone(&reason)));
        tracing::info!(target: SERVER_TARGET, address = %self.address, "{reason}");
    }

    /// Repeats `open` while another process has the data, and [waits](Self::set_waiting) with its error meanwhile.
    /// `is_locked` recognizes that error; see [`ownership::is_locked`](crate::ownership::is_locked).
    ///
    /// Cancel safe if `open` is.
    ///
    /// # Errors
    ///
    /// Returns all other errors of `open`.
    pub async fn stand_by<T, E: fmt::Display>(
        &self,
        mut open: impl AsyncFnMut() -> Result<T, E>,
        is_locked: fn(&E) -> bool,
    ) -> Result<T, E> {
        let mut last_reason = String::new();
        loop {
            let reason = match open().await {
                Err(error) if is_locked(&error) => format!("standing by: {error}"),
                result => return result,
            };

            // `set_waiting` logs the reason, so it is called only when that changes.
            if reason != last_reason {
                self.set_waiting(&*reason);
                last_reason = reason;
            }
            sleep(STANDBY_RETRY_DELAY).await;
        }
    }

    /// Returns the output of `work`, or drops it and returns `None` once the process has got `SIGTERM` or
    /// Ctrl-C.
    ///
    /// Cancel safe if `work` is.
    pub async fn unless_signalled<T>(&self, work: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            biased;
            () = wait_for_signal(self.is_signalled.clone()) => None,
            output = work => Some(output),
        }
    }

    /// Responds by `routes` from now on. `check_health` checks the storage, for `/readyz`.
    ///
    /// The server removes the path of the public URL from requests, and accepts those without it, too.
    pub fn serve<F>(&self, routes: Router, check_health: impl Fn() -> F + Send + Sync + 'static)
    where
        F: Future<Output = backends::Result<()>> + Send + 'static,
    {
        let check_health: HealthCheck = Arc::new(move || Box::pin(check_health()));
        self.handler.set_phase(Phase::Serving(routes, check_health));
        tracing::info!(target: SERVER_TARGET, "{} is ready", self.access().public_url());
    }

    /// Serves until the process gets `SIGTERM` or Ctrl-C, and then [closes](Self::close).
    ///
    /// If the future is dropped, the server shuts down in the background.
    ///
    /// # Errors
    ///
    /// [`ServerError::Ended`] if the task of the server has panicked.
    pub async fn run_until_signal(mut self) -> Result<(), ServerError> {
        tokio::select! {
            () = wait_for_signal(self.is_signalled.clone()) => self.close().await,
            result = &mut self.task => result.map_err(|error| ServerError::Ended(error.into())),
        }
    }

    /// Accepts no more requests, and finishes responses in progress for at most three seconds.
    ///
    /// If the future is dropped, the shutdown continues in the background.
    ///
    /// # Errors
    ///
    /// [`ServerError::Ended`] if the task of the server has panicked.
    pub async fn close(self) -> Result<(), ServerError> {
        // Dropping the sender tells the task to shut down.
        drop(self.shutdown);
        self.task.await.map_err(|error| ServerError::Ended(error.into()))
    }
}

/// The address by which this machine reaches a listener: `127.0.0.1` if that listens on all addresses.
#[must_use]
pub fn local_address(mut bound: SocketAddr) -> SocketAddr {
    if bound.ip().is_unspecified() {
        bound.set_ip(Ipv4Addr::LOCALHOST.into());
    }
    bound
}

async fn wait_for_signal(mut is_signalled: watch::Receiver<bool>) {
    // The sender is dropped early only when the runtime ends.
    let _ = is_signalled.wait_for(|is_signalled| *is_signalled).await;
}
