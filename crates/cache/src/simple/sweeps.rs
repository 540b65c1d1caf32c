//! Tracks the loads that begin during a *sweep*, which is an invalidation of many keys.
//!
//! Such a load can derive its value from an entry that the sweep has yet to remove. A sweep therefore collects the
//! keys of these loads, and checks them last. Only during that check are new loads not cached, so a cache still
//! fills if sweeps are slow or overlap.

use std::{
    collections::{BTreeMap, HashSet},
    hash::Hash,
    sync::atomic::{AtomicUsize, Ordering::SeqCst},
};

use parking_lot::Mutex;

use crate::flights::next_id;

pub(super) struct Sweeps<K> {
    /// The keys that each sweep has collected, or `None` once it has stopped admitting loads.
    running: Mutex<BTreeMap<u64, Option<HashSet<K>>>>,
    /// The number of running sweeps. It keeps the lock off the usual miss.
    count: AtomicUsize,
}

/// A running sweep, which ends when this is dropped.
pub(super) struct Sweep<'a, K> {
    sweeps: &'a Sweeps<K>,
    id: u64,
}

impl<K: Clone + Eq + Hash> Sweeps<K> {
    pub(super) fn new() -> Self {
        Self {
            running: Mutex::default(),
            count: AtomicUsize::new(0),
        }
    }

    pub(super) fn begin(&self) -> Sweep<'_, K> {
        let id = next_id();
        self.running.lock().insert(id, Some(HashSet::new()));
        self.count.fetch_add(1, SeqCst);
        Sweep { sweeps: self, id }
    }

    /// Records that a load of `key` begins, and returns whether it may be cached.
    pub(super) fn admit(&self, key: &K) -> bool {
        if self.count.load(SeqCst) > 0 {
            for keys in self.running.lock().values_mut() {
                let Some(keys) = keys else { return false };
                keys.insert(key.clone());
            }
        }
        true
    }
}

impl<K> Sweep<'_, K> {
    /// Admits no more loads until the sweep ends. Returns the keys of those that have begun during it.
    pub(super) fn stop_admitting(&self) -> HashSet<K> {
        let keys = self.sweeps.running.lock().insert(self.id, None);
        keys.flatten().unwrap_or_default()
    }
}

impl<K> Drop for Sweep<'_, K> {
    fn drop(&mut self) {
        self.sweeps.running.lock().remove(&self.id);
        self.sweeps.count.fetch_sub(1, SeqCst);
    }
}
