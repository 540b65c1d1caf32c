//! Spreads threads over the shards of a structure.

use std::sync::atomic::{AtomicUsize, Ordering};

thread_local! {
    static THREAD: usize = {
        static THREADS: AtomicUsize = AtomicUsize::new(0);
        THREADS.fetch_add(1, Ordering::Relaxed)
    };
}

/// The shard, out of `count`, that this thread uses, so that threads seldom contend.
#[inline]
pub(super) fn lane(count: usize) -> usize {
    THREAD.try_with(|thread| *thread).unwrap_or_default() % count
}
