// The README links to files. These targets replace its own, because the first definition of a link wins.
#![doc = include_str!("doc_links.txt")]
// The examples of the README need these features.
#![cfg_attr(any(not(doctest), all(feature = "tower", feature = "redis")), doc = include_str!("../README.md"))]
//!
//! ## How a call travels
//!
//! [`CircuitBreaker::call`] reads one atomic word, which holds the state and its epoch (a number that grows with
//! each state change). A successful call increments a per-thread counter, unless the epoch has changed since the
//! call started. Failures, slow calls and calls that may change the state take a lock. While holding it, the
//! breaker computes the rates over the sliding window, and a pure function determines the next state.
//!
//! ## Files in the repository
//!
//! The pages in `docs/` are in the repository, not in this documentation. The examples, Lua scripts and SQL files
//! are under `crates/circuit_breaker/`, whose README links to them.
#![cfg_attr(docsrs, feature(doc_cfg))]

mod atomic_circuit;
pub mod backend;
mod breaker;
mod builder;
#[cfg(feature = "conformance")]
pub mod conformance;
pub mod connection;
mod event;
mod fleet;
#[cfg(feature = "fleet")]
mod member;
mod memory;
mod open;
mod outcome;
mod permit;
#[cfg(feature = "redis")]
mod redis;
mod reexports;
mod registry;
#[cfg(feature = "http")]
mod response;
mod rule;
mod settings;
mod store;
mod stripes;
mod sync;
mod telemetry;
#[cfg(feature = "tower")]
pub mod tower;

#[cfg(feature = "redis")]
pub use crate::redis::RedisStore;
pub use breaker::CircuitBreaker;
pub use builder::Builder;
pub use event::{Cause, Event, Mode, Stats};
pub use fleet::FleetRules;
#[cfg(feature = "fleet")]
pub use member::FleetMember;
pub use memory::Memory;
pub use open::open;
pub use outcome::{CallError, Dropped, Outcome, Rejection};
pub use permit::{OwnedPermit, Permit};
pub use reexports::*;
pub use registry::Registry;
pub use rule::{State, window::Counts};
pub use store::DynStore;
