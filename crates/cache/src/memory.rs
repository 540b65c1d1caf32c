use std::{
    borrow::Borrow,
    fmt,
    hash::{BuildHasher, Hash},
    str::FromStr,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

use backends::{Error, ErrorKind, Result, text::is_name};
use clock::{Clock, CoarseClock};
use parking_lot::Mutex;

pub use self::builder::MemoryBuilder;
use self::shard::{Lookup, Shard};
pub(crate) use self::{builder::DEFAULT_CAPACITY, weight::WeightLimit};
use crate::{
    Ack, Acks, Capability, Entry, Fill, Floor, Store, Wish,
    slot::{Content, Filled, Leased, Refusal, Token},
};

mod builder;
mod ghost;
mod links;
mod shard;
mod weight;

pub(crate) const BACKEND: &str = "memory";

type HashBuilder = hashbrown::DefaultHashBuilder;

/// A store in the memory of this process, with at most [`capacity`](MemoryBuilder::capacity) entries.
///
/// Leases and floors without content count as entries too. The number of entries never exceeds the capacity,
/// even for a moment. When the store is full, its [`Policy`] selects the entry to evict. If leases and floors
/// without content take more than a tenth of the capacity, they are evicted first. Keys that are requested
/// but never filled therefore do not displace other entries.
///
/// Expired entries are dropped when a read or the search for an entry to evict encounters them. There is no
/// background thread for this. Until then an expired entry takes up room, but is not served. Times have a
/// resolution of one millisecond. Content is kept no longer than requested, and leases and floors no shorter,
/// apart from the lag of the clock.
///
/// Each key belongs to a shard, and each operation is one step under the lock of that shard. Values are
/// cloned under the lock, so wrap large values in an [`Arc`](std::sync::Arc). The `Clone`, `Eq`, `Hash` and
/// `Drop` implementations of keys and values must not use the cache that contains them.
///
/// Methods whose names end in `_now` correspond to those of [`Store`], but never wait or fail. After
/// [`close`](Store::close) they continue to work, on a store that was cleared.
pub struct Memory<K, V, C = CoarseClock> {
    shards: Box<[LockedShard<K, V>]>,
    hasher: HashBuilder,
    clock: C,
    capacity: usize,
    policy: Policy,
    weight_limit: Option<Arc<WeightLimit<K, V>>>,
    closed: AtomicBool,
    /// Whether [`open`](crate::open()) gives this store to everyone who asks for its name.
    is_named: bool,
}

type LockedShard<K, V> = CachePadded<Mutex<Shard<K, V>>>;

/// Keeps the locks of two shards out of the same cache line, and out of the pair of lines that is prefetched
/// together.
#[repr(align(128))]
struct CachePadded<T>(T);

/// Selects the entry to evict.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Policy {
    /// Evicts the least recently used entry of the shard. A scan over many keys displaces all other entries.
    Lru,
    /// S3-FIFO, which evicts entries that were not used again soon. New entries start in a small queue, with
    /// a tenth of the room. Those that are used more than once there move to the main queue, where each use
    /// lets them stay for another round. Recently evicted keys go directly to the main queue.
    ///
    /// Yang, Zhang, Qiu, Yue, Rashmi: *FIFO queues are all you need for cache eviction*, SOSP 2023.
    #[default]
    S3Fifo,
}

impl Policy {
    /// All policies.
    pub const ALL: &'static [Self] = &[Self::Lru, Self::S3Fifo];

    /// Returns the name used in configurations.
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

    /// Parses a name in any case.
    fn from_str(name: &str) -> Result<Self> {
        let known = Self::ALL.iter().find(|policy| is_name(name, policy.as_str()));
        known.copied().ok_or_else(|| {
            let message = format!("unknown policy {name:?}: use lru or s3-fifo");
            Error::new(ErrorKind::Invalid, BACKEND, "parse", message)
        })
    }
}

/// The content and the counters of a [`Memory`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Stats {
    /// The current number of entries, including expired ones that were not dropped yet.
    pub entries: usize,
    /// The number of these that are leases and floors without content.
    pub bare: usize,
    /// Reads that found content, fresh or stale.
    pub hits: u64,
    /// Reads that found no content.
    pub misses: u64,
    /// Entries that were evicted for lack of room.
    pub evicted: u64,
    /// Entries with content that were dropped because they had expired.
    pub expired: u64,
    /// The total weight of the values, for a store built by [`MemoryBuilder::build_weighed`].
    pub weight: u64,
}

type Counts = Stats;

impl<K, V, C: Clock> Memory<K, V, C>
where
    K: Clone + Eq + Hash,
    V: Clone,
{
    /// Returns the entry of `key`, fresh or stale. See [`Store::get`].
    #[inline]
    pub fn get_now<Q>(&self, key: &Q) -> Option<Entry<V>>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        self.get_and_touch(key, 0)
    }

    /// Like [`get_now`](Self::get_now), but also keeps the entry for another `idle_ms`, as long as it is
    /// fresh.
    #[inline]
    pub(crate) fn get_and_touch<Q>(&self, key: &Q, idle_ms: u64) -> Option<Entry<V>>
    where
        K: Borrow<Q>,
        Q: Hash + Eq + ?Sized,
    {
        let at = self.at(key);
        let mut shard = self.shard(at).lock();
        match shard.get(at, key, idle_ms) {
            Ok(entry) => Some(entry),
            Err(index) => {
                let dropped = shard.missed(at, index);
                drop(shard);
                drop(dropped);
                None
            }
        }
    }

    /// Requests a lease to fill `key`. See [`Store::lease`].
    pub fn lease_now(&self, key: &K, wish: Wish) -> Leased<Entry<V>> {
        let at = self.at(key);
        let ms = ms_up(wish.ttl);
        let (leased, dropped) = self.shard(at).lock().lease(at, key, wish.token, ms, wish.seen);
        drop(dropped);
        leased
    }

    /// Takes a lease that does not expire, even if another caller holds one. Returns the entry instead if
    /// there is one.
    pub(crate) fn take_over_lease(&self, key: &K, token: Token) -> Option<Entry<V>> {
        let at = self.at(key);

        let mut shard = self.shard(at).lock();
        shard.revoke(at, key);
        let (leased, dropped) = shard.lease(at, key, token, MOST_MS, None);
        drop(shard);
        drop(dropped);

        match leased {
            Leased::Filled(entry) => Some(entry),
            Leased::Granted | Leased::Held { .. } => None,
        }
    }

    /// Stores a loaded row if the lease of `token` is still valid. See [`Store::fill`].
    pub fn fill_now(&self, key: &K, token: Token, fill: Fill<V>) -> Filled {
        if self.excess(key, &fill).is_some() {
            self.release_now(key, token);
            return Filled::Refused(Refusal::Revoked);
        }

        let at = self.at(key);
        let content = content(fill, at.now);
        let (filled, dropped) = self.shard(at).lock().fill(at, key, token, content);
        drop(dropped);
        self.shed();
        filled
    }

    /// Extends a lease. See [`Store::renew`].
    pub fn renew_now(&self, key: &K, token: Token, ttl: Duration) -> bool {
        let at = self.at(key);
        self.shard(at).lock().renew(at, key, token, ms_up(ttl))
    }

    /// Releases a lease. See [`Store::release`].
    pub fn release_now(&self, key: &K, token: Token) {
        let at = self.at(key);
        let dropped = self.shard(at).lock().release(at, key, token);
        drop(dropped);
    }

    /// Drops the content of `key`, revokes its lease, and refuses fills up to `floor` for the duration
    /// `keep`. See [`Store::invalidate`].
    pub fn invalidate_now(&self, key: &K, floor: Floor, keep: Duration) {
        let at = self.at(key);
        let ms = ms_up(keep);
        let dropped = self.shard(at).lock().invalidate(at, key, floor, ms);
        drop(dropped);
    }

    /// Stores a row without a lease, regardless of the floor. See [`Store::put`].
    pub fn put_now(&self, key: &K, fill: Fill<V>) {
        if self.excess(key, &fill).is_some() {
            return self.remove_now(key);
        }

        let at = self.at(key);
        let content = content(fill, at.now);
        let dropped = self.shard(at).lock().put(at, key, content);
        drop(dropped);
        self.shed();
    }

    /// Returns the weight of a value that exceeds the limit for all values together.
    fn excess(&self, key: &K, fill: &Fill<V>) -> Option<u64> {
        let weight_limit = self.weight_limit.as_ref()?;
        Some(weight_limit.of(key, fill.value.as_ref())).filter(|weight| *weight > weight_limit.most())
    }

    /// Evicts entries, one shard after the other, until the total weight is within the limit.
    #[inline]
    fn shed(&self) {
        let Some(weight_limit) = &self.weight_limit else {
            return;
        };

        let mut without_content = 0;
        while weight_limit.held() > weight_limit.most() && without_content < self.shards.len() {
            let shard = &self.shards[weight_limit.turn(self.shards.len())].0;
            let dropped = shard.lock().shed(Lookup {
                now: self.now(),
                hash: 0,
                hasher: &self.hasher,
            });
            without_content = if dropped.is_some() { 0 } else { without_content + 1 };
        }
    }

    fn check_weight(&self, op: &'static str, key: &K, fill: &Fill<V>) -> Result<()> {
        let Some(weight) = self.excess(key, fill) else {
            return Ok(());
        };
        let message = format!("a value weighs {weight}, which exceeds the maximum total weight");
        Err(Error::new(ErrorKind::Invalid, BACKEND, op, message))
    }

    /// Removes the key, including its floor. See [`Store::remove`].
    pub fn remove_now(&self, key: &K) {
        let at = self.at(key);
        let dropped = self.shard(at).lock().remove(at, key);
        drop(dropped);
    }

    /// Drops all content and revokes all leases, so that the results of running loads are not stored. Floors
    /// remain. Shards are cleared one after the other. Content that existed before the call, and loads that
    /// were running then, do not survive it.
    pub fn clear(&self) {
        let now = self.now();
        let hasher = &self.hasher;
        for shard in &self.shards {
            shard.0.lock().clear(Lookup { now, hash: 0, hasher });
        }
    }

    /// Returns the number of entries, including expired ones that were not dropped yet. Locks each shard in
    /// turn.
    #[must_use]
    pub fn len(&self) -> usize {
        self.shards.iter().map(|shard| shard.0.lock().len()).sum()
    }

    /// Returns whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the counters. Locks each shard in turn.
    #[must_use]
    pub fn stats(&self) -> Stats {
        let weight = self
            .weight_limit
            .as_ref()
            .map_or(0, |weight_limit| weight_limit.held());

        self.shards.iter().fold(
            Stats {
                weight,
                ..Stats::default()
            },
            |sum, shard| {
                let counts = shard.0.lock().counts();
                Stats {
                    entries: sum.entries + counts.entries,
                    bare: sum.bare + counts.bare,
                    hits: sum.hits + counts.hits,
                    misses: sum.misses + counts.misses,
                    evicted: sum.evicted + counts.evicted,
                    expired: sum.expired + counts.expired,
                    weight: sum.weight,
                }
            },
        )
    }

    #[inline]
    fn at<Q: Hash + ?Sized>(&self, key: &Q) -> Lookup<'_> {
        Lookup {
            now: self.now(),
            hash: self.hasher.hash_one(key),
            hasher: &self.hasher,
        }
    }

    #[inline]
    fn now(&self) -> u64 {
        self.clock.now().as_nanos() / 1_000_000
    }

    /// The shard is selected by bits of the hash that the shard's own table hardly uses.
    #[inline]
    fn shard(&self, at: Lookup<'_>) -> &Mutex<Shard<K, V>> {
        let shard = (at.hash >> 40) as usize & (self.shards.len() - 1);
        &self.shards[shard].0
    }

    fn check_open(&self, op: &'static str) -> Result<()> {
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

fn content<V>(fill: Fill<V>, now: u64) -> Content<V> {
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
        fresh_until: now.saturating_add(ms_down(fresh)),
        expires_at: now.saturating_add(ms_down(keep)),
        load_ms: u32::try_from(load_time.as_millis()).unwrap_or(u32::MAX),
    }
}

/// The maximum duration in milliseconds, which is 71,000 years. Adding it to a time does not overflow.
const MOST_MS: u64 = 1 << 51;

#[inline]
pub(crate) fn ms_down(duration: Duration) -> u64 {
    (duration.as_secs().min(MOST_MS) * 1_000 + u64::from(duration.subsec_millis())).min(MOST_MS)
}

#[inline]
fn ms_up(duration: Duration) -> u64 {
    ms_down(duration.saturating_add(Duration::from_nanos(999_999)))
}

impl<K, V, C> Store<K, V> for Memory<K, V, C>
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
    C: Clock,
{
    fn capability(&self) -> Capability {
        Capability::new(BACKEND).max_entries(self.capacity).renews()
    }

    async fn get(&self, key: &K) -> Result<Option<Entry<V>>> {
        self.check_open("get")?;
        Ok(self.get_now(key))
    }

    async fn get_many(&self, keys: &[K]) -> Vec<Result<Option<Entry<V>>>> {
        keys.iter()
            .map(|key| self.check_open("get_many").map(|()| self.get_now(key)))
            .collect()
    }

    async fn lease(&self, key: &K, wish: Wish) -> Result<Leased<Entry<V>>> {
        self.check_open("lease")?;
        Ok(self.lease_now(key, wish))
    }

    async fn fill(&self, key: &K, token: Token, fill: Fill<V>) -> Result<Filled> {
        self.check_open("fill")?;
        self.check_weight("fill", key, &fill)?;
        Ok(self.fill_now(key, token, fill))
    }

    async fn renew(&self, key: &K, token: Token, ttl: Duration) -> Result<bool> {
        self.check_open("renew")?;
        Ok(self.renew_now(key, token, ttl))
    }

    fn place(&self) -> Option<String> {
        self.is_named
            .then(|| format!("{BACKEND} {:p}\n", self.shards.as_ptr()))
    }

    async fn release(&self, key: &K, token: Token) -> Result<()> {
        self.check_open("release")?;
        self.release_now(key, token);
        Ok(())
    }

    async fn invalidate(&self, key: &K, floor: Floor, keep: Duration, ack: Ack) -> Result<Acks> {
        self.check_open("invalidate")?;
        if !Store::capability(self).gives(ack) {
            let message = format!("there is no {ack:?} in the memory of a process");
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
        self.closed.store(true, Ordering::Relaxed);
        self.clear();
        Ok(())
    }
}

backends::impl_debug!(<K, V, C: fmt::Debug> Memory { capacity, policy, shards: shards.len(), clock });
