//! The entries of a [`SimpleCache`](super::SimpleCache) in the memory of this process.
//!
//! A *flight* is a load that concurrent callers share. Its leader holds the key's *lease*, without which it
//! cannot fill the entry. An insert or an invalidation *detaches* the flight, so that no further caller joins
//! it, and then revokes the lease.

use std::{
    borrow::Borrow,
    convert::Infallible,
    future::{pending, ready},
    hash::Hash,
    num::NonZeroU64,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use backends::Result;
use clock::{Clock, Time};
use tokio::time::Instant;

use super::entries::{BoxLease, Entries, Expiry, Lease};
use crate::{
    BoxFuture, FillResponse, LeaseToken, Memory,
    flights::{Flights, Leader},
    load::LeaseOutcome,
    memory::{BACKEND, NO_IDLE_TIME, millis_rounded_down},
    stats::Counters,
};

pub(super) struct MemoryEntries<K, V> {
    shared: Arc<SharedStore<K, V>>,
    expiry: Expiry,
    /// The time to idle, in milliseconds.
    idle_ms: u64,
    counters: Box<Counters>,
}

/// What the caches of one name share.
pub(super) struct SharedStore<K, V> {
    pub(super) memory: Memory<K, V, ExpiryClock>,
    pub(super) flights: Flights<K, V>,
}

/// The clock by which entries expire.
#[derive(Debug)]
pub(super) enum ExpiryClock {
    /// For entries that never expire. Reading it costs nothing.
    Stopped,
    /// The clock of Tokio, which tests can pause, since this instant.
    Tokio(Instant),
    Custom(Box<dyn Clock>),
}

impl Clock for ExpiryClock {
    #[inline]
    fn now(&self) -> Time {
        match self {
            Self::Stopped => Time::from_nanos(0),
            Self::Tokio(start) => {
                Time::from_nanos(u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX))
            }
            Self::Custom(clock) => clock.now(),
        }
    }
}

impl<K: Clone + Eq + Hash, V: Clone> MemoryEntries<K, V> {
    pub(super) fn new(shared: Arc<SharedStore<K, V>>, expiry: Expiry, name: &str) -> Self {
        let idle_ms = expiry.time_to_idle.map_or(NO_IDLE_TIME, millis_rounded_down);
        Self {
            shared,
            expiry,
            idle_ms,
            counters: Box::new(Counters::new(BACKEND, name)),
        }
    }

    /// Returns the value of `key`, and counts the hit.
    #[inline]
    pub(super) fn get_from_memory<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let entry = self.shared.memory.get_and_touch(key, self.idle_ms)?;
        self.counters.hits.increment();
        entry.value
    }
}

impl<K, V> Entries<K, V> for MemoryEntries<K, V>
where
    K: Clone + Eq + Hash + Send + Sync,
    V: Clone + Send + Sync,
{
    fn flights(&self) -> &Flights<K, V> {
        &self.shared.flights
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Counts a miss. The caller has already tried `get_from_memory`, and there is no other place to look.
    fn get<'a>(&'a self, _: &'a K) -> BoxFuture<'a, Option<V>> {
        self.counters.misses.increment();
        Box::pin(ready(None))
    }

    fn lease<'a>(&'a self, leader: &'a Leader<K, V>) -> BoxFuture<'a, LeaseOutcome<BoxLease<'a, V>, V>> {
        let key = leader.key();
        // The token is the id of the flight plus 1, because a token cannot be 0.
        let token = LeaseToken(NonZeroU64::MIN.saturating_add(leader.flight_id()));
        // A step marks the start of a read, and callers accept a result only if they joined before its step.
        // So it begins before `take_over_lease`, which may find an entry.
        let step = leader.begin_step();

        // Each key has one flight, so a lease that is held belongs to a detached flight, and may be taken
        // over. The call returns the entry instead, if the key was filled since the miss.
        let outcome = match self.shared.memory.take_over_lease(key, token) {
            Some(entry) => LeaseOutcome::Filled(entry.value, step),
            None => {
                let has_waited = AtomicBool::new(false);
                let lease = MemoryLease {
                    entries: self,
                    leader,
                    token,
                    has_waited,
                    was_used: false,
                };

                LeaseOutcome::Granted(Box::new(lease) as BoxLease<'a, V>)
            }
        };

        Box::pin(ready(outcome))
    }

    fn insert(&self, key: K, value: V) -> BoxFuture<'_, Result<()>> {
        self.shared.flights.detach(&key);
        self.shared.memory.put_now(&key, self.expiry.to_fill(value));
        Box::pin(ready(Ok(())))
    }

    fn invalidate(&self, key: K) -> BoxFuture<'_, Result<()>> {
        self.shared.flights.detach(&key);
        self.shared.memory.remove_now(&key);
        self.counters.invalidations.increment();
        Box::pin(ready(Ok(())))
    }

    fn invalidate_all(&self) -> BoxFuture<'_, Result<()>> {
        self.shared.flights.detach_all();
        self.shared.memory.clear();
        Box::pin(ready(Ok(())))
    }

    fn health(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(ready(Ok(())))
    }
}

struct MemoryLease<'a, K: Clone + Eq + Hash, V: Clone> {
    entries: &'a MemoryEntries<K, V>,
    leader: &'a Leader<K, V>,
    token: LeaseToken,
    /// Whether the load had to wait, so that the leases of many others may have displaced this one.
    has_waited: AtomicBool,
    /// Whether a fill has used the lease up. Otherwise it is released when it is dropped.
    was_used: bool,
}

impl<K: Clone + Eq + Hash, V: Clone> MemoryLease<'_, K, V> {
    /// Takes the lease again if a full store has evicted it. Otherwise, many concurrent loads would evict
    /// each other's leases, and none of their values would be cached.
    ///
    /// An insert or an invalidation detaches the flight before it revokes the lease. If the flight is still
    /// attached, a missing lease was therefore evicted.
    fn restore_if_evicted(&self) {
        let memory = &self.entries.shared.memory;
        let key = self.leader.key();

        if !self.leader.is_attached() {
            return;
        }

        // The result is not needed: if the key has an entry now, no lease is taken, and the fill is refused.
        memory.take_over_lease(key, self.token);

        // An insert or an invalidation since the first check may have run before the new lease was taken, and
        // then has not revoked it.
        if !self.leader.is_attached() {
            memory.release_now(key, self.token);
        }
    }
}

impl<K: Clone + Eq + Hash + Send + Sync, V: Clone + Send + Sync> Lease<V> for MemoryLease<'_, K, V> {
    fn renew_until(&self, _: Instant) -> BoxFuture<'_, Infallible> {
        // The lease does not expire. This is called only once the load has had to wait, so record that.
        self.has_waited.store(true, Relaxed);
        Box::pin(pending())
    }

    fn fill(&mut self, value: V) -> BoxFuture<'_, bool> {
        let MemoryEntries {
            shared,
            expiry,
            counters,
            ..
        } = self.entries;

        if self.has_waited.load(Relaxed) {
            self.restore_if_evicted();
        }

        let filled = shared
            .memory
            .fill_now(self.leader.key(), self.token, expiry.to_fill(value));
        self.was_used = true;

        if let FillResponse::Refused(refusal) = filled {
            counters.count_refusal(refusal);
        }
        Box::pin(ready(filled == FillResponse::Stored))
    }
}

impl<K: Clone + Eq + Hash, V: Clone> Drop for MemoryLease<'_, K, V> {
    fn drop(&mut self) {
        if !self.was_used {
            self.entries
                .shared
                .memory
                .release_now(self.leader.key(), self.token);
        }
    }
}
