//! The total weight of the values, if it is limited.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use crate::slot::Slot;

type Weigh<K, V> = Box<dyn Fn(&K, &V) -> usize + Send + Sync>;

/// The weight limit that all shards of a store share.
pub(crate) struct WeightLimit<K, V> {
    weigh: Weigh<K, V>,
    most: u64,
    held: AtomicU64,
    turn: AtomicUsize,
}

impl<K, V> WeightLimit<K, V> {
    pub(crate) fn new(most: u64, weigh: Weigh<K, V>) -> Self {
        Self {
            weigh,
            most,
            held: AtomicU64::new(0),
            turn: AtomicUsize::new(0),
        }
    }

    pub(super) fn of(&self, key: &K, value: Option<&V>) -> u64 {
        value.map_or(0, |value| (self.weigh)(key, value) as u64)
    }

    /// Returns the weight of the content in a slot, even if it has expired.
    pub(super) fn of_slot(&self, key: &K, slot: &Slot<V>) -> u64 {
        self.of(key, slot.get(0).and_then(|content| content.value.as_ref()))
    }

    /// Records that the weight of an entry has changed.
    pub(super) fn changed(&self, before: u64, after: u64) {
        if before != after {
            self.held.fetch_add(after, Relaxed);
            self.held.fetch_sub(before, Relaxed);
        }
    }

    pub(super) const fn most(&self) -> u64 {
        self.most
    }

    pub(super) fn held(&self) -> u64 {
        self.held.load(Relaxed)
    }

    /// Returns the shard, out of `count`, that must evict an entry next.
    pub(super) fn turn(&self, count: usize) -> usize {
        self.turn.fetch_add(1, Relaxed) % count
    }
}

backends::impl_debug!(<K, V> WeightLimit { most, held });
