// The README links to files. These targets replace its own, because the first definition of a link wins.
#![doc = include_str!("doc_links.txt")]
// The examples in the README need this feature.
#![cfg_attr(any(not(doctest), feature = "redis"), doc = include_str!("../README.md"))]
//!
//! ## How a key travels
//!
//! 1. A [`KeyHasher`] turns the key into a 64-bit hash. [`BloomFilter`] and [`Keyed`] do this for you.
//! 2. A [`Filter`] looks up the hash in its table.
//! 3. In front of a database, a [`Membership`] also keeps track of writes. [`announce`](Membership::announce) adds
//!    a key to the current filter, and during a rebuild to the next one as well. [`Local`] does this in memory, and
//!    `HostedBloom` with scripts on Redis.
//!
//! ## Files in the repository
//!
//! The pages in `docs/` are in the repository, not in this documentation. The examples and Lua scripts are under
//! `crates/filters/`, whose README links to them.
#![cfg_attr(docsrs, feature(doc_cfg))]

mod any;
pub mod backend;
mod blocked;
mod bloom;
mod bloom_filter;
#[cfg(feature = "conformance")]
pub mod conformance;
mod counting;
mod filter;
mod format;
mod fuse;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod hash;
mod key;
mod keyed;
mod lines;
mod local;
mod membership;
mod plan;
mod prefetch;
mod probes;
pub mod rate;
#[cfg(feature = "redis")]
pub mod redis;
mod rfilter;
mod ribbon;
mod scan;
mod size;
mod split;
mod sync;
mod union;

#[cfg(feature = "redis")]
pub use crate::redis::HostedBloom;
pub use any::{AnyFilter, Visitor};
pub use backends::{self, Backend, Error, ErrorKind, Result, Retry};
pub use blocked::Blocked;
pub use bloom::Bloom;
pub use bloom_filter::BloomFilter;
// The crate itself, because a module of this name would be ambiguous with it after a glob import.
#[doc(inline)]
pub use clock;
pub use clock::{Clock, CoarseClock, ManualClock, PreciseClock, Time, WallClock};
pub use counting::Counting;
pub use filter::{Filter, Insert, Kind, Merge, Remove};
pub use fuse::{Fuse8, Fuse16};
pub use hash::{KeyHasher, Std, Xxh3, fingerprint};
pub use key::BloomKey;
pub use keyed::Keyed;
pub use local::{Local, LocalBuilder};
pub use membership::{Announced, Answer, DynMembership, Membership, Rebuilt, State};
pub use plan::{MAX_BITS, MAX_POSITIONS, Plan};
pub use rfilter::RFilter;
pub use ribbon::Ribbon;
pub use scan::{Scan, scan};
pub use split::Split;
