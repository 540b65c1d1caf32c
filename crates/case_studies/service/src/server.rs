//! The HTTP server of a service in production: health, readiness, metrics, stand-by and shutdown. Feature
//! `server`.
//!
//! ```no_run
//! use axum::{Router, routing::get};
//! use service::server::{Limits, LogFormat, Server, listen};
//! use service::{Access, PublicUrl};
//!
//! # async fn run() -> Result<(), Box<dyn std::error::Error>> {
//! LogFormat::Json.init(&[]);
//! let listener = listen("127.0.0.1:8090".parse()?).await?;
//! let access = Access::new(PublicUrl::parse("http://127.0.0.1:8090")?, "boards-token");
//! let server = Server::start(listener, access, Limits::default())?; // responds from now on, with 503
//!
//! let routes = Router::new().route("/", get(async || "Hello\n"));
//! server.serve(routes, async || Ok(()));
//! server.run_until_signal().await?;
//! # Ok(())
//! # }
//! ```
//!
//! | path | response |
//! |---|---|
//! | `/healthz` | 200 as long as the process responds |
//! | `/readyz` | 200 if the service and its storage can handle requests, otherwise 503 with the reason |
//! | `/metrics` | counts for Prometheus; needs the role `read` |
//! | all others | the service, or 503 while it waits. A browser gets a page for each error |
//!
//! # How a request travels
//!
//! [`serve`] accepts the connection within its [`Limits`], and runs it on a task of its own. The [`Server`]
//! removes the path of the public URL from the request, and responds to the three paths above. It passes all
//! other requests to the routes of the service, counts their responses, and logs the causes of failures.
//!
//! There, a request passes through the `openapi` layer and `Access::guard` before it reaches your handler. If
//! the handler fails, the server logs the cause and hides it from the client.

mod accept;
mod connections;
mod error;
mod handler;
mod lifecycle;
mod limits;
mod log;
mod metrics;
mod slow_clients;

pub use accept::{listen, serve};
pub use error::ServerError;
pub use lifecycle::{Server, local_address};
pub use limits::Limits;
pub use log::{LOG_TARGET, LogFormat};
