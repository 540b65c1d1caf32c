//! Finds memory that is left behind. The tests of each pattern include this file, which replaces their allocator.
//!
//! The bytes are counted for each thread, so tests that run at the same time do not disturb each other. A test has
//! to allocate and free on its own thread, as `#[tokio::test]` does by default.

use std::{
    alloc::{GlobalAlloc, Layout, System},
    cell::Cell,
};

thread_local! {
    /// The bytes that this thread has allocated, minus those that it has freed.
    pub(crate) static HELD: Cell<isize> = const { Cell::new(0) };
    /// The size of the largest block that this thread has allocated with more alignment than `malloc` gives.
    pub(crate) static LARGEST_ALIGNED: Cell<usize> = const { Cell::new(0) };
}

/// The number of items that come and go before anything is measured.
const WARM_UP: u64 = 256;
/// Memory has to stop growing within this many items. With many CPUs, there are many shards to fill first.
const MAX_ITEMS: u64 = 65_536;

/// Calls `come_and_go` with distinct numbers, and asserts that memory stops growing.
///
/// Each round doubles the number of items so far, so that a collection that keeps something of each has to grow
/// in every round. Buffers and small caches fill up, and then a round leaves less than a byte for each item.
pub(crate) async fn assert_no_leak(mut come_and_go: impl AsyncFnMut(u64)) {
    let mut growth = Vec::new();
    let mut items = 0..WARM_UP;

    while items.end <= MAX_ITEMS {
        let before = HELD.get();
        for item in items.clone() {
            come_and_go(item).await;
        }

        let bytes = HELD.get() - before;
        if items.start > 0 && bytes < (items.end - items.start) as isize {
            return;
        }
        growth.push((items.clone(), bytes));
        items = items.end..2 * items.end;
    }

    panic!("memory keeps growing; items and the bytes that they left: {growth:?}");
}

struct PerThread;

#[global_allocator]
static ALLOCATOR: PerThread = PerThread;

#[inline(always)]
fn count(bytes: isize) {
    HELD.with(|held| held.set(held.get() + bytes));
}

#[expect(unsafe_code, reason = "only an allocator sees all memory")]
// SAFETY: `System` does the work, and counting neither allocates nor unwinds.
unsafe impl GlobalAlloc for PerThread {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        if layout.align() > 16 {
            LARGEST_ALIGNED.set(LARGEST_ALIGNED.get().max(layout.size()));
        }
        // SAFETY: the caller meets the requirements of `System`, which are the same.
        unsafe { System.alloc(layout) }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        count(layout.size() as isize);
        // SAFETY: as above.
        unsafe { System.alloc_zeroed(layout) }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, new_size: usize) -> *mut u8 {
        count(new_size as isize - layout.size() as isize);
        // SAFETY: as above.
        unsafe { System.realloc(block, layout, new_size) }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        count(-(layout.size() as isize));
        // SAFETY: as above.
        unsafe { System.dealloc(block, layout) }
    }
}
