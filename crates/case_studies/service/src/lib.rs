//! The parts that the HTTP services of all case studies share. Feature `http`.
//!
//! | | |
//! |---|---|
//! | [`PublicUrl`] | the URL by which browsers and programs reach a service |
//! | [`Tokens`] | the secret tokens of a service, with the names and roles of their owners |
//! | [`Access`] | decides who may send a request, and limits guesses |
//! | [`Problem`] | an error response |
//!
//! ```
//! # #[cfg(feature = "http")] {
//! use axum::{Extension, Router, routing::get};
//! use service::{Access, Permit, PublicUrl, Role, Tokens};
//!
//! let tokens = Tokens::parse("ann 6fd1c0a8f1e94d0b  read\nshop 0e5d1f7c66aa4d3c  read write")?;
//! let access = Access::new(PublicUrl::parse("https://example.com/boards")?, "boards-token").tokens(tokens);
//! let hello = get(async |Extension(permit): Extension<Permit>| format!("Hello {}\n", permit.owner));
//! let routes = Router::new().route("/", hello);
//! let router: Router = access.guard(routes, Role::Read, Role::Write).merge(access.login("Boards"));
//! # }
//! # Ok::<(), backends::Error>(())
//! ```

#[cfg(feature = "http")]
mod access;
mod excerpt;
mod followed;
#[cfg(feature = "http")]
mod login;
#[cfg(feature = "http")]
pub mod openapi;
#[cfg(feature = "http")]
mod origin;
pub mod ownership;
#[cfg(feature = "http")]
pub mod page;
#[cfg(feature = "http")]
mod problem;
#[cfg(feature = "http")]
mod public_url;
#[cfg(feature = "http")]
pub mod request;
#[cfg(feature = "http")]
pub mod response;
#[cfg(feature = "table")]
pub mod table;
#[cfg(feature = "http")]
mod tokens;

#[cfg(feature = "http")]
pub use access::{Access, Permit};
pub use excerpt::quote;
pub use followed::{Followed, Follower, News};
#[cfg(feature = "http")]
pub use problem::Problem;
#[cfg(feature = "http")]
pub use public_url::PublicUrl;
#[cfg(feature = "http")]
pub use tokens::{Caller, Role, Tokens};
