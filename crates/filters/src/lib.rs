// How a check travels: `Keyed` hashes the key, and a `Filter` looks up the hash in its table. In front of a
// database, `Membership` also takes writes: `announce` adds the key to the current filter, and during a
// rebuild to the next one as well. `Local` does this in memory, and `redis::HostedBloom` with scripts on the
// server.

// The examples in the README need this feature.
#![cfg_attr(any(not(doctest), feature = "redis"), doc = include_str!("../README.md"))]

mod ahead;
mod any;
mod blocked;
mod bloom;
mod bloom_filter;
mod bytes;
#[cfg(feature = "conformance")]
pub mod conformance;
mod counting;
mod filter;
mod fuse;
mod hash;
mod key;
mod keyed;
mod lines;
mod local;
mod membership;
mod plan;
pub mod rate;
#[cfg(feature = "redis")]
pub mod redis;
mod rfilter;
mod ribbon;
mod size;
mod split;
mod sync;

#[cfg(feature = "redis")]
pub use crate::redis::HostedBloom;
pub use any::{AnyFilter, Visit};
pub use backends::{self, Backend, Error, ErrorKind, Result, Retry};
pub use blocked::Blocked;
pub use bloom::Bloom;
pub use bloom_filter::BloomFilter;
pub use clock::{Clock, CoarseClock, ManualClock, PreciseClock, Time, WallClock};
pub use counting::Counting;
pub use filter::{Filter, Insert, Kind, Merge, Remove};
pub use fuse::{Fuse8, Fuse16};
pub use hash::{KeyHasher, Std, Xxh3, fingerprint};
pub use key::BloomKey;
pub use keyed::Keyed;
pub use local::{Local, LocalBuilder};
pub use membership::{
    Announced, Answer, BoxFuture, Capability, DynMembership, Membership, Rebuilt, Scan, State, Unsettled,
};
pub use plan::{MAX_BITS, MAX_POSITIONS, Plan};
pub use rfilter::RFilter;
pub use ribbon::Ribbon;
pub use split::Split;
