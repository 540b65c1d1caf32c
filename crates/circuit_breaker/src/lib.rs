// The examples of the README need these features.
#![cfg_attr(any(not(doctest), all(feature = "tower", feature = "redis")), doc = include_str!("../README.md"))]

// How a call travels: `CircuitBreaker::call` reads one atomic word, which contains the state and its epoch
// (`atomic_circuit.rs`). A successful call counts itself in a stripe for its thread (`stripes.rs`), unless
// the epoch has changed. Failures, slow calls and all calls through a circuit that is not closed take a lock:
// `rule/window.rs` computes the rates, and `rule.rs`, a pure function, determines the next state.

mod atomic_circuit;
mod breaker;
mod builder;
#[cfg(feature = "conformance")]
pub mod conformance;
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
pub use fleet::{Answer, Ask, FleetRules};
#[cfg(feature = "fleet")]
pub use member::FleetMember;
pub use memory::Memory;
pub use open::open;
pub use outcome::{CallError, Dropped, Outcome, Rejection};
pub use permit::{OwnedPermit, Permit};
pub use reexports::*;
pub use registry::Registry;
pub use rule::{State, window::Counts};
pub use store::{BoxFuture, Capability, DynStore, Store};
