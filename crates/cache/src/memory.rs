//! [`Memory`], the store in the memory of one process. It selects the shard of a key, and locks it for each
//! operation.
//!
//! Besides content, a key may have a *lease* (the right to fill it) and a *floor* (the version that a fill
//! must exceed); see [`crate::slot`]. Evicted entries are dropped only after the shard is unlocked, because
//! dropping a value may take long.

use std::{
    borrow::Borrow,
    fmt,
    hash::{BuildHasher, Hash},
    ops::Deref,
    pin::Pin,
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    task::{Context, Poll},
    time::Duration,
};

use backends::{__private::quote, Error, ErrorKind, Result, text::is_name};
use clock::{Clock, CoarseClock};
use parking_lot::Mutex;

pub use self::builder::{MemoryBuilder, WeightedBuilder};
pub(crate) use self::{builder::DEFAULT_CAPACITY, weight::WeightLimit};
use self::{
    builder::MIN_SHARD_CAPACITY,
    shard::{Group, Lookup, Miss, Shard},
};
use crate::{
    Ack, Acks, Floor, Store,
    backend::{
        Capability, Entry, Fill, FillResponse, LeaseRequest, LeaseResponse, LeaseToken, Namespace, Refusal,
    },
    slot::Content,
};

mod builder;
mod ghost;
mod links;
mod shard;
mod sweep;
mod weight;

pub(crate) const BACKEND: &str = "memory";

/// The `idle_ms` of a read that does not extend the life of its entry.
pub(crate) const NO_IDLE_TIME: u64 = 0;

type HashBuilder = hashbrown::DefaultHashBuilder;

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
/// The `*_now` methods are synchronous, infallible versions of the [`Store`] methods. They keep working after
/// [`close`](Store::close), which clears the store.
///
/// ```
/// use cache::{Memory, Policy};
///
/// let store: Memory<u64, String> = Memory::builder().max_capacity(10_000).policy(Policy::Lru).build()?;
/// assert!(store.is_empty());
/// # Ok::<(), cache::Error>(())
/// ```
pub struct Memory<K, V, C = CoarseClock> {
    shards: Box<[LockedShard<K, V>]>,
    hasher: HashBuilder,
    clock: C,
    capacity: usize,
    policy: Policy,
    weight_limit: Option<Arc<WeightLimit<K, V>>>,
    /// The time in milliseconds from which a write checks all shards for expired entries.
    next_sweep: AtomicU64,
    closed: AtomicBool,
    /// Whether [`open`](crate::open()) gives this store to everyone who requests its name.
    is_named: bool,
}

type LockedShard<K, V> = CachePadded<Mutex<Shard<K, V>>>;

/// Keeps the locks of two shards out of the same cache line, and out of the pair of lines that is prefetched
/// together.
#[repr(align(128))]
struct CachePadded<T>(T);

impl<T> Deref for CachePadded<T> {
    type Target = T;

    #[inline]
    fn deref(&self) -> &T {
        &self.0
    }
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

/// The counters of one shard.
type ShardStats = Stats;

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
        self.get_and_touch(key, NO_IDLE_TIME)
    }

    /// Returns the entry of `key`, and keeps it for at least another `idle_ms`, but not beyond the time at
    /// which it becomes stale. [`NO_IDLE_TIME`] changes nothing.
    #[inline(always)]
    pub(crate) fn get_and_touch<Q>(&self, key: &Q, idle_ms: u64) -> Option<Entry<V>>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let lookup = self.lookup(key);
        let mut shard = self.shard(lookup).lock();
        match shard.get(lookup, key, idle_ms) {
            Ok(entry) => Some(entry),
            Err(Miss { node_index }) => {
                // `node_index` is the node of the key, if it has one. This counts the miss, and removes an
                // expired entry.
                let evicted = shard.record_miss(lookup, node_index);
                drop(shard);
                drop(evicted);
                None
            }
        }
    }

    /// Requests a lease on `key`, which is the exclusive right to cache its row after loading it. See
    /// [`Store::lease`].
    pub fn lease_now(&self, key: &K, request: LeaseRequest) -> LeaseResponse<Entry<V>> {
        let lookup = self.lookup(key);
        let ttl_ms = millis_rounded_up(request.ttl);
        let (leased, evicted) =
            self.shard(lookup)
                .lock()
                .lease(lookup, key, request.token, ttl_ms, request.seen);
        drop(evicted);
        leased
    }

    /// Returns the token of the lease of `key`. If there is none, it takes one that does not expire, with
    /// `token`. Returns the entry instead if there is one whose `fresh_ms` is above `stale_ms`.
    pub(crate) fn share_lease(
        &self,
        key: &K,
        token: LeaseToken,
        stale_ms: i64,
    ) -> Result<LeaseToken, Entry<V>> {
        let lookup = self.lookup(key);
        let mut shard = self.shard(lookup).lock();

        let (mut response, evicted) = shard.lease(lookup, key, token, MAX_MS, None);
        if let LeaseResponse::Filled(entry) = &response
            && entry.fresh_ms <= stale_ms
        {
            // The key has a node, so nothing is evicted.
            response = shard.lease(lookup, key, token, MAX_MS, Some(entry.fresh_until)).0;
        }

        let shared = match response {
            LeaseResponse::Granted => Ok(token),
            LeaseResponse::Held { .. } => Ok(shard.current_lease(lookup, key).unwrap_or(token)),
            LeaseResponse::Filled(entry) => Err(entry),
        };

        drop(shard);
        drop(evicted);
        shared
    }

    /// Stores a loaded row if the lease identified by `token` is still valid. See [`Store::fill`].
    pub fn fill_now(&self, key: &K, token: LeaseToken, fill: Fill<V>) -> FillResponse {
        // A value that can never fit is not stored. The lease is released, so that others need not wait for
        // it.
        let weight = self.weigh(key, &fill);
        if self.is_too_heavy(weight) {
            self.release_now(key, token);
            return FillResponse::Refused(Refusal::Revoked);
        }

        let lookup = self.lookup(key);
        let content = to_content(fill, lookup.now);
        let (filled, evicted) =
            self.store_content(lookup, |shard| shard.fill(lookup, key, token, content, weight));
        drop(evicted);
        filled
    }

    /// Extends a [lease](crate::slot). See [`Store::renew`].
    pub fn renew_now(&self, key: &K, token: LeaseToken, ttl: Duration) -> bool {
        let lookup = self.lookup(key);
        self.shard(lookup)
            .lock()
            .renew(lookup, key, token, millis_rounded_up(ttl))
    }

    /// Releases a [lease](crate::slot). See [`Store::release`].
    pub fn release_now(&self, key: &K, token: LeaseToken) {
        let lookup = self.lookup(key);
        let evicted = self.shard(lookup).lock().release(lookup, key, token);
        drop(evicted);
    }

    /// Removes the cached value of `key` and revokes its lease. For the duration `keep`, the store rejects loaded
    /// rows whose version is at or below `floor`. See [`Store::invalidate`].
    pub fn invalidate_now(&self, key: &K, floor: Floor, keep: Duration) {
        let lookup = self.lookup(key);
        let keep_ms = millis_rounded_up(keep);
        let evicted = self.shard(lookup).lock().invalidate(lookup, key, floor, keep_ms);
        drop(evicted);
    }

    /// Stores a row unconditionally, without checking for a lease or a recent invalidation. See [`Store::put`].
    pub fn put_now(&self, key: &K, fill: Fill<V>) {
        let weight = self.weigh(key, &fill);
        if self.is_too_heavy(weight) {
            // The new value can never fit, and the old one must not stay.
            return self.remove_now(key);
        }

        let lookup = self.lookup(key);
        let content = to_content(fill, lookup.now);
        drop(self.store_content(lookup, |shard| shard.put(lookup, key, content, weight)));
    }

    /// Applies `write` to the shard of a key, and then drops what has expired or weighs too much.
    #[inline]
    fn store_content<T>(&self, lookup: Lookup<'_>, write: impl FnOnce(&mut Shard<K, V>) -> T) -> T {
        let mut shard = self.shard(lookup).lock();
        let result = write(&mut shard);
        let expired = shard.sweep(lookup, sweep::NODES_PER_WRITE);
        drop(shard);
        drop(expired);

        if lookup.now >= self.next_sweep.load(Ordering::Relaxed) {
            self.sweep_for_elapsed_time(lookup);
        }

        if let Some(weight_limit) = &self.weight_limit {
            self.enforce_weight_limit(weight_limit, lookup);
        }
        result
    }

    /// Sweeps all shards, in proportion to the time since that was last done.
    #[cold]
    fn sweep_for_elapsed_time(&self, lookup: Lookup<'_>) {
        let due_at = self
            .next_sweep
            .swap(lookup.now + sweep::PERIOD_MS, Ordering::Relaxed);
        // If it is no longer due, another thread was first.
        if let Some(delay) = lookup.now.checked_sub(due_at) {
            let nodes = (sweep::PERIOD_MS + delay) * sweep::NODES_PER_MS;
            self.sweep_shards(lookup, usize::try_from(nodes).unwrap_or(usize::MAX));
        }
    }

    fn sweep_shards(&self, lookup: Lookup<'_>, nodes: usize) {
        for shard in &self.shards {
            let expired = shard.lock().sweep(lookup, nodes);
            drop(expired);
        }
    }

    /// Drops all expired entries, and returns the number of those with content.
    pub(crate) fn count_content(&self) -> usize {
        self.sweep_shards(self.lookup_without_key(), usize::MAX);
        let stats = self.stats();
        stats.entries - stats.bare
    }

    /// Copies the unexpired entries, one shard at a time. No lock is held between two items.
    pub(crate) fn entries(&self) -> impl Iterator<Item = (K, Entry<V>)> {
        self.shards.iter().flat_map(|shard| {
            let now = self.now_ms();
            shard.lock().entries(now)
        })
    }

    /// Revokes all leases that were taken before this call. Content remains.
    pub(crate) fn revoke_leases(&self) {
        let now = self.now_ms();
        for shard in &self.shards {
            let leases = shard.lock().leases(now);
            for (key, token) in leases {
                self.release_now(&key, token);
            }
        }
    }

    /// Returns the weight of the value, or 0 if the store has no weight limit.
    #[inline]
    fn weigh(&self, key: &K, fill: &Fill<V>) -> u64 {
        let weight_limit = self.weight_limit.as_ref();
        weight_limit.map_or(0, |limit| limit.weigh_value(key, fill.value.as_ref()))
    }

    /// Returns whether a value of this weight alone exceeds the limit for the whole store.
    #[inline]
    fn is_too_heavy(&self, weight: u64) -> bool {
        self.weight_limit
            .as_ref()
            .is_some_and(|limit| weight > limit.limit())
    }

    /// Evicts entries until the total weight is within the limit. `lookup` is that of the key that was just stored.
    fn enforce_weight_limit(&self, weight_limit: &WeightLimit<K, V>, lookup: Lookup<'_>) {
        // The first eviction starts at the shard that has grown, which keeps the shards at their size. A heavy value
        // needs many evictions, and spreads them.
        let written = self.shard_index(lookup);
        let mut first = written;

        while weight_limit.total() > weight_limit.limit() {
            let group = self.group_from(first, written);
            let Some((index, queue)) = group.next_in_line(weight_limit.is_small_full()) else {
                return;
            };

            let entries = group.extrapolate(self.shards.len());
            let evicted = self.shards[index].lock().evict_oldest(lookup, queue, entries);
            first += usize::from(evicted.is_some());
        }
    }

    /// Joins the shards from `first` on, until they hold as many entries as justify a shard of their own.
    fn group_from(&self, first: usize, written: usize) -> Group {
        let count = self.shards.len();
        let mut group = Group::default();

        for index in (first..first + count).map(|index| index % count) {
            self.shards[index]
                .lock()
                .join(&mut group, index, index == written);
            if group.entries() >= MIN_SHARD_CAPACITY {
                break;
            }
        }
        group
    }

    /// Fails for a value that is too heavy. The methods of `Store` report that, whereas the `_now` ones
    /// cannot.
    #[inline]
    pub(crate) fn check_weight(&self, op: &'static str, key: &K, fill: &Fill<V>) -> Result<()> {
        let weight = self.weigh(key, fill);
        if !self.is_too_heavy(weight) {
            return Ok(());
        }

        let message = format!(
            "cannot cache the value: it weighs {weight}, which exceeds the maximum total weight (max_weight)"
        );
        Err(Error::new(ErrorKind::Invalid, BACKEND, op, message))
    }

    /// Removes everything that is stored for `key`, including the record of a recent invalidation (its floor). See
    /// [`Store::remove`].
    pub fn remove_now(&self, key: &K) {
        let lookup = self.lookup(key);
        let evicted = self.shard(lookup).lock().remove(lookup, key);
        drop(evicted);
    }

    /// Removes all cached values and revokes all [leases](crate::slot). The store still remembers recent
    /// invalidations, so it keeps rejecting row versions that a recent write made stale.
    ///
    /// Shards are cleared one at a time. Once this returns, every value cached before the call is gone, and no load
    /// that held a lease before the call can store its result. If loads read other entries of this store, call it
    /// once more for each level of nesting, because a load during the call can still read an old entry.
    pub fn clear(&self) {
        let lookup = self.lookup_without_key();
        for shard in &self.shards {
            shard.lock().clear(lookup);
        }
    }

    /// Returns the number of entries, including expired ones that were not dropped yet. Locks each shard in
    /// turn.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.lock().len()).sum()
    }

    /// Returns whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns a snapshot of the store's size and counters. This locks each shard in turn.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let weight = self
            .weight_limit
            .as_ref()
            .map_or(0, |weight_limit| weight_limit.total());

        let mut total = Stats {
            weight,
            ..Stats::default()
        };
        for shard in &self.shards {
            let shard_stats = shard.lock().stats();
            total.entries += shard_stats.entries;
            total.bare += shard_stats.bare;
            total.hits += shard_stats.hits;
            total.misses += shard_stats.misses;
            total.evicted += shard_stats.evicted;
            total.expired += shard_stats.expired;
        }

        total
    }

    /// Reads the clock and hashes `key`, so that neither happens under the lock of its shard.
    #[inline]
    fn lookup<Q: Hash + ?Sized>(&self, key: &Q) -> Lookup<'_> {
        Lookup {
            now: self.now_ms(),
            hash: self.hasher.hash_one(key),
            hasher: &self.hasher,
        }
    }

    /// Reads the clock for an operation on a whole shard, which does not use the hash.
    #[inline]
    fn lookup_without_key(&self) -> Lookup<'_> {
        Lookup {
            now: self.now_ms(),
            hash: 0,
            hasher: &self.hasher,
        }
    }

    #[inline]
    fn now_ms(&self) -> u64 {
        self.clock.now().as_nanos() / 1_000_000
    }

    #[inline]
    fn shard(&self, lookup: Lookup<'_>) -> &Mutex<Shard<K, V>> {
        &self.shards[self.shard_index(lookup)]
    }

    /// Selects the shard of a key by the bits of the hash from 40 up, because the shard's own table uses the
    /// lowest and the highest bits.
    #[inline]
    fn shard_index(&self, lookup: Lookup<'_>) -> usize {
        (lookup.hash >> 40) as usize & (self.shards.len() - 1)
    }

    /// Makes [`check_open`](Self::check_open) fail from now on.
    pub(crate) fn mark_closed(&self) {
        self.closed.store(true, Ordering::Relaxed);
    }

    #[inline]
    pub(crate) fn check_open(&self, op: &'static str) -> Result<()> {
        if self.closed.load(Ordering::Relaxed) {
            return Err(Error::new(ErrorKind::Closed, BACKEND, op, "the store was closed"));
        }
        Ok(())
    }
}

impl<K, V, C> Memory<K, V, C> {
    /// Marks the store as one that caches share by its name.
    pub(crate) fn named(self) -> Self {
        Self {
            is_named: true,
            ..self
        }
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
    let Fill {
        value,
        version,
        fresh,
        keep,
        load_time,
    } = fill;

    Content {
        value,
        version,
        fresh_until: now.saturating_add(millis_rounded_down(fresh)),
        expires_at: now.saturating_add(millis_rounded_down(keep)),
        load_ms: u32::try_from(load_time.as_millis()).unwrap_or(u32::MAX),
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
            move || self.check_open("get").map(|()| self.get_now(key)),
        )
    }

    async fn get_many(&self, keys: &[K]) -> Vec<Result<Option<Entry<V>>>> {
        keys.iter()
            .map(|key| self.check_open("get_many").map(|()| self.get_now(key)))
            .collect()
    }

    async fn lease(&self, key: &K, request: LeaseRequest) -> Result<LeaseResponse<Entry<V>>> {
        self.check_open("lease")?;
        Ok(self.lease_now(key, request))
    }

    async fn fill(&self, key: &K, token: LeaseToken, fill: Fill<V>) -> Result<FillResponse> {
        self.check_open("fill")?;
        self.check_weight("fill", key, &fill)?;
        Ok(self.fill_now(key, token, fill))
    }

    async fn renew(&self, key: &K, token: LeaseToken, ttl: Duration) -> Result<bool> {
        self.check_open("renew")?;
        Ok(self.renew_now(key, token, ttl))
    }

    async fn current_lease(&self, key: &K) -> Result<Option<LeaseToken>> {
        self.check_open("lease")?;
        let lookup = self.lookup(key);
        Ok(self.shard(lookup).lock().current_lease(lookup, key))
    }

    fn unreadable_entries(&self) -> u64 {
        0
    }

    /// Returns the namespace of a store that caches share by name. The address of its shards identifies it.
    fn namespace(&self) -> Option<Namespace> {
        self.is_named.then(|| Namespace {
            path: format!("{BACKEND} {:p}\n", self.shards.as_ptr()),
            default_server: None,
        })
    }

    async fn release(&self, key: &K, token: LeaseToken) -> Result<()> {
        self.check_open("release")?;
        self.release_now(key, token);
        Ok(())
    }

    async fn invalidate(&self, key: &K, floor: Floor, keep: Duration, ack: Ack) -> Result<Acks> {
        self.check_open("invalidate")?;
        if !Store::capability(self).supports(ack) {
            let message = format!("an in-memory store does not support {ack:?}");
            return Err(Error::new(ErrorKind::Unsupported, BACKEND, "invalidate", message));
        }

        self.invalidate_now(key, floor, keep);
        Ok(Acks::default())
    }

    async fn put(&self, key: &K, fill: Fill<V>) -> Result<()> {
        self.check_open("put")?;
        self.check_weight("put", key, &fill)?;
        self.put_now(key, fill);
        Ok(())
    }

    async fn remove(&self, key: &K) -> Result<()> {
        self.check_open("remove")?;
        self.remove_now(key);
        Ok(())
    }

    async fn health(&self) -> Result<()> {
        self.check_open("health")
    }

    async fn close(&self) -> Result<()> {
        self.mark_closed();
        self.clear();
        Ok(())
    }
}

backends::impl_debug!(<K, V, C: fmt::Debug> Memory { capacity, policy, shards: shards.len(), clock });
