//! Spreads threads over the shards of a structure.

use std::sync::atomic::{AtomicUsize, Ordering};

thread_local! {
    /// Threads are numbered in the order in which they first get here.
    static THREAD_INDEX: usize = {
        static NEXT_INDEX: AtomicUsize = AtomicUsize::new(0);
        NEXT_INDEX.fetch_add(1, Ordering::Relaxed)
    };
}

/// The shard, out of `count`, that this thread uses, so that threads seldom contend.
#[inline]
pub(super) fn thread_shard(count: usize) -> usize {
    // A thread whose locals are being destroyed uses shard 0.
    THREAD_INDEX.try_with(|index| *index).unwrap_or_default() % count
}
