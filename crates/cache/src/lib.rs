// How a read travels: `Cache::get` queries the `Store`. After a miss it joins a flight, which takes the lease
// of the key, loads the row from the `Source` and fills the entry. A write goes to the `Source` first, and
// then invalidates the entry, which revokes the lease. `SimpleCache` has the same flights, leases and stores,
// but its callers bring their loads.

// The examples in the README need these features.
#![cfg_attr(any(not(doctest), all(feature = "redis", feature = "scylla")), doc = include_str!("../README.md"))]

mod builder;
mod cache;
mod codec;
#[cfg(feature = "conformance")]
pub mod conformance;
mod cooldown;
mod deadlock;
#[cfg(any(test, fuzzing, feature = "redis"))]
mod envelope;
mod error;
mod filter;
mod flights;
mod freshness;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod invalidation_queue;
mod key;
mod load;
mod memory;
mod names;
mod open;
#[cfg(feature = "postgres")]
mod postgres;
mod protocol;
#[cfg(feature = "redis")]
pub mod redis;
mod rng;
#[cfg(feature = "scylla")]
pub mod scylla;
mod simple;
pub mod slot;
mod source;
mod stats;
mod store;
mod tiered;
mod version;
mod write;

pub use crate::cache::Cache;
#[cfg(feature = "postgres")]
pub use crate::postgres::PostgresSource;
#[cfg(feature = "redis")]
pub use crate::redis::{RedisBuilder, RedisStats, RedisStore};
#[cfg(feature = "scylla")]
pub use crate::scylla::CqlSource;
/// The version of the `metrics` crate that this crate counts with; see [`backends::telemetry`]. Feature
/// `metrics`.
#[cfg(feature = "metrics")]
pub use backends::telemetry::metrics;
pub use backends::{self, Ack, Backend, Error, ErrorKind, Result, Retry};
pub use builder::Builder;
pub use clock::{Clock, CoarseClock, ManualClock, PreciseClock, Time};
#[cfg(feature = "json")]
pub use codec::Json;
pub use codec::{Codec, Raw};
pub use error::WriteError;
pub use key::Key;
pub use memory::{Memory, MemoryBuilder, Policy, Stats as MemoryStats};
pub use open::{open, open_with};
pub use protocol::{Gap, Protocol, UnknownProtocol};
pub use simple::{SimpleBuilder, SimpleCache};
pub use slot::{Filled, Leased, Refusal, Token};
pub use source::{DynSource, ReadOnly, Reads, Row, Source, SourceError};
pub use stats::Stats;
pub use store::{
    Acks, Announce, Announcement, Announcements, BoxFuture, Capability, DynStore, Entry, Fill, Store, Wish,
};
pub use tiered::Tiered;
pub use version::{Floor, Version};
