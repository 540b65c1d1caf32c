//! The entries of a [`SimpleCache`](super::SimpleCache) in the memory of this process.
//!
//! A shard holds entries and running loads under one lock. A hit takes that lock once. A miss takes it twice: to
//! find no entry and begin its load, and to end the load and store the value.
//!
//! Times and durations are in milliseconds.

use std::{borrow::Borrow, future::ready, hash::Hash, ops::Range, sync::Arc};

use backends::Result;
use tokio::time::Instant;

pub(super) use self::loading::Loading;
use self::loads::Loads;
use super::{
    clock::{ExpiryClock, Reading},
    entries::{Entries, Leading, Lookup},
    expiry::{Expiry, Lifetimes},
    sweeps::Sweeps,
    watches::Watches,
};
use crate::{
    backend::BoxFuture,
    flights::{Arrival, Role},
    memory::{BACKEND, Expires, Locked, MAX_MS, Shards, WeightLimit, millis_rounded_down},
    rejections::Rejections,
    stats::Counters,
};

mod loading;
mod loads;

pub(super) struct MemoryEntries<K, V> {
    shared: Arc<SharedStore<K, V>>,
    expiry: Expiry<K, V>,
    /// The terms of every value, unless they depend on it.
    fixed_terms: Option<Terms>,
    /// The time to idle, or 0 if reads do not postpone the expiry.
    idle_ms: u64,
    /// How long an entry is kept beyond its lifetime, for failed loads.
    stale_ms: u64,
    /// How long an entry has to last for a hit to need no further checks.
    quick_hit_ms: u64,
    /// Whether most hits can do without the exact time.
    wants_horizon: bool,
    counters: Counters,
    rejections: Rejections,
}

/// What the caches of one name share.
pub(super) struct SharedStore<K, V> {
    pub(super) shards: Shards<K, Timed<V>, Loads<K, V>>,
    pub(super) clock: ExpiryClock,
    pub(super) weight_limit: Option<WeightLimit<K, V>>,
    pub(super) watches: Watches<K>,
    pub(super) sweeps: Sweeps<K>,
}

type Shard<'a, K, V> = Locked<'a, K, Timed<V>, Loads<K, V>>;

pub(super) struct Timed<V> {
    value: V,
    expires_at: u64,
}

impl<V> Expires for Timed<V> {
    fn expires_at(&self) -> u64 {
        self.expires_at
    }
}

/// How long a value is kept, and what it weighs.
type Terms = (Lifetimes, u64);

impl<K: Clone + Eq + Hash, V: Clone> MemoryEntries<K, V> {
    pub(super) fn new(shared: Arc<SharedStore<K, V>>, expiry: Expiry<K, V>, name: &str) -> Self {
        let lifetimes = expiry.fixed_lifetimes().filter(|_| shared.weight_limit.is_none());
        let idle_ms = expiry.time_to_idle.map_or(0, millis_rounded_down);
        let stale_ms = millis_rounded_down(expiry.stale_if_error);

        // An entry with its own lifetime may be a deadline, such as that of a token, so it always gets the exact time.
        let fixed_ttl = expiry.time_to_live.filter(|_| expiry.expire_after.is_none());
        let suits_horizon = fixed_ttl.is_some_and(|ttl| shared.clock.suits_horizon(millis_rounded_down(ttl)));

        Self {
            wants_horizon: idle_ms == 0 && suits_horizon,
            shared,
            fixed_terms: lifetimes.map(|lifetimes| (lifetimes, 0)),
            idle_ms,
            stale_ms,
            quick_hit_ms: if idle_ms == 0 { stale_ms } else { MAX_MS },
            expiry,
            rejections: Rejections::new(name),
            counters: Counters::new(BACKEND, name),
        }
    }

    /// Returns the value of `key`, and counts the hit or the miss.
    pub(super) fn get_now<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let found = self.read(key, |_, _| ()).ok();
        match found {
            Some(_) => self.counters.hits.increment(),
            None => self.counters.misses.increment(),
        }
        found
    }

    /// Returns the value of `key`, or begins its load in `loading`. Does neither, and counts nothing, if the caller may
    /// have to wait for another load or fall back to a stale value.
    ///
    /// Returning the load instead would make each hit copy a large result.
    #[inline(always)]
    pub(super) fn get_or_begin<'a, Q>(&'a self, key: &Q, loading: &mut Option<Loading<'a, K, V>>) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ToOwned<Owned = K> + ?Sized,
    {
        let found = self.read(key, |loads, hash| {
            if self.stale_ms == 0
                && let Some(ticket) = loads.begin_first(hash, key)
            {
                *loading = Some(Loading::new(self, ticket));
            }
        });

        match found {
            Ok(_) => self.counters.hits.increment(),
            Err(()) if loading.is_some() => self.counters.misses.increment(),
            Err(()) => (),
        }
        found.ok()
    }

    /// Stores `value`, unless the cache is closed.
    pub(super) fn insert_now(&self, key: K, value: V) {
        let Some(terms) = self.terms(&key, &value) else {
            // The old value must not stay.
            return self.shared.remove(&key);
        };

        let shared = &*self.shared;
        let (hash, now) = (shared.shards.hash(&key), shared.now_ms());
        let mut shard = shared.shards.lock(hash);

        // A watch has to learn of the change afterwards, when the key has moved into the entry.
        let watched_key = shared.watches.is_used().then(|| key.clone());

        shard.loads.revoke(hash, &key);
        let index = shard.table.index_of(hash, &key);
        shared.store(shard, now, hash, index, (key, value), terms);
        watched_key.inspect(|key| shared.watches.changed(key));
    }

    pub(super) fn check_open(&self, op: &'static str) -> Result<()> {
        self.shared.shards.check_open(op)
    }

    /// Returns the entries that a read would find.
    pub(super) fn to_vec(&self) -> Vec<(K, V)> {
        self.shared.sweeps.record_read();
        self.shared.copy_entries(self.stale_ms).collect()
    }

    /// Removes the values that match, whether fresh or stale.
    pub(super) fn invalidate_if(&self, mut matches: impl FnMut(&K, &V) -> bool) {
        let shared = &*self.shared;
        let _sweep = shared.sweeps.begin();

        // Any running load may return a value that matches. After this step, it has either stored that value for
        // the loop to find, or can no longer store it.
        for mut shard in shared.shards.lock_each() {
            shard.loads.revoke_all();
        }

        let derived = shared.sweeps.collect_derived(|| {
            for (key, _) in shared.copy_entries(0).filter(|(key, value)| matches(key, value)) {
                shared.remove(&key);
                self.counters.invalidations.increment();
            }
        });
        derived.iter().for_each(|key| shared.remove(key));

        // A read may hold a stale value that was evicted, so that the loop has not seen it.
        shared.watches.changed_all();
    }

    /// Returns the fresh value of `key`. If there is none, this calls `on_miss` before it unlocks the shard.
    #[inline(always)]
    fn read<Q, M>(&self, key: &Q, on_miss: impl FnOnce(&mut Loads<K, V>, u64) -> M) -> Result<V, M>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ?Sized,
    {
        let shared = &*self.shared;
        shared.sweeps.record_read();
        let (hash, time) = (shared.shards.hash(key), shared.clock.read(self.wants_horizon));

        let mut shard = shared.shards.lock(hash);
        let Some((index, node)) = shard.table.find(hash, key) else {
            return Err(on_miss(&mut shard.loads, hash));
        };

        node.record_use();
        if node.value.expires_at > time.latest + self.quick_hit_ms {
            return Ok(node.value.value.clone());
        }
        self.read_slowly(shard, index, time, |loads| on_miss(loads, hash))
    }

    /// Continues a read that may postpone the expiry, or whose entry may be stale or expired.
    #[inline(never)]
    fn read_slowly<M>(
        &self,
        mut shard: Shard<'_, K, V>,
        index: u32,
        time: Reading,
        on_miss: impl FnOnce(&mut Loads<K, V>) -> M,
    ) -> Result<V, M> {
        let now = self.shared.clock.exact_ms(time);
        let expired = shard.remove_if_expired(now, index);
        if expired.is_none() {
            let limit = limit_of(&shard, index);
            let node = &mut shard.table[index];
            node.value.expires_at = node.value.expires_at.max(limit.min(now + self.idle_ms));
            if limit > now + self.stale_ms {
                return Ok(node.value.value.clone());
            }
        }

        let miss = on_miss(&mut shard.loads);
        drop(shard);
        Err(miss)
    }

    /// Returns the terms of `value`, or records why it cannot be kept. This calls functions of the user.
    fn terms<Q: ToOwned<Owned = K> + ?Sized>(&self, key: &Q, value: &V) -> Option<Terms> {
        self.fixed_terms
            .or_else(|| self.own_terms(&key.to_owned(), value))
    }

    fn own_terms(&self, key: &K, value: &V) -> Option<Terms> {
        let limit = self.shared.weight_limit.as_ref();
        let weight = limit.map_or(Ok(0), |limit| limit.weigh("fill", key, value));
        let weight = weight.inspect_err(|error| self.rejections.record(&self.counters, error));
        Some((self.expiry.lifetimes(key, value), weight.ok()?))
    }

    /// Removes a value whose successor cannot be kept, because `stale_if_error` must not go back to it. A fresh
    /// value stays, because it was stored during the load of that successor.
    #[cold]
    fn remove_stale(&self, key: &K) {
        let (hash, now) = (self.shared.shards.hash(key), self.shared.now_ms());
        let mut shard = self.shared.shards.lock(hash);

        let index = shard.table.index_of(hash, key);
        let stale = index.filter(|index| limit_of(&shard, *index) <= now + self.stale_ms);
        let _removed = stale.and_then(|index| shard.remove(index));
        drop(shard);
    }
}

impl<K: Clone + Eq + Hash, V: Clone> SharedStore<K, V> {
    #[inline(always)]
    fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    /// Stores a value in its shard, and unlocks that. `old` is the index of the key's node, if it has one. Returns
    /// `false` if the cache is closed.
    #[inline(always)]
    fn store(
        &self,
        mut shard: Shard<'_, K, V>,
        now: u64,
        hash: u64,
        old: Option<u32>,
        (key, value): (K, V),
        (lifetimes, weight): Terms,
    ) -> bool {
        // `close` sets the flag before it clears the shards, so under the lock no value slips through.
        if self.shards.is_closed() {
            return false;
        }

        // What leaves the cache is dropped at the end, without the lock.
        let expires_at = now + lifetimes.keep_ms;
        let value = Timed { value, expires_at };
        let (_replaced, _evicted, index);
        if let Some(old) = old {
            (index, _replaced) = (old, std::mem::replace(&mut shard.table[old].value, value));
            shard.record_fill(index, weight);
        } else {
            (index, _evicted) = shard.insert(now, hash, key, value, Some(weight));
        }

        if lifetimes.keep_ms < lifetimes.limit_ms || shard.table.extra(index).extends_to > 0 {
            shard.table.extra_mut(index).extends_to = now + lifetimes.limit_ms;
        }

        self.shards.finish_write(shard, now, hash, index);
        true
    }

    /// Removes the entry of `key`, and revokes its loads.
    fn remove(&self, key: &K) {
        let hash = self.shards.hash(key);
        let mut shard = self.shards.lock(hash);
        shard.loads.revoke(hash, key);

        let index = shard.table.index_of(hash, key);
        let _removed = index.and_then(|index| shard.remove(index));
        drop(shard);
        self.watches.changed(key);
    }

    /// Removes all entries, and revokes all loads.
    fn clear(&self) {
        for mut shard in self.shards.lock_each() {
            shard.loads.revoke_all();
            shard.forget_history();

            let indices = shard.table.indices();
            let _removed: Vec<_> = indices.filter_map(|index| shard.remove(index)).collect();
            drop(shard);
        }
        self.watches.changed_all();
    }

    /// Copies the entries that have more than `stale_ms` to live, one shard at a time. No lock is held between two
    /// items, and this does not count as a use.
    fn copy_entries(&self, stale_ms: u64) -> impl Iterator<Item = (K, V)> {
        self.shards.lock_each().flat_map(move |shard| {
            let now = self.now_ms();
            let copy = |index| {
                let node = shard.table.get(index)?;
                let is_wanted = node.value.expires_at > now && limit_of(&shard, index) > now + stale_ms;
                is_wanted.then(|| (node.key.clone(), node.value.value.clone()))
            };
            shard.table.indices().filter_map(copy).collect::<Vec<_>>()
        })
    }
}

/// Returns the time at which a node expires however often it is read.
fn limit_of<K: Eq, V>(shard: &Shard<'_, K, V>, index: u32) -> u64 {
    let expires_at = shard.table[index].value.expires_at;
    expires_at.max(shard.table.extra(index).extends_to)
}

impl<K, V> Entries<K, V> for MemoryEntries<K, V>
where
    K: Clone + Eq + Hash + Send + Sync,
    V: Clone + Send + Sync,
{
    fn watches(&self) -> Option<&Watches<K>> {
        (self.stale_ms > 0).then_some(&self.shared.watches)
    }

    fn counters(&self) -> &Counters {
        &self.counters
    }

    fn rejections(&self) -> &Rejections {
        &self.rejections
    }

    /// Counts a miss. The caller has already looked for a fresh value, so this looks only for a stale one.
    fn get<'a>(&'a self, key: &'a K, _: bool) -> BoxFuture<'a, Lookup<'a, V>> {
        self.counters.misses.increment();
        let stale = self.watches().and_then(|_| {
            let (hash, now) = (self.shared.shards.hash(key), self.shared.now_ms());
            let mut shard = self.shared.shards.lock(hash);
            let (_, node) = shard.table.find(hash, key)?;
            (node.value.expires_at > now).then(|| node.value.value.clone())
        });
        Box::pin(ready(Lookup::Miss(stale)))
    }

    fn join(&self, key: &K, arrival: &mut Arrival, period: &Range<Instant>) -> Role<Leading<'_, K, V>, V> {
        let found = self.read(key, |loads, hash| {
            match loads.follow(hash, key, arrival, period) {
                Some(follower) => Role::Follower(follower),
                None => Role::Leader(Leading::Memory(Loading::new(self, loads.begin(hash, key, true)))),
            }
        });
        found.map_or_else(|role| role, |value| Role::Leader(Leading::Filled(value)))
    }

    fn begin_detached(&self, key: &K) -> Leading<'_, K, V> {
        let found = self.read(key, |loads, hash| {
            Loading::new(self, loads.begin(hash, key, false))
        });
        found.map_or_else(Leading::Memory, Leading::Filled)
    }

    fn insert(&self, key: K, value: V) -> BoxFuture<'_, Result<()>> {
        let open = self.check_open("insert");
        Box::pin(ready(open.map(|()| self.insert_now(key, value))))
    }

    fn invalidate(&self, key: K) -> BoxFuture<'_, Result<()>> {
        self.shared.remove(&key);
        self.counters.invalidations.increment();
        Box::pin(ready(self.check_open("invalidate")))
    }

    fn invalidate_all(&self) -> BoxFuture<'_, Result<()>> {
        let _sweep = self.shared.sweeps.begin();
        self.shared.clear();
        Box::pin(ready(self.check_open("invalidate_all")))
    }

    fn count(&self) -> BoxFuture<'_, Result<u64>> {
        let shards = &self.shared.shards;
        shards.sweep(self.shared.now_ms(), usize::MAX);
        let open = self.check_open("entry_count");
        Box::pin(ready(open.map(|()| shards.stats().entries as u64)))
    }

    fn health(&self) -> BoxFuture<'_, Result<()>> {
        let open = self.check_open("health");
        Box::pin(ready(open.and_then(|()| self.rejections.health(&self.counters))))
    }

    fn close(&self) -> BoxFuture<'_, Result<()>> {
        self.shared.shards.mark_closed();
        self.shared.clear();
        Box::pin(ready(Ok(())))
    }
}
