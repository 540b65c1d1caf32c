// The README links to files. These targets replace its own, because the first definition of a link wins.
#![doc = include_str!("doc_links.txt")]
// The examples of the README need these features.
#![cfg_attr(any(not(doctest), all(feature = "axum", feature = "fallback", feature = "lease", feature = "redis", feature = "semaphore", feature = "wait")), doc = include_str!("../README.md"))]
//!
//! ## How a request travels
//!
//! [`RateLimiter`] passes the key and its [`Limit`] to a store. [`Memory`] looks up the key's state, applies
//! the algorithm, and writes the new state with a compare-and-swap. Each algorithm is a pure function, called
//! a rule. [`Algorithm`] describes them.
//!
//! The asynchronous calls go through the trait [`Store`]. Redis runs the same rule as a Lua script.
//! `CqlStore` and `PostgresStore` run it between a read and a conditional write. On Redis and PostgreSQL,
//! concurrent requests share a call to the server.
//!
//! ## Files in the repository
//!
//! The pages in `docs/` are not part of this documentation. Nor are the examples, Lua scripts and SQL files,
//! which are below `crates/rate_limiter/`. The README there links to each.
#![cfg_attr(docsrs, feature(doc_cfg))]

#[cfg(doctest)]
#[doc = include_str!("../../../README.md")]
mod readme {}

#[doc(hidden)]
pub mod __private;
mod algorithm;
mod answer;
pub mod backend;
mod balance;
mod bucket;
#[cfg(feature = "conformance")]
pub mod conformance;
pub mod connection;
mod decision;
mod direct;
#[cfg(any(feature = "redis", feature = "scylla"))]
mod durability;
#[cfg(any(test, fuzzing, feature = "scylla", feature = "postgres"))]
mod encoding;
#[cfg(feature = "fallback")]
pub mod fallback;
mod fixed_window;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod gcra;
mod keyed;
mod leaky_bucket;
#[cfg(feature = "lease")]
pub mod lease;
mod limit;
mod limiter;
mod memory;
mod meter;
mod open;
mod plan;
#[cfg(feature = "postgres")]
mod postgres;
#[cfg(feature = "postgres")]
mod queue;
mod quota;
#[cfg(feature = "redis")]
pub mod redis;
mod reexports;
mod refusal;
mod reservation;
#[cfg(feature = "http")]
mod response;
mod rule;
#[cfg(feature = "scylla")]
pub mod scylla;
#[cfg(feature = "semaphore")]
#[cfg_attr(
    not(any(feature = "redis", feature = "postgres")),
    expect(dead_code, reason = "only servers need a keeper")
)]
mod semaphore;
mod sliding_window_counter;
mod sliding_window_log;
mod store;
mod sync;
mod tally;
mod telemetry;
mod token_bucket;
#[cfg(feature = "tower")]
pub mod tower;
#[cfg(feature = "wait")]
mod wait;
mod window;

use backend::{BatchStore, BucketState, Capability, LimitState, Request, Response, Rule, State};

#[cfg(feature = "postgres")]
pub use crate::postgres::PostgresStore;
#[cfg(feature = "redis")]
pub use crate::redis::RedisStore;
#[cfg(feature = "scylla")]
pub use crate::scylla::CqlStore;
pub use algorithm::{Algorithm, UnknownAlgorithm};
pub use answer::Answer;
pub use balance::Balance;
pub use decision::Decision;
pub use direct::Direct;
pub use keyed::{KeyedLimiter, SharedLimiter};
pub use limit::{Limit, Part};
pub use limiter::{RateLimiter, Under};
pub use memory::{Memory, MemoryBuilder, OnFull, Stats};
pub use open::open;
pub use plan::Plan;
pub use quota::{ParseQuotaError, Quota, QuotaError};
pub use reexports::*;
pub use refusal::{Denied, Refusal};
#[cfg(feature = "tokio")]
pub use reservation::AsyncReservation;
pub use reservation::Reservation;
#[cfg(feature = "semaphore")]
pub use semaphore::{Permit, Semaphore};
pub use store::{DynStore, Store};
#[cfg(feature = "wait")]
pub use wait::{KeyedWait, KeyedWaitUnder};
