// How a message travels: `Bus::publish` passes it to the backend. Every backend delivers the messages that it
// receives to a `Hub`, which looks up the matching subscriptions in `Routes` and queues the message for each.
// `Subscription::next` returns the queued messages; if there was no room for some, it reports the loss at
// their place.

// The examples in the README need these features.
#![cfg_attr(any(not(doctest), all(feature = "json", feature = "kafka", feature = "redis")), doc = include_str!("../README.md"))]

// Some tests run both inside and outside of this crate, and refer to it by name.
#[cfg(test)]
extern crate self as pubsub;

#[cfg(feature = "conformance")]
pub mod conformance;
mod event;
pub mod frame;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod headers;
pub mod hub;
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
pub use crate::kafka::{Compression, KafkaBuilder, KafkaBus, KafkaStats};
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
pub use routes::Routes;
pub use store::{BoxFuture, Bus, Capability, DynBus};
pub use subscription::{Stats, Subscription};
pub use topic::Topic;
pub use trie::Trie;
