//! The flags that the binaries share when they run as a service. They configure [`service::server`], which
//! has health, metrics and logs.
//!
//! ```no_run
//! use axum::{Router, routing::get};
//! use servicekit::{Server, Service, ServiceArgs};
//!
//! const SERVICE: Service = Service {
//!     title: "Boards",
//!     name: "boards",
//!     folder: "out/boards",
//!     cookie: "boards-token",
//!     open: "change all points",
//!     servers: &["redis"],
//! };
//!
//! # async fn run(args: &ServiceArgs) -> anyhow::Result<()> {
//! let server = Server::start(args, &SERVICE).await?; // responds from now on, with 503
//! let Some(backend) = server.unless_asked(args.open(&SERVICE)).await.transpose()? else { return server.close().await };
//! server.store_logins(&backend, args.name(&SERVICE)).await?;
//! let routes = Router::new().route("/", get(async || "Hello\n"));
//! server.serve(routes, move || {
//!     let backend = backend.clone();
//!     async move { backend.health().await }
//! });
//! server.until_asked().await?; // SIGTERM or Ctrl-C; finishes responses in progress
//! # Ok(())
//! # }
//! ```

mod args;
pub mod http;
mod log;
mod server;

pub use args::ServiceArgs;
pub use log::LogFormat;
pub use server::Server;

/// Why a command that sends requests to a running service refuses `--backend`.
pub const BACKEND_OF_CLIENT: &str = "--backend: the service has its own storage; name the service with --url";

/// The target for messages of a binary that its operators always see, such as
/// `tracing::info!(target: servicekit::LOG, ..)`. Of other targets, only warnings and errors are logged.
pub const LOG: &str = service::server::LOG_TARGET;

/// What the service of a binary is called, and its defaults.
#[derive(Clone, Copy, Debug)]
pub struct Service {
    /// The title of its pages.
    pub title: &'static str,
    /// The name of its data on a server, unless `--name` is given.
    pub name: &'static str,
    /// The directory of its data, unless `--data` or `--backend` is given.
    pub folder: &'static str,
    /// The cookie that keeps a login in the browser.
    pub cookie: &'static str,
    /// What anyone may do with `--tokens none`, such as `create, see and remove all links`.
    pub open: &'static str,
    /// The servers that can store its data, by their names in URLs. Without any, `--backend` takes only
    /// `memory:`.
    pub servers: &'static [&'static str],
}
