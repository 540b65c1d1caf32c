//! Publish/subscribe in memory, on Redis and on Kafka.
//!
// The README links to files. These targets replace its own, because the first definition of a link wins.
#![doc = include_str!("doc_links.txt")]
// The examples in the README need these features.
#![cfg_attr(any(not(doctest), all(feature = "json", feature = "kafka", feature = "redis")), doc = include_str!("../README.md"))]
//!
//! ## How a message travels
//!
//! 1. [`Bus::publish`] gives the message a sequence number, and passes it to the backend.
//! 2. In each subscribing process, the backend delivers it to a [`backend::Hub`].
//! 3. The hub finds the matching subscriptions in its index, and queues the message for each. If a queue
//!    is full, its [`Overflow`] policy applies.
//! 4. [`Subscription::next`] returns the queued messages, and an [`Event`] for each loss where it occurred.
//!
//! ## Files in the repository
//!
//! This documentation does not include the pages in `docs/`, or the examples in `crates/pubsub/`. The crate's
//! README in the repository links to all of them.
#![cfg_attr(docsrs, feature(doc_cfg))]

// Some tests run both inside and outside of this crate, and refer to it by name.
#[cfg(test)]
extern crate self as pubsub;

pub mod backend;
#[cfg(feature = "conformance")]
pub mod conformance;
pub mod connection;
mod event;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod headers;
mod hub;
#[cfg(feature = "json")]
mod json;
#[cfg(feature = "kafka")]
pub mod kafka;
mod memory;
mod message;
mod open;
mod options;
mod pattern;
mod position;
#[cfg(feature = "redis")]
pub mod redis;
mod reexports;
mod request;
mod routes;
mod store;
mod subscription;
mod telemetry;
mod topic;
mod trie;

#[cfg(feature = "kafka")]
pub use crate::kafka::KafkaBus;
#[cfg(feature = "redis")]
pub use crate::redis::RedisBus;
pub use event::{Cause, Event};
pub use headers::Headers;
pub use memory::Memory;
pub use message::{Message, Origin};
pub use open::{SharedBus, open};
pub use options::{Acks, Options, Overflow, Start};
pub use pattern::Pattern;
pub use position::Position;
pub use reexports::*;
pub use request::{Requester, reply};
pub use store::{Bus, DynBus};
pub use subscription::{Stats, Subscription};
pub use topic::Topic;

/// What the benchmarks and tests of this workspace use. None of it is public API, and it may change in any release.
#[doc(hidden)]
pub mod __private {
    pub use crate::{routes::Routes, trie::Trie};
}
