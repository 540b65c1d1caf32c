//! Notices loads that read the cache during a *sweep*, which is an invalidation of many keys.
//!
//! Such a *nested read* can find an entry that the sweep has yet to remove, so the loads that are running at that
//! moment are not cached.

use std::sync::atomic::{AtomicU64, Ordering::SeqCst};

use crate::deadlock::is_loading;

#[derive(Default)]
pub(super) struct Sweeps {
    running: AtomicU64,
    nested_reads: AtomicU64,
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
        if self.running.load(SeqCst) > 0 && is_loading() {
            self.nested_reads.fetch_add(1, SeqCst);
        }
    }

    pub(super) fn nested_reads(&self) -> u64 {
        self.nested_reads.load(SeqCst)
    }
}

impl Drop for Sweep<'_> {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
    }
}
