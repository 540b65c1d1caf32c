//! Tracks the total weight of the values in a store in memory, if the user has limited it.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use backends::{Error, ErrorKind, Result};
use parking_lot::Mutex;

use super::{BACKEND, table::Queue, weighted_ghost::WeightedGhost};

type Weigh<K, V> = Box<dyn Fn(&K, &V) -> usize + Send + Sync>;

/// The maximum weight of a store, and how to weigh a value.
pub(crate) struct WeightLimit<K, V> {
    weigh: Weigh<K, V>,
    pub(crate) max: u64,
}

/// The weights that all shards of a store share.
pub(super) struct Weights {
    pub(super) max: u64,
    total: AtomicU64,
    /// The part of `total` that is in the small queues of S3-FIFO.
    small: AtomicU64,
    /// Counts the entries that have entered a queue in any shard.
    positions: AtomicU64,
    /// The keys that were evicted for their weight. The ghost of a shard is sized by its capacity, which may be far
    /// above the number of values that fit.
    ghost: Mutex<WeightedGhost>,
}

impl<K, V> WeightLimit<K, V> {
    pub(crate) fn new(max: u64, weigh: Weigh<K, V>) -> Self {
        Self { weigh, max }
    }

    /// Returns the same limit for values that wrap a `V`. One that wraps none weighs nothing.
    pub(crate) fn for_wrapper<W: 'static>(self, unwrap: fn(&W) -> Option<&V>) -> WeightLimit<K, W>
    where
        K: 'static,
        V: 'static,
    {
        let Self { weigh, max } = self;
        let weigh = move |key: &K, wrapper: &W| unwrap(wrapper).map_or(0, |value| weigh(key, value));
        WeightLimit::new(max, Box::new(weigh))
    }

    /// Returns the weight of a value, or an error if that alone exceeds the limit.
    pub(crate) fn weigh(&self, op: &'static str, key: &K, value: &V) -> Result<u64> {
        let weight = (self.weigh)(key, value) as u64;
        if weight <= self.max {
            return Ok(weight);
        }

        let message = format!(
            "cannot cache the value: it weighs {weight}, which exceeds the maximum total weight (max_weight)"
        );
        Err(Error::new(ErrorKind::Invalid, BACKEND, op, message))
    }
}

impl Weights {
    /// Creates the weights of a store that holds at most `capacity` entries.
    pub(super) fn new(max: u64, capacity: usize) -> Self {
        Self {
            max,
            total: AtomicU64::new(0),
            small: AtomicU64::new(0),
            positions: AtomicU64::new(0),
            ghost: Mutex::new(WeightedGhost::new(max, capacity)),
        }
    }

    /// Records that the weight of an entry in `queue` has changed.
    pub(super) fn record_change(&self, queue: Queue, before: u64, after: u64) {
        replace_share(&self.total, before, after);
        if queue == Queue::Small {
            replace_share(&self.small, before, after);
        }
    }

    /// Records that an entry of this weight has moved between queues.
    pub(super) fn record_move(&self, from: Queue, to: Queue, weight: u64) {
        let in_small = |queue| if queue == Queue::Small { weight } else { 0 };
        replace_share(&self.small, in_small(from), in_small(to));
    }

    /// Returns whether the small queues have more than their tenth of the weight. By their number of entries,
    /// a few large values that are never read again could displace all others.
    pub(super) fn is_small_full(&self) -> bool {
        self.small.load(Relaxed) > self.total() / 10
    }

    pub(super) fn total(&self) -> u64 {
        self.total.load(Relaxed)
    }

    /// Returns a place after all earlier ones.
    pub(super) fn next_position(&self) -> u64 {
        self.positions.fetch_add(1, Relaxed) + 1
    }

    /// Returns the last place again, so that hits write to no memory that shards share.
    pub(super) fn latest_position(&self) -> u64 {
        self.positions.load(Relaxed)
    }

    /// Remembers an evicted key of this `weight`, for at least as many evictions as the store has `entries`.
    pub(super) fn remember_evicted(&self, fingerprint: u32, weight: u64, entries: u32) {
        self.ghost.lock().insert(fingerprint, weight, entries as usize);
    }

    /// Returns whether the key was evicted recently, and forgets it.
    pub(super) fn forget_evicted(&self, fingerprint: u32) -> bool {
        self.ghost.lock().remove(fingerprint)
    }
}

fn replace_share(sum: &AtomicU64, before: u64, after: u64) {
    if before != after {
        sum.fetch_add(after, Relaxed);
        sum.fetch_sub(before, Relaxed);
    }
}

backends::impl_debug!(<K, V> WeightLimit { max });
