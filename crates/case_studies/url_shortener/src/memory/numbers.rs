use std::sync::atomic::{
    AtomicU64,
    Ordering::{Relaxed, SeqCst},
};

use crate::lane::lane;

/// Gives out unique numbers. Each thread takes them in blocks, so that it fills memory that no other thread
/// writes to.
#[derive(Debug, Default)]
pub(super) struct NumberAllocator {
    /// The start of the next block.
    next: AtomicU64,
    blocks: [Block; LANES],
}

/// The next number of a block of [`BLOCK`] numbers. A multiple of `BLOCK` means that the block is used up.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Block(AtomicU64);

/// The number of blocks in use at a time. Threads are spread over them.
const LANES: usize = 16;
const BLOCK: u64 = 64;

impl NumberAllocator {
    /// Returns a number that was not returned before.
    #[inline]
    pub(super) fn take(&self) -> u64 {
        let Block(block) = &self.blocks[lane(LANES)];
        let mut at = block.load(Relaxed);
        loop {
            let number = if at.is_multiple_of(BLOCK) {
                self.next.fetch_add(BLOCK, SeqCst)
            } else {
                at
            };

            // A thread that loses this race wastes a block: gaps are fine.
            match block.compare_exchange(at, number + 1, SeqCst, Relaxed) {
                Ok(_) => return number,
                Err(other) => at = other,
            }
        }
    }

    /// An upper bound for all numbers given out so far; some numbers below it are still to come.
    pub(super) fn end(&self) -> u64 {
        self.next.load(SeqCst)
    }
}
