//! The interface between a [`SimpleCache`](super::SimpleCache) and its entries, in memory or on Redis.
//!
//! A *flight* is a load that concurrent callers share. Its *leader* takes the key's *lease*, the right to
//! fill the entry, which an invalidation revokes.

use std::{convert::Infallible, hash::Hash, time::Duration};

use backends::Result;
use tokio::time::Instant;

use crate::{
    BoxFuture, Fill, Version,
    flights::{Flights, Leader},
    load::LeaseOutcome,
    stats::Counters,
};

/// All operations except hits in memory. It is object-safe, so that only a cache on a server needs keys and
/// values that can be encoded.
pub(super) trait Entries<K, V>: Send + Sync {
    fn flights(&self) -> &Flights<K, V>;

    fn counters(&self) -> &Counters;

    /// Looks for a key that is not in the memory of this process, and counts the hit or the miss.
    fn get<'a>(&'a self, key: &'a K) -> BoxFuture<'a, Option<V>>;

    /// Requests the lease for the key of a flight.
    fn lease<'a>(&'a self, leader: &'a Leader<K, V>) -> BoxFuture<'a, LeaseOutcome<BoxLease<'a, V>, V>>
    where
        K: Eq + Hash;

    fn insert(&self, key: K, value: V) -> BoxFuture<'_, Result<()>>;

    fn invalidate(&self, key: K) -> BoxFuture<'_, Result<()>>;

    fn invalidate_all(&self) -> BoxFuture<'_, Result<()>>;

    fn health(&self) -> BoxFuture<'_, Result<()>>;
}

pub(super) type BoxLease<'a, V> = Box<dyn Lease<V> + 'a>;

/// The right to fill an entry. Dropping it releases the lease.
pub(super) trait Lease<V>: Send + Sync {
    /// Keeps the lease valid until `deadline`, while the future is polled.
    fn renew_until(&self, deadline: Instant) -> BoxFuture<'_, Infallible>;

    /// Fills the entry. Returns `true` only if the lease was still valid.
    fn fill(&mut self, value: V) -> BoxFuture<'_, bool>;
}

/// How long entries are kept.
#[derive(Clone, Copy, Debug)]
pub(super) struct Expiry {
    pub(super) time_to_live: Duration,
    pub(super) time_to_idle: Option<Duration>,
}

impl Expiry {
    /// Returns the entry for `value`. `keep` is the time to idle, by which each read postpones the expiry.
    /// `fresh` is the time to live, beyond which the expiry is never postponed.
    pub(super) fn to_fill<V>(self, value: V) -> Fill<V> {
        let keep = match self.time_to_idle {
            Some(idle) => idle.min(self.time_to_live),
            None => self.time_to_live,
        };

        Fill {
            value: Some(value),
            // Values have no versions. The highest one is never refused as too old, so the lease alone
            // decides.
            version: Version::MAX,
            fresh: self.time_to_live,
            keep,
            load_time: Duration::ZERO,
        }
    }
}
