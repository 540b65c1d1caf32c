//! The interface between a [`SimpleCache`](super::SimpleCache) and its entries, in memory or on Redis.
//!
//! A *flight* is a load that concurrent callers share. Its *leader* takes the key's *lease*, the right to
//! fill the entry, which an invalidation revokes.

use std::{convert::Infallible, hash::Hash};

use backends::Result;

use super::watches::Watches;
use crate::{
    backend::BoxFuture,
    flights::{Flights, Leader},
    load::LeaseOutcome,
    rejections::Rejections,
    stats::Counters,
};

/// All operations except hits in memory. It is object-safe, so that only a cache on a server needs keys and
/// values that can be encoded.
pub(super) trait Entries<K, V>: Send + Sync {
    fn flights(&self) -> &Flights<K, V>;

    /// Returns `None` if this cache serves no stale values.
    fn watches(&self) -> Option<&Watches<K>>;

    fn counters(&self) -> &Counters;

    fn rejections(&self) -> &Rejections;

    /// Looks for a key that is not in the memory of this process, and counts the hit or the miss. If the caller
    /// `will_load` after a miss, the read may take the lease.
    fn get<'a>(&'a self, key: &'a K, will_load: bool) -> BoxFuture<'a, Lookup<'a, V>>;

    /// Requests the lease for the key of a flight.
    fn lease<'a>(&'a self, leader: &'a Leader<K, V>) -> BoxFuture<'a, LeaseOutcome<BoxLease<'a, V>, V>>
    where
        K: Eq + Hash;

    fn insert(&self, key: K, value: V) -> BoxFuture<'_, Result<()>>;

    fn invalidate(&self, key: K) -> BoxFuture<'_, Result<()>>;

    fn invalidate_all(&self) -> BoxFuture<'_, Result<()>>;

    fn count(&self) -> BoxFuture<'_, Result<u64>>;

    fn health(&self) -> BoxFuture<'_, Result<()>>;

    fn close(&self) -> BoxFuture<'_, Result<()>>;
}

/// What a read has found.
pub(super) enum Lookup<'a, V> {
    #[cfg_attr(
        not(feature = "redis"),
        allow(dead_code, reason = "a hit in memory has returned before")
    )]
    Hit(V),
    /// A miss, with the value that may be returned if the load fails.
    Miss(Option<V>),
    /// A miss whose read has taken the lease.
    #[cfg_attr(
        not(feature = "redis"),
        allow(dead_code, reason = "in memory, that would save nothing")
    )]
    Leased(BoxLease<'a, V>),
}

pub(super) type BoxLease<'a, V> = Box<dyn Lease<V> + 'a>;

/// The right to fill an entry. Dropping it releases the lease.
pub(super) trait Lease<V>: Send + Sync {
    /// Keeps the lease valid while the future is polled.
    fn keep_valid(&self) -> BoxFuture<'_, Infallible>;

    /// Fills the entry. Returns `true` only if the lease was still valid.
    fn fill(&mut self, value: V) -> BoxFuture<'_, bool>;

    /// Lets the leader of a flight take over a lease that a read has taken. The guard must not fill afterwards.
    fn offer(&mut self) {}
}
