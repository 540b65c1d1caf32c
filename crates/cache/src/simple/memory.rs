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

use super::{
    entries::{BoxLease, Entries, Lease, Lookup},
    expiry::Expiry,
    sweeps::Sweeps,
    watches::Watches,
};
use crate::{
    Memory,
    backend::{BoxFuture, Fill, FillResponse, LeaseToken},
    flights::{self, Flights, Leader},
    load::LeaseOutcome,
    memory::{BACKEND, NO_IDLE_TIME, millis_rounded_down},
    rejections::Rejections,
    stats::Counters,
};

pub(super) struct MemoryEntries<K, V> {
    shared: Arc<SharedStore<K, V>>,
    expiry: Expiry<K, V>,
    /// The time to idle, in milliseconds.
    idle_ms: u64,
    /// See [`Expiry::stale_ms`].
    stale_ms: i64,
    counters: Box<Counters>,
    rejections: Box<Rejections>,
}

/// What the caches of one name share.
pub(super) struct SharedStore<K, V> {
    pub(super) memory: Memory<K, V, ExpiryClock>,
    pub(super) flights: Flights<K, V>,
    pub(super) watches: Watches<K>,
    pub(super) sweeps: Sweeps<K>,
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
    pub(super) fn new(shared: Arc<SharedStore<K, V>>, expiry: Expiry<K, V>, name: &str) -> Self {
        let idle_ms = expiry.time_to_idle.map_or(NO_IDLE_TIME, millis_rounded_down);
        Self {
            shared,
            idle_ms,
            stale_ms: expiry.stale_ms(),
            expiry,
            rejections: Box::new(Rejections::new(name)),
            counters: Box::new(Counters::new(BACKEND, name)),
        }
    }

    /// Returns the value of `key`, and counts the hit.
    #[inline]
    pub(super) fn get_from_memory<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.shared.sweeps.record_read();
        let entry = self.shared.memory.get_and_touch(key, self.idle_ms)?;
        if entry.fresh_ms <= self.stale_ms {
            return None;
        }

        self.counters.hits.increment();
        entry.value
    }

    pub(super) fn check_open(&self, op: &'static str) -> Result<()> {
        self.shared.memory.check_open(op)
    }

    /// Returns the entries that a read would find.
    pub(super) fn to_vec(&self) -> Vec<(K, V)> {
        self.shared.sweeps.record_read();
        let entries = self.shared.memory.entries();
        entries
            .filter(|(_, entry)| entry.fresh_ms > self.stale_ms)
            .filter_map(|(key, entry)| Some((key, entry.value?)))
            .collect()
    }

    /// Removes the values that match, whether fresh or stale.
    pub(super) fn invalidate_if(&self, mut matches: impl FnMut(&K, &V) -> bool) {
        let _sweep = self.shared.sweeps.begin();

        // Any running load may return a value that matches. After these two steps, it has either stored that value
        // for the loop to find, or can no longer store it.
        self.shared.flights.detach_all();
        self.shared.memory.revoke_leases();

        let derived = self.shared.sweeps.collect_derived(|| {
            for (key, entry) in self.shared.memory.entries() {
                if entry.value.is_some_and(|value| matches(&key, &value)) {
                    self.shared.memory.remove_now(&key);
                    self.counters.invalidations.increment();
                }
            }
        });
        for key in derived {
            self.shared.flights.detach(&key);
            self.shared.memory.remove_now(&key);
        }

        // A read may hold a stale value that was evicted, so that the loop has not seen it.
        self.shared.watches.changed_all();
    }

    /// Returns the entry for `value`, or records why it cannot be kept.
    fn to_fill(&self, key: &K, value: V) -> Option<Fill<V>> {
        let fill = self.expiry.to_fill(key, value);
        let checked = self.shared.memory.check_weight("fill", key, &fill);
        checked
            .inspect_err(|error| self.rejections.record(&self.counters, error))
            .ok()?;
        Some(fill)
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

    fn watches(&self) -> Option<&Watches<K>> {
        (self.stale_ms > 0).then_some(&self.shared.watches)
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn rejections(&self) -> &Rejections {
        &self.rejections
    }

    /// Counts a miss. The caller has already tried `get_from_memory`, which ignores only a stale value.
    fn get<'a>(&'a self, key: &'a K, _: bool) -> BoxFuture<'a, Lookup<'a, V>> {
        self.counters.misses.increment();
        let stale = if self.stale_ms > 0 {
            self.shared.memory.get_now(key)
        } else {
            None
        };
        Box::pin(ready(Lookup::Miss(stale.and_then(|entry| entry.value))))
    }

    fn lease<'a>(&'a self, leader: &'a Leader<K, V>) -> BoxFuture<'a, LeaseOutcome<BoxLease<'a, V>, V>> {
        if self.shared.memory.check_open("lease").is_err() {
            return Box::pin(ready(LeaseOutcome::NotGranted));
        }

        let own_token = to_token(leader.flight_id());
        // A step marks the start of a read, and callers accept a result only if they joined before its step.
        // So it begins before `share_lease`, which may find an entry.
        let step = leader.begin_step();

        // A lease that is held belongs to a load that is overdue, or that runs beside this one after failures.
        // Both loads use it, and the first to succeed is cached.
        let outcome = match self
            .shared
            .memory
            .share_lease(leader.key(), own_token, self.stale_ms)
        {
            Err(entry) => LeaseOutcome::Filled(entry.value, step),
            Ok(token) => {
                let lease = MemoryLease {
                    entries: self,
                    leader,
                    token,
                    has_waited: AtomicBool::new(false),
                    needs_release: token == own_token,
                    is_tracked: self.shared.sweeps.track(leader.flight_id()),
                };

                LeaseOutcome::Granted(Box::new(lease) as BoxLease<'a, V>)
            }
        };

        Box::pin(ready(outcome))
    }

    fn insert(&self, key: K, value: V) -> BoxFuture<'_, Result<()>> {
        if let Err(closed) = self.shared.memory.check_open("insert") {
            return Box::pin(ready(Err(closed)));
        }

        self.shared.flights.detach(&key);
        match self.to_fill(&key, value) {
            Some(fill) => self.shared.memory.put_now(&key, fill),
            // The old value must not stay.
            None => self.shared.memory.remove_now(&key),
        }
        self.shared.watches.changed(&key);
        Box::pin(ready(Ok(())))
    }

    fn invalidate(&self, key: K) -> BoxFuture<'_, Result<()>> {
        self.shared.flights.detach(&key);
        self.shared.memory.remove_now(&key);
        self.shared.watches.changed(&key);
        self.counters.invalidations.increment();
        Box::pin(ready(self.shared.memory.check_open("invalidate")))
    }

    fn invalidate_all(&self) -> BoxFuture<'_, Result<()>> {
        let _sweep = self.shared.sweeps.begin();
        self.shared.flights.detach_all();
        self.shared.memory.clear();
        self.shared.watches.changed_all();
        Box::pin(ready(self.shared.memory.check_open("invalidate_all")))
    }

    fn count(&self) -> BoxFuture<'_, Result<u64>> {
        let memory = &self.shared.memory;
        let open = memory.check_open("entry_count");
        Box::pin(ready(open.map(|()| memory.count_content() as u64)))
    }

    fn health(&self) -> BoxFuture<'_, Result<()>> {
        let open = self.shared.memory.check_open("health");
        Box::pin(ready(open.and_then(|()| self.rejections.health(&self.counters))))
    }

    fn close(&self) -> BoxFuture<'_, Result<()>> {
        self.shared.memory.mark_closed();
        // A running load whose flight is still attached would take its lease again, and store its value.
        self.shared.flights.detach_all();
        self.shared.memory.clear();
        Box::pin(ready(Ok(())))
    }
}

/// Returns the token for a unique `id`. It is the id plus 1, because a token cannot be 0.
fn to_token(id: u64) -> LeaseToken {
    LeaseToken(NonZeroU64::MIN.saturating_add(id))
}

struct MemoryLease<'a, K: Clone + Eq + Hash, V: Clone> {
    entries: &'a MemoryEntries<K, V>,
    leader: &'a Leader<K, V>,
    token: LeaseToken,
    /// Whether the load had to wait, so that the leases of many others may have displaced this one.
    has_waited: AtomicBool,
    /// Whether this load has taken the lease itself, and no fill has used it up.
    needs_release: bool,
    /// Whether the load began during a sweep.
    is_tracked: bool,
}

impl<K: Clone + Eq + Hash, V: Clone> MemoryLease<'_, K, V> {
    /// Takes a lease again if a full store has evicted it. Otherwise, many concurrent loads would evict
    /// each other's leases, and none of their values would be cached.
    ///
    /// An insert or an invalidation detaches the flight before it revokes the lease. If the flight is still
    /// attached, a missing lease was therefore evicted, or released by the load that it was shared with.
    fn restore_if_evicted(&mut self) {
        let memory = &self.entries.shared.memory;
        let key = self.leader.key();

        if !self.leader.is_attached() {
            return;
        }

        // The token is a new one, because other loads may know the old one. If the key has an entry now, no lease
        // is taken, and the fill is refused.
        let new_token = to_token(flights::next_id());
        let Ok(token) = memory.share_lease(key, new_token, self.entries.stale_ms) else {
            return;
        };

        // An insert or an invalidation since the first check may have run before the new lease was taken, and
        // then has not revoked it.
        if self.leader.is_attached() {
            self.token = token;
        } else {
            memory.release_now(key, new_token);
        }
    }
}

impl<K: Clone + Eq + Hash + Send + Sync, V: Clone + Send + Sync> Lease<V> for MemoryLease<'_, K, V> {
    fn keep_valid(&self) -> BoxFuture<'_, Infallible> {
        // The lease does not expire. This is called only once the load has had to wait, so record that.
        self.has_waited.store(true, Relaxed);
        Box::pin(pending())
    }

    fn fill(&mut self, value: V) -> BoxFuture<'_, bool> {
        let key = self.leader.key();
        let Some(fill) = self.entries.to_fill(key, value) else {
            // `stale_if_error` must not go back to an older value. A fresh one was stored during this load.
            let memory = &self.entries.shared.memory;
            if memory
                .get_now(key)
                .is_some_and(|old| old.fresh_ms <= self.entries.stale_ms)
            {
                memory.remove_now(key);
            }
            return Box::pin(ready(false));
        };

        // The value may be derived from an entry that a sweep has removed since.
        if self.is_tracked && !self.entries.shared.sweeps.admit(self.leader.flight_id(), key) {
            return Box::pin(ready(false));
        }

        if self.has_waited.load(Relaxed) {
            self.restore_if_evicted();
        }

        let filled = self.entries.shared.memory.fill_now(key, self.token, fill);
        self.needs_release = false;

        if let FillResponse::Refused(refusal) = filled {
            self.entries.counters.count_refusal(refusal);
        }
        Box::pin(ready(filled == FillResponse::Stored))
    }
}

impl<K: Clone + Eq + Hash, V: Clone> Drop for MemoryLease<'_, K, V> {
    fn drop(&mut self) {
        if self.is_tracked {
            self.entries.shared.sweeps.untrack(self.leader.flight_id());
        }
        if self.needs_release {
            self.entries
                .shared
                .memory
                .release_now(self.leader.key(), self.token);
        }
    }
}
