//! [access]: crate::Access
//! [followed]: crate::Followed
//! [list]: crate::list
//! [openapi]: crate::openapi
//! [ownership]: crate::ownership
//! [page]: crate::page
//! [problem]: crate::Problem
//! [request]: crate::request
//! [response]: crate::response
//! [server]: crate::server
// The example in the README needs the feature.
#![cfg_attr(feature = "http", doc = include_str!("../README.md"))]
#![cfg_attr(
    not(feature = "http"),
    doc = "\nWhat the example services share. Most of it needs the feature `http`."
)]
#![cfg_attr(docsrs, feature(doc_cfg))]

#[doc(hidden)]
pub mod __private;
#[cfg(feature = "http")]
mod access;
#[cfg(feature = "http")]
mod excerpt;
mod followed;
#[cfg(feature = "http")]
pub mod list;
#[cfg(feature = "http")]
mod login;
#[cfg(feature = "http")]
mod logins;
mod name;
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
mod problem_pages;
#[cfg(feature = "http")]
mod public_url;
#[cfg(feature = "http")]
pub mod request;
#[cfg(feature = "http")]
pub mod response;
mod search_text;
#[cfg(feature = "server")]
pub mod server;
#[cfg(feature = "http")]
mod tokens;

#[cfg(feature = "http")]
pub use access::{Access, Permit};
#[doc(inline)]
pub use backends::__private::quote;
pub use followed::{Followed, Follower, Update};
#[cfg(feature = "http")]
pub use logins::Login;
pub use name::{resolve_name, trim_name};
#[cfg(feature = "http")]
pub use problem::Problem;
#[cfg(feature = "http")]
pub use public_url::PublicUrl;
pub use search_text::SearchText;
#[cfg(feature = "http")]
pub use tokens::{Caller, Role, Tokens};
