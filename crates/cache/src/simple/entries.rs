//! The interface between a [`SimpleCache`](super::SimpleCache) and its entries, in memory or on Redis.
//!
//! A *flight* is a load that concurrent callers share. Its *leader* takes the key's *lease*, the right to
//! fill the entry, which an invalidation revokes.

use std::{convert::Infallible, hash::Hash, ops::Range};

use backends::Result;
use tokio::time::Instant;

use super::{memory::Loading, watches::Watches};
use crate::{
    backend::BoxFuture,
    flights::{Arrival, Role},
    rejections::Rejections,
    stats::Counters,
};

/// All operations except hits in memory. It is object-safe, so that only a cache on a server needs keys and
/// values that can be encoded.
pub(super) trait Entries<K: Clone + Eq + Hash, V: Clone>: Send + Sync {
    /// Returns `None` if this cache serves no stale values.
    fn watches(&self) -> Option<&Watches<K>>;

    fn counters(&self) -> &Counters;

    fn rejections(&self) -> &Rejections;

    /// Looks for a key that is not in the memory of this process, and counts the hit or the miss. If the caller
    /// `will_load` after a miss, the read may take the lease.
    fn get<'a>(&'a self, key: &'a K, will_load: bool) -> BoxFuture<'a, Lookup<'a, V>>;

    /// Joins the flight of `key`, or begins one. `period.start` is the current time. A flight whose deadline has
    /// passed is replaced, and one that has none gets `period.end`.
    fn join(&self, key: &K, arrival: &mut Arrival, period: &Range<Instant>) -> Role<Leading<'_, K, V>, V>;

    /// Begins a flight that no caller can join, beside the current one of `key`.
    fn begin_detached(&self, key: &K) -> Leading<'_, K, V>;

    fn insert(&self, key: K, value: V) -> BoxFuture<'_, Result<()>>;

    fn invalidate(&self, key: K) -> BoxFuture<'_, Result<()>>;

    fn invalidate_all(&self) -> BoxFuture<'_, Result<()>>;

    fn count(&self) -> BoxFuture<'_, Result<u64>>;

    fn health(&self) -> BoxFuture<'_, Result<()>>;

    fn close(&self) -> BoxFuture<'_, Result<()>>;
}

/// The leader of a flight.
pub(super) enum Leading<'a, K: Clone + Eq + Hash, V: Clone> {
    /// There is nothing to load, because the entry was filled in the meantime.
    Filled(V),
    Memory(Loading<'a, K, V>),
    #[cfg(feature = "redis")]
    Redis(
        &'a dyn super::redis::ServerEntries<K, V>,
        crate::flights::Leader<K, V>,
    ),
}

/// What a read has found.
#[allow(dead_code, reason = "in memory, it is always a plain miss")]
pub(super) enum Lookup<'a, V> {
    Hit(V),
    /// A miss, with the value that may be returned if the load fails.
    Miss(Option<V>),
    /// A miss whose read has taken the lease.
    Leased(BoxLease<'a, V>),
}

pub(super) type BoxLease<'a, V> = Box<dyn Lease<V> + 'a>;

/// The right to fill an entry on a server. Dropping it releases the lease.
#[allow(dead_code, reason = "only Redis has such leases")]
pub(super) trait Lease<V>: Send + Sync {
    /// Keeps the lease valid while the future is polled.
    fn keep_valid(&self) -> BoxFuture<'_, Infallible>;

    /// Fills the entry. Returns `true` only if the lease was still valid.
    fn fill(&mut self, value: V) -> BoxFuture<'_, bool>;

    /// Lets the leader of a flight take over a lease that a read has taken. The guard must not fill afterwards.
    fn offer(&mut self);
}
