//! Starts the server of the `service` crate as the flags say, and turns its errors into those of a binary.

use std::{net::SocketAddr, sync::Arc};

use anyhow::Context;
use axum::Router;
use backends::{Backend, BoxFuture};
use service::{
    Access, ownership,
    server::{self, Limits},
};

use crate::{Service, ServiceArgs, http};

/// The HTTP server of a service. It responds as soon as it has started, also while the service itself still
/// waits. [`service::server::Server`] documents what its methods do in detail.
#[derive(Debug)]
pub struct Server(server::Server);

impl Server {
    /// Starts the log, reads the flags, and listens. Requests get 503 until [`serve`](Self::serve) is called.
    ///
    /// # Errors
    ///
    /// Returns an error for wrong flags, a file of tokens that cannot be read, and an address that is in use.
    /// Flags are also wrong if they let other machines reach the service without `--tokens`, or put it behind TLS
    /// without `--trust-proxy`.
    pub fn start<'a>(args: &'a ServiceArgs, service: &'a Service) -> BoxFuture<'a, anyhow::Result<Self>> {
        // Boxed, so that it is compiled once, in this crate, for all binaries.
        Box::pin(Self::listen(args, service))
    }

    async fn listen(args: &ServiceArgs, service: &Service) -> anyhow::Result<Self> {
        args.check_exposure(service)?;
        args.log.start();

        let listener = http::listen("--listen", args.listen).await?;
        let bound = listener.local_addr()?;
        let access = args.access(service, server::local_address(bound))?;
        Ok(Self(server::Server::start(listener, access, Limits::default())?))
    }

    /// The address by which this machine reaches the server.
    #[must_use]
    pub const fn address(&self) -> SocketAddr {
        self.0.address()
    }

    /// Who may use the service, as the flags say.
    #[must_use]
    pub fn access(&self) -> &Access {
        self.0.access()
    }

    /// Keeps the logins beside the data of the service, which has this `name`. Call it after any stand-by, and before
    /// [`serve`](Self::serve). Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the errors of [`Access::store_logins`].
    pub async fn store_logins(&self, backend: &Backend, name: &str) -> anyhow::Result<()> {
        let stored = self.access().store_logins(backend, name).await;
        stored.context("the logins cannot be opened")
    }

    /// Responds with 503 from now on. `/readyz` and the log give the reason, such as
    /// `standing by: another process has the queue`.
    pub fn wait_for(&self, reason: impl Into<Arc<str>>) {
        self.0.set_waiting(reason);
    }

    /// Repeats `open` while it fails because another process has locked a file, and [waits](Self::wait_for) for
    /// that reason meanwhile. Cancel safe if `open` is.
    ///
    /// # Errors
    ///
    /// Returns all other errors of `open`.
    pub async fn stand_by<T>(&self, open: impl AsyncFnMut() -> anyhow::Result<T>) -> anyhow::Result<T> {
        self.0
            .stand_by(open, |error| ownership::is_locked(error.as_ref()))
            .await
    }

    /// Returns the output of `work`, or `None` once the process has got `SIGTERM` or Ctrl-C. Cancel safe if
    /// `work` is.
    pub fn unless_asked<T>(&self, work: impl Future<Output = T>) -> impl Future<Output = Option<T>> {
        self.0.unless_signalled(work)
    }

    /// Responds by `routes` from now on. `check_health` checks the storage, for `/readyz`.
    pub fn serve<F>(&self, routes: Router, check_health: impl Fn() -> F + Send + Sync + 'static)
    where
        F: Future<Output = backends::Result<()>> + Send + 'static,
    {
        self.0.serve(routes, check_health);
    }

    /// Serves until the process gets `SIGTERM` or Ctrl-C, and then [closes](Self::close). If the future is
    /// dropped, the server shuts down in the background.
    ///
    /// # Errors
    ///
    /// Returns an error if the task of the server has panicked.
    pub async fn until_asked(self) -> anyhow::Result<()> {
        Ok(self.0.run_until_signal().await?)
    }

    /// Accepts no more requests, and finishes responses in progress for at most three seconds. If the future
    /// is dropped, the shutdown continues in the background.
    ///
    /// # Errors
    ///
    /// Returns an error if the task of the server has panicked.
    pub async fn close(self) -> anyhow::Result<()> {
        Ok(self.0.close().await?)
    }
}
