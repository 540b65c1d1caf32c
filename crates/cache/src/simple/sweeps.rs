//! Notices loads that read the cache during a *sweep*, which is an invalidation of many keys.
//!
//! Such a *nested read* can find an entry that the sweep has yet to remove, so its load is cached at most until
//! the sweep ends. Only loads that begin during a sweep are tracked, because the sweep revokes earlier leases.

use std::{
    collections::BTreeMap,
    sync::{
        Arc, Weak,
        atomic::{AtomicU64, Ordering::SeqCst},
    },
};

use parking_lot::Mutex;

use crate::deadlock::current_flight;

/// The keys that a sweep removes at its end. `None` once it accepts no more.
type Derived<K> = Mutex<Option<Vec<K>>>;

pub(super) struct Sweeps<K> {
    running: AtomicU64,
    latest: Mutex<Weak<Derived<K>>>,
    /// The tracked loads, by flight.
    loads: Mutex<BTreeMap<u64, Load<K>>>,
}

struct Load<K> {
    has_read: bool,
    /// The list of the sweep during which the load began. Dangling if several were running.
    derived: Weak<Derived<K>>,
}

/// A running sweep, which ends when this is dropped.
pub(super) struct Sweep<'a, K>(&'a Sweeps<K>);

impl<K> Sweeps<K> {
    pub(super) fn new() -> Self {
        Self {
            running: AtomicU64::new(0),
            latest: Mutex::default(),
            loads: Mutex::default(),
        }
    }

    /// Caches loads with nested reads while `scan` runs, and returns their keys. The sweep must invalidate them.
    pub(super) fn collect_derived(&self, scan: impl FnOnce()) -> Vec<K> {
        let derived = Arc::new(Mutex::new(Some(Vec::new())));
        *self.latest.lock() = Arc::downgrade(&derived);
        scan();
        derived.lock().take().unwrap_or_default()
    }

    pub(super) fn begin(&self) -> Sweep<'_, K> {
        self.running.fetch_add(1, SeqCst);
        Sweep(self)
    }

    /// Call this before the read, because the sweep may have ended afterwards.
    #[inline(always)]
    pub(super) fn record_read(&self) {
        if self.running.load(SeqCst) > 0 {
            self.record_nested_read();
        }
    }

    #[cold]
    fn record_nested_read(&self) {
        if let Some(flight) = current_flight()
            && let Some(load) = self.loads.lock().get_mut(&flight)
        {
            load.has_read = true;
        }
    }

    /// Tracks a load if a sweep is running, and returns whether one is. The load must already have its lease.
    pub(super) fn track(&self, flight: u64) -> bool {
        let is_running = self.running.load(SeqCst) > 0;
        if is_running {
            self.add_load(flight);
        }
        is_running
    }

    #[cold]
    fn add_load(&self, flight: u64) {
        let latest = self.latest.lock().clone();
        let is_alone = self.running.load(SeqCst) == 1;
        let load = Load {
            has_read: false,
            derived: if is_alone { latest } else { Weak::new() },
        };
        self.loads.lock().insert(flight, load);
    }

    /// Stops tracking a load, and returns whether it may store its value.
    pub(super) fn admit(&self, flight: u64, key: K) -> bool {
        let Some(load) = self.loads.lock().remove(&flight).filter(|load| load.has_read) else {
            return true;
        };

        if let Some(derived) = load.derived.upgrade()
            && let Some(keys) = derived.lock().as_mut()
        {
            keys.push(key);
            return true;
        }
        false
    }

    pub(super) fn untrack(&self, flight: u64) {
        self.loads.lock().remove(&flight);
    }
}

impl<K> Drop for Sweep<'_, K> {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
    }
}
