//! [`cached.rs`]: ../src/url_shortener/cached.rs.html
//! [`http.rs`]: ../src/url_shortener/http.rs.html
//! [`relay.rs`]: ../src/url_shortener/relay.rs.html
//! [`docs/durability.md`]: #
//! [`docs/services.md`]: #
//!
#![doc = include_str!("../README.md")]
//!
//! ## How a request travels
//!
//! [`Shortener::create`] checks a URL with [`Target`] and passes it to the [`backend::Store`], which
//! takes the next number; [`Numbering`] turns the number into a code. A redirect looks the code up with
//! [`Shortener::find`], and reports the visit to [`Shortener::clicked`], which puts it into a bounded queue.
//! [`Shortener::flush`] moves the queue to the [`backend::ClickStore`] in batches, each of which
//! counts once.

#![cfg_attr(docsrs, feature(doc_cfg))]

pub mod backend;
#[cfg(feature = "cache")]
mod cached;
mod clicks;
mod code;
#[cfg(any(feature = "redis", feature = "scylla"))]
mod concurrent;
mod details;
#[cfg(feature = "disk")]
mod disk;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
#[cfg(feature = "http")]
pub mod http;
mod memory;
mod numbering;
mod open;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "redis")]
mod redis;
mod relay;
#[cfg(any(feature = "disk", feature = "postgres", feature = "redis"))]
mod rewind;
#[cfg(feature = "scylla")]
mod scylla;
mod shortener;
mod store;
mod system;
mod target;
mod thread_shard;
mod words;

#[cfg(feature = "cache")]
pub use cached::Cached;
pub use clicks::{ClickTotals, Clicks, Referrer};
pub use code::Code;
pub use details::{DetailedLink, Details};
#[cfg(feature = "disk")]
pub use disk::DiskStore;
pub use memory::Memory;
pub use numbering::{Key, Numbering};
pub use open::open;
pub use relay::{ClickWorker, Relay};
pub use shortener::{Builder, CreateError, CreateRequest, Edit, Shortener};
pub use store::{Created, DynStore, IdempotencyKey, Link};
pub use target::{InvalidUrl, Target};

#[cfg(feature = "postgres")]
pub use self::postgres::PostgresStore;
#[cfg(feature = "redis")]
pub use self::redis::RedisStore;
#[cfg(feature = "scylla")]
pub use self::scylla::CqlStore;
