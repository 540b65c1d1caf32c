//! Notices loads that read the cache during a *sweep*, which is an invalidation of many keys.
//!
//! Such a *nested read* can find an entry that the sweep has yet to remove, so its load is not cached. Only loads
//! that begin during a sweep are tracked, because the sweep revokes the leases of earlier ones.

use std::{
    collections::BTreeMap,
    sync::atomic::{AtomicU64, Ordering::SeqCst},
};

use parking_lot::Mutex;

use crate::deadlock::current_flight;

#[derive(Default)]
pub(super) struct Sweeps {
    running: AtomicU64,
    /// For the flight of each tracked load, whether it has made a nested read.
    loads: Mutex<BTreeMap<u64, bool>>,
}

/// A running sweep, which ends when this is dropped.
pub(super) struct Sweep<'a>(&'a Sweeps);

impl Sweeps {
    pub(super) fn begin(&self) -> Sweep<'_> {
        self.running.fetch_add(1, SeqCst);
        Sweep(self)
    }

    /// Call this before the read, because the sweep may have ended afterwards.
    #[inline]
    pub(super) fn record_read(&self) {
        if self.running.load(SeqCst) > 0
            && let Some(flight) = current_flight()
            && let Some(has_read) = self.loads.lock().get_mut(&flight)
        {
            *has_read = true;
        }
    }

    /// Tracks a load if a sweep is running, and returns whether one is. The load must already have its lease.
    pub(super) fn track(&self, flight: u64) -> bool {
        let is_running = self.running.load(SeqCst) > 0;
        if is_running {
            self.loads.lock().insert(flight, false);
        }
        is_running
    }

    /// Stops tracking a load, and returns whether it has made a nested read.
    pub(super) fn untrack(&self, flight: u64) -> bool {
        self.loads.lock().remove(&flight) == Some(true)
    }
}

impl Drop for Sweep<'_> {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
    }
}
