//! [`Memory`], the store in the memory of one process. It locks the shard of a key for each operation.
//!
//! Besides content, a key may have a *lease* (the right to fill it) and a *floor* (the version that a fill
//! must exceed); see [`crate::slot`]. Evicted entries are dropped only after the shard is unlocked, because
//! dropping a value may take long.

use std::{
    borrow::Borrow,
    fmt,
    hash::Hash,
    pin::Pin,
    str::FromStr,
    task::{Context, Poll},
    time::Duration,
};

use backends::{__private::quote, Error, ErrorKind, Result, text::is_name};
use clock::{Clock, CoarseClock};

pub use self::builder::{MemoryBuilder, WeightedBuilder};
use self::slots::{Lookup, PackedSlot};
pub(crate) use self::{
    builder::DEFAULT_CAPACITY,
    shard::Expires,
    shards::{Locked, MAX_CAPACITY, Shards},
    table::spread,
    weight::WeightLimit,
};
use crate::{
    Ack, Acks, Floor, Store,
    backend::{
        Capability, Entry, Fill, FillResponse, LeaseRequest, LeaseResponse, LeaseToken, Namespace, Refusal,
    },
    slot::{Content, Slot},
};

mod builder;
mod ghost;
mod shard;
mod shards;
mod slots;
mod sweep;
mod table;
mod weight;
mod weighted_ghost;

pub(crate) const BACKEND: &str = "memory";

/// An in-memory store that holds at most [`max_capacity`](MemoryBuilder::max_capacity) entries.
///
/// The store never exceeds its capacity, even briefly. When it is full, its [`Policy`] selects the entry to evict.
///
/// The store also keeps a *lease* for each key that is being loaded, and a *floor* for each key that was recently
/// invalidated (see [`slot`](crate::slot)). These keys count as entries even if they have no value. Once keys
/// without a value take more than 10% of the capacity, they are evicted first, so that they cannot push out cached
/// values.
///
/// There is no background cleanup thread. Instead, each call that caches a loaded row frees some expired entries.
/// About once a second, one of these calls sweeps all shards. If you stop writing to the store, expired values stay
/// in memory, but they are never served. Times have a resolution of one millisecond. Unless the clock itself lags,
/// values never expire late, and leases and floors never expire early.
///
/// Keys are split across shards, and each operation is atomic because it locks the key's shard. Values are cloned
/// under that lock, so wrap large values in an [`Arc`](std::sync::Arc). The `Clone`, `Eq`, `Hash` and `Drop`
/// implementations of keys and values must not use the cache that contains them.
///
/// ```
/// use cache::{Memory, Policy};
///
/// let store: Memory<u64, String> = Memory::builder().max_capacity(10_000).policy(Policy::Lru).build()?;
/// assert!(store.is_empty());
/// # Ok::<(), cache::Error>(())
/// ```
pub struct Memory<K, V, C = CoarseClock> {
    shards: Shards<K, PackedSlot<V>>,
    clock: C,
    capacity: usize,
    policy: Policy,
    weight_limit: Option<WeightLimit<K, V>>,
    /// Whether [`open`](crate::open()) gives this store to everyone who requests its name.
    is_named: bool,
}

/// The eviction policy, which selects the entry to evict when the store is full.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Policy {
    /// Evicts the least recently used entry of the shard. A scan over many keys displaces all other entries.
    Lru,
    /// S3-FIFO, which quickly evicts entries that are not reused.
    ///
    /// New entries start in a small queue that has 10% of the capacity. An entry that is used more than once in the
    /// small queue moves to the main queue. In the main queue, each use saves the entry from being evicted once. A
    /// key that was evicted recently goes straight to the main queue when it is cached again. Until the first
    /// eviction, new keys also go to the main queue if the small queue is full.
    ///
    /// Yang, Zhang, Qiu, Yue, Rashmi: *FIFO queues are all you need for cache eviction*, SOSP 2023.
    #[default]
    S3Fifo,
}

impl Policy {
    /// All policies.
    pub const ALL: &'static [Self] = &[Self::Lru, Self::S3Fifo];

    /// Returns the policy's name, as used in configuration.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Lru => "lru",
            Self::S3Fifo => "s3-fifo",
        }
    }
}

impl fmt::Display for Policy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Policy {
    type Err = Error;

    /// Parses a policy name, ignoring case.
    fn from_str(name: &str) -> Result<Self> {
        let known = Self::ALL.iter().find(|policy| is_name(name, policy.as_str()));
        known.copied().ok_or_else(|| {
            let message = format!("unknown policy {}: use lru or s3-fifo", quote(name));
            Error::new(ErrorKind::Invalid, BACKEND, "parse", message)
        })
    }
}

/// The size and counters of a [`Memory`] store.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// The current number of entries, including expired ones that were not dropped yet.
    pub entries: usize,
    /// The number of entries that hold no value. Such an entry only records that its key is being loaded or was
    /// recently invalidated.
    pub bare: usize,
    /// Reads that found a cached result, whether fresh or stale.
    pub hits: u64,
    /// Reads that found no cached result.
    pub misses: u64,
    /// Entries that were evicted because the store was full.
    pub evicted: u64,
    /// Cached results that were dropped because they had expired.
    pub expired: u64,
    /// The total weight of the values, for a store with a [`max_weight`](MemoryBuilder::max_weight).
    pub weight: u64,
}

/// Synchronous, infallible versions of the [`Store`] methods, for tests and benchmarks. They keep working after `close`.
#[doc(hidden)]
impl<K, V, C: Clock> Memory<K, V, C>
where
    K: Clone + Eq + Hash,
    V: Clone,
{
    /// Returns the entry of `key`, fresh or stale. See [`Store::get`].
    #[inline(always)]
    pub fn get_now<Q>(&self, key: &Q) -> Option<Entry<V>>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let (lookup, mut shard) = self.lock(key);
        match shard.get(&lookup) {
            Ok(entry) => Some(entry),
            Err(index) => {
                shard.misses += 1;
                let _expired = index.and_then(|index| shard.remove_if_expired(lookup.now, index));
                drop(shard);
                None
            }
        }
    }

    /// Requests a lease on `key`, which is the exclusive right to cache its row after loading it. See
    /// [`Store::lease`].
    pub fn lease_now(&self, key: &K, request: LeaseRequest) -> LeaseResponse<Entry<V>> {
        let (lookup, mut shard) = self.lock(key);
        let (leased, _evicted) = shard.lease(&lookup, request);
        drop(shard);
        leased
    }

    /// Stores a loaded row if the lease identified by `token` is still valid. See [`Store::fill`].
    pub fn fill_now(&self, key: &K, token: LeaseToken, fill: Fill<V>) -> FillResponse {
        // A value that can never fit is not stored. The lease is released, so that others need not wait for
        // it.
        let Ok(weight) = self.weigh("fill", key, &fill) else {
            self.release_now(key, token);
            return FillResponse::Refused(Refusal::Revoked);
        };

        let (lookup, mut shard) = self.lock(key);
        let Some(index) = shard.find(&lookup) else {
            return FillResponse::Refused(Refusal::Revoked);
        };

        let now = lookup.now;
        let filled = shard.with_slot(index, |slot| slot.fill(now, token, to_content(fill, now)));
        if filled == FillResponse::Stored {
            shard.record_fill(index, weight);
            self.shards.finish_write(shard, now, lookup.hash, index);
        } else {
            let _expired = shard.remove_if_expired(now, index);
            drop(shard);
        }
        filled
    }

    /// Extends a [lease](crate::slot). See [`Store::renew`].
    pub fn renew_now(&self, key: &K, token: LeaseToken, ttl: Duration) -> bool {
        let renewed = self.with_slot(key, |slot, now| slot.renew(now, token, millis_rounded_up(ttl)));
        renewed.unwrap_or(false)
    }

    /// Releases a [lease](crate::slot). See [`Store::release`].
    pub fn release_now(&self, key: &K, token: LeaseToken) {
        self.with_slot(key, |slot, _| slot.release(token));
    }

    /// Removes the cached value of `key` and revokes its lease. For the duration `keep`, the store rejects loaded
    /// rows whose version is at or below `floor`. See [`Store::invalidate`].
    pub fn invalidate_now(&self, key: &K, floor: Floor, keep: Duration) {
        let keep_ms = millis_rounded_up(keep);
        let (lookup, mut shard) = self.lock(key);

        // There is nothing to drop, and no floor to leave.
        if keep_ms == 0 && shard.find(&lookup).is_none() {
            return;
        }

        let (index, _evicted) = shard.find_or_insert(&lookup);
        let _expired = shard.invalidate(lookup.now, index, floor, keep_ms);
        drop(shard);
    }

    /// Stores a row unconditionally, without checking for a lease or a recent invalidation. See [`Store::put`].
    pub fn put_now(&self, key: &K, fill: Fill<V>) {
        let Ok(weight) = self.weigh("put", key, &fill) else {
            // The new value can never fit, and the old one must not stay.
            return self.remove_now(key);
        };

        let (lookup, mut shard) = self.lock(key);
        let (index, _evicted) = shard.find_or_insert(&lookup);
        shard.with_slot(index, |slot| slot.put(to_content(fill, lookup.now)));
        shard.record_fill(index, weight);
        self.shards.finish_write(shard, lookup.now, lookup.hash, index);
    }

    /// Removes everything that is stored for `key`, including the record of a recent invalidation (its floor). See
    /// [`Store::remove`].
    pub fn remove_now(&self, key: &K) {
        let (lookup, mut shard) = self.lock(key);
        let _removed = shard.find(&lookup).and_then(|index| shard.remove(index));
        drop(shard);
    }
}

impl<K, V, C: Clock> Memory<K, V, C>
where
    K: Clone + Eq + Hash,
    V: Clone,
{
    /// Removes all cached values and revokes all [leases](crate::slot). The store still remembers recent
    /// invalidations, so it keeps rejecting row versions that a recent write made stale.
    ///
    /// Shards are cleared one at a time. Once this returns, every value cached before the call is gone, and no load
    /// that held a lease before the call can store its result. If loads read other entries of this store, call it
    /// once more for each level of nesting, because a load during the call can still read an old entry.
    pub fn clear(&self) {
        let now = self.now_ms();
        for mut shard in self.shards.lock_each() {
            shard.forget_history();

            // This sets no new floor. A node stays only for an earlier one.
            for index in shard.table.indices() {
                if shard.table.get(index).is_some() {
                    shard.invalidate(now, index, Floor::UNKNOWN, 0);
                }
            }
        }
    }

    /// Returns the number of entries, including expired ones that were not dropped yet. Locks each shard in
    /// turn.
    #[must_use]
    pub fn len(&self) -> usize {
        self.stats().entries
    }

    /// Returns whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns a snapshot of the store's size and counters. This locks each shard in turn.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.shards.stats()
    }

    /// Returns the weight of the value, or 0 if the store has no weight limit. Fails for a value that is too heavy.
    fn weigh(&self, op: &'static str, key: &K, fill: &Fill<V>) -> Result<u64> {
        match (&self.weight_limit, &fill.value) {
            (Some(limit), Some(value)) => limit.weigh(op, key, value),
            _ => Ok(0),
        }
    }

    /// Calls `operation` with the slot of `key` and the time, if there is such a slot.
    fn with_slot<R>(&self, key: &K, operation: impl FnOnce(&mut Slot<V>, u64) -> R) -> Option<R> {
        let (lookup, mut shard) = self.lock(key);
        let index = shard.find(&lookup)?;
        let result = shard.with_slot(index, |slot| operation(slot, lookup.now));

        let _expired = shard.remove_if_expired(lookup.now, index);
        drop(shard);
        Some(result)
    }

    /// Reads the clock and hashes `key`, and only then locks its shard.
    #[inline(always)]
    fn lock<'a, Q: Hash + ?Sized>(&self, key: &'a Q) -> (Lookup<'a, Q>, Locked<'_, K, PackedSlot<V>>) {
        let (hash, now) = (self.shards.hash(key), self.now_ms());
        (Lookup { key, hash, now }, self.shards.lock(hash))
    }

    fn now_ms(&self) -> u64 {
        self.clock.now().as_nanos() / 1_000_000
    }
}

impl<K, V, C> Memory<K, V, C> {
    /// Marks the store as one that caches share by its name.
    pub(crate) fn named(mut self) -> Self {
        self.is_named = true;
        self
    }

    /// Returns the maximum number of entries.
    #[must_use]
    pub const fn capacity(&self) -> usize {
        self.capacity
    }

    /// Returns the eviction policy.
    #[must_use]
    pub const fn policy(&self) -> Policy {
        self.policy
    }
}

fn to_content<V>(fill: Fill<V>, now: u64) -> Content<V> {
    Content {
        value: fill.value,
        version: fill.version,
        fresh_until: now.saturating_add(millis_rounded_down(fill.fresh)),
        expires_at: now.saturating_add(millis_rounded_down(fill.keep)),
        load_ms: u32::try_from(fill.load_time.as_millis()).unwrap_or(u32::MAX),
    }
}

/// The maximum duration in milliseconds, which is 71,000 years. Added to a time, it does not overflow,
/// and is still an exact number in Lua.
pub(crate) const MAX_MS: u64 = 1 << 51;

/// Rounds down to milliseconds, so that content is never kept longer than requested.
#[inline]
pub(crate) fn millis_rounded_down(duration: Duration) -> u64 {
    // Limit the seconds first, so that the product cannot overflow.
    let seconds = duration.as_secs().min(MAX_MS);
    let millis = seconds * 1_000 + u64::from(duration.subsec_millis());
    millis.min(MAX_MS)
}

/// Rounds up to milliseconds, so that leases and floors never end early.
#[inline]
pub(crate) fn millis_rounded_up(duration: Duration) -> u64 {
    millis_rounded_down(duration.saturating_add(Duration::from_nanos(999_999)))
}

/// A future that calls a function when it is polled. Unlike an `async` block, it is always inlined, so a hit does
/// not copy the fields of the entry that its caller ignores.
struct WhenPolled<F>(F);

impl<T, F: Fn() -> T> Future for WhenPolled<F> {
    type Output = T;

    #[inline(always)]
    fn poll(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<T> {
        Poll::Ready((self.0)())
    }
}

impl<K, V, C> Store<K, V> for Memory<K, V, C>
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
    C: Clock,
{
    fn capability(&self) -> Capability {
        Capability::new(BACKEND).max_entries(self.capacity)
    }

    fn get(&self, key: &K) -> impl Future<Output = Result<Option<Entry<V>>>> + Send {
        WhenPolled(
            #[inline(always)]
            move || self.shards.check_open("get").map(|()| self.get_now(key)),
        )
    }

    async fn get_many(&self, keys: &[K]) -> Vec<Result<Option<Entry<V>>>> {
        keys.iter()
            .map(|key| self.shards.check_open("get_many").map(|()| self.get_now(key)))
            .collect()
    }

    async fn lease(&self, key: &K, request: LeaseRequest) -> Result<LeaseResponse<Entry<V>>> {
        self.shards.check_open("lease")?;
        Ok(self.lease_now(key, request))
    }

    async fn fill(&self, key: &K, token: LeaseToken, fill: Fill<V>) -> Result<FillResponse> {
        self.shards.check_open("fill")?;
        self.weigh("fill", key, &fill)?;
        Ok(self.fill_now(key, token, fill))
    }

    async fn renew(&self, key: &K, token: LeaseToken, ttl: Duration) -> Result<bool> {
        self.shards.check_open("renew")?;
        Ok(self.renew_now(key, token, ttl))
    }

    async fn current_lease(&self, key: &K) -> Result<Option<LeaseToken>> {
        self.shards.check_open("lease")?;
        Ok(self.with_slot(key, |slot, now| slot.current_lease(now)).flatten())
    }

    fn unreadable_entries(&self) -> u64 {
        0
    }

    /// Returns the namespace of a store that caches share by name. The address of its shards identifies it.
    fn namespace(&self) -> Option<Namespace> {
        self.is_named.then(|| Namespace {
            path: format!("{BACKEND} {:#x}\n", self.shards.address()),
            default_server: None,
        })
    }

    async fn release(&self, key: &K, token: LeaseToken) -> Result<()> {
        self.shards.check_open("release")?;
        self.release_now(key, token);
        Ok(())
    }

    async fn invalidate(&self, key: &K, floor: Floor, keep: Duration, ack: Ack) -> Result<Acks> {
        self.shards.check_open("invalidate")?;
        if !Store::capability(self).supports(ack) {
            let message = format!("an in-memory store does not support {ack:?}");
            return Err(Error::new(ErrorKind::Unsupported, BACKEND, "invalidate", message));
        }

        self.invalidate_now(key, floor, keep);
        Ok(Acks::default())
    }

    async fn put(&self, key: &K, fill: Fill<V>) -> Result<()> {
        self.shards.check_open("put")?;
        self.weigh("put", key, &fill)?;
        self.put_now(key, fill);
        Ok(())
    }

    async fn remove(&self, key: &K) -> Result<()> {
        self.shards.check_open("remove")?;
        self.remove_now(key);
        Ok(())
    }

    async fn health(&self) -> Result<()> {
        self.shards.check_open("health")
    }

    async fn close(&self) -> Result<()> {
        self.shards.mark_closed();
        self.clear();
        Ok(())
    }
}

backends::impl_debug!(<K, V, C: fmt::Debug> Memory { capacity, policy, clock });
