//! [`Shards`], the one store in memory. It lies under [`Memory`](super::Memory), and so under the local copies of
//! Redis, and under a [`SimpleCache`](crate::SimpleCache). They differ in what they store for a key.
//!
//! Times are in milliseconds.

use std::{
    hash::{BuildHasher, Hash},
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
};

use backends::{Error, ErrorKind, Result};
use hashbrown::DefaultHashBuilder;

use super::{
    BACKEND, Policy, Stats,
    shard::{Expires, Group, Shard},
    sweep,
    weight::Weights,
};
use crate::sync::{Mutex, MutexGuard};

pub(crate) const MAX_CAPACITY: usize = 1 << 31;
pub(super) const MAX_SHARDS: usize = 1 << 12;
/// The minimum number of entries that justifies another shard.
const MIN_SHARD_CAPACITY: usize = 512;
/// The buckets of a larger shard could not be numbered with 32 bits.
const MAX_SHARD_CAPACITY: usize = 1 << 30;

/// A `T` for each key, in shards that each have a lock and an `L`.
pub(crate) struct Shards<K, T, L = ()> {
    shards: Box<[CachePadded<K, T, L>]>,
    hasher: DefaultHashBuilder,
    weights: Option<Arc<Weights>>,
    /// The time from which a write checks all shards for expired entries.
    next_sweep: AtomicU64,
    closed: AtomicBool,
}

pub(crate) type Locked<'a, K, T, L = ()> = MutexGuard<'a, Shard<K, T, L>>;

/// Keeps the locks of two shards out of the same cache line, and out of the pair of lines that is prefetched
/// together.
#[repr(align(128))]
struct CachePadded<K, T, L>(Mutex<Shard<K, T, L>>);

impl<K: Eq, T: Expires, L: Default> Shards<K, T, L> {
    /// `capacity` and `count` must be at least 1. Without a `count`, the number of shards suits the capacity.
    pub(crate) fn new(
        capacity: usize,
        count: Option<usize>,
        policy: Policy,
        max_weight: Option<u64>,
    ) -> Self {
        let count = count.unwrap_or_else(|| default_count(capacity));
        let weights = max_weight.map(|max| Arc::new(Weights::new(max, capacity)));

        let shard = |index| {
            // The first shards take the remainder of the division, one entry each.
            let own = capacity / count + usize::from(index < capacity % count);
            let shard = Shard::new(own.min(MAX_SHARD_CAPACITY), policy, weights.clone());
            CachePadded(Mutex::new(shard))
        };

        Self {
            shards: (0..count).map(shard).collect(),
            hasher: DefaultHashBuilder::default(),
            weights,
            next_sweep: AtomicU64::new(0),
            closed: AtomicBool::new(false),
        }
    }

    pub(crate) fn hash<Q: Hash + ?Sized>(&self, key: &Q) -> u64 {
        self.hasher.hash_one(key)
    }

    /// Locks the shard of the key with this `hash`.
    pub(crate) fn lock(&self, hash: u64) -> Locked<'_, K, T, L> {
        self.shards[self.index_of(hash)].0.lock()
    }

    /// Locks each shard in turn.
    pub(crate) fn lock_each(&self) -> impl Iterator<Item = Locked<'_, K, T, L>> {
        self.shards.iter().map(|shard| shard.0.lock())
    }

    /// Unlocks a shard whose node at `index` has new content, and drops what has expired or weighs too much.
    #[inline(always)]
    pub(crate) fn finish_write(&self, shard: Locked<'_, K, T, L>, now: u64, hash: u64, index: u32) {
        sweep_and_unlock(shard, now, sweep::BUCKETS_PER_WRITE);

        if now >= self.next_sweep.load(Relaxed) {
            self.sweep_for_elapsed_time(now);
        }
        if let Some(weights) = &self.weights {
            self.enforce_weight_limit(weights, now, self.index_of(hash), index);
        }
    }

    /// Drops the expired nodes among the next `buckets` buckets of each shard.
    pub(crate) fn sweep(&self, now: u64, buckets: usize) {
        self.lock_each()
            .for_each(|shard| sweep_and_unlock(shard, now, buckets));
    }

    pub(crate) fn stats(&self) -> Stats {
        let mut total = Stats {
            weight: self.weights.as_ref().map_or(0, |weights| weights.total()),
            ..Stats::default()
        };
        self.lock_each().for_each(|shard| shard.add_stats_to(&mut total));
        total
    }

    /// Returns an address that no other store has.
    pub(super) fn address(&self) -> usize {
        self.shards.as_ptr().addr()
    }

    /// Makes [`check_open`](Self::check_open) fail from now on.
    pub(crate) fn mark_closed(&self) {
        self.closed.store(true, Relaxed);
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Relaxed)
    }

    pub(crate) fn check_open(&self, op: &'static str) -> Result<()> {
        if self.is_closed() {
            return Err(Error::new(ErrorKind::Closed, BACKEND, op, "the store was closed"));
        }
        Ok(())
    }

    /// Scales the high half of the hash to the number of shards. The shard itself uses the low half.
    fn index_of(&self, hash: u64) -> usize {
        (((hash >> 32) * self.shards.len() as u64) >> 32) as usize
    }

    /// Sweeps all shards, in proportion to the time since that was last done.
    #[cold]
    fn sweep_for_elapsed_time(&self, now: u64) {
        let due_at = self.next_sweep.swap(now + sweep::PERIOD_MS, Relaxed);
        // If it is no longer due, another thread was first.
        if let Some(delay) = now.checked_sub(due_at) {
            let buckets = (sweep::PERIOD_MS + delay) * sweep::BUCKETS_PER_MS;
            self.sweep(now, usize::try_from(buckets).unwrap_or(usize::MAX));
        }
    }

    /// Evicts entries until the total weight is within the limit, but not the node at `index` of the shard `written`.
    fn enforce_weight_limit(&self, weights: &Weights, now: u64, written: usize, index: u32) {
        // The first eviction starts at the shard that has grown, which keeps the shards at their size. A heavy value
        // needs many evictions, and spreads them.
        let count = self.shards.len();
        let mut first = written;

        while weights.total() > weights.max {
            // Shards join the group until it holds as many entries as justify a shard of their own.
            let mut group = Group::default();
            for member in (first..first + count).map(|member| member % count) {
                let spared = (member == written).then_some(index);
                self.shards[member].0.lock().join(&mut group, member, spared);
                if group.entries >= MIN_SHARD_CAPACITY {
                    break;
                }
            }

            let Some((member, queue)) = group.next_in_line(weights.is_small_full()) else {
                return;
            };
            let entries = group.extrapolate(count);
            let evicted = self.shards[member].0.lock().evict_oldest(now, queue, entries);
            first += usize::from(evicted.is_some());
        }
    }
}

#[inline(always)]
fn sweep_and_unlock<K: Eq, T: Expires, L: Default>(mut shard: Locked<'_, K, T, L>, now: u64, buckets: usize) {
    if shard.sweep.is_due(now) {
        let _expired = shard.remove_expired(now, buckets);
        drop(shard);
    }
}

/// Returns a number of shards that suits the CPUs, unless the shards would be too small.
fn default_count(capacity: usize) -> usize {
    let cpus = std::thread::available_parallelism().map_or(1, usize::from);
    let limit_by_cpus = cpus.saturating_mul(16).clamp(128, MAX_SHARDS);
    let limit = (capacity / MIN_SHARD_CAPACITY).clamp(1, limit_by_cpus);

    // A hash table has a power of two of buckets, and a full shard should use five eighths of them. A fuller table
    // is rebuilt too often, and an emptier one wastes memory.
    let buckets = (capacity.div_ceil(limit).div_ceil(5) * 8).next_power_of_two();
    capacity.div_ceil(buckets / 8 * 5)
}
