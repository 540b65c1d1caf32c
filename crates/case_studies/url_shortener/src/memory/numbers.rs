//! Gives out the numbers of links in memory, without a lock.

use std::sync::atomic::{
    AtomicU64,
    Ordering::{Relaxed, SeqCst},
};

use crate::thread_shard::thread_shard;

/// Gives out unique numbers. Each thread takes them in blocks, so that it fills memory that no other thread
/// writes to.
#[derive(Debug, Default)]
pub(super) struct NumberAllocator {
    next_block_start: AtomicU64,
    blocks: [Block; OPEN_BLOCKS],
}

/// The next number of a block of [`BLOCK_SIZE`] numbers. A multiple of `BLOCK_SIZE` means that the block is
/// used up.
#[derive(Debug, Default)]
#[repr(align(128))]
struct Block(AtomicU64);

/// The number of blocks in use at a time. Threads are spread over them.
const OPEN_BLOCKS: usize = 16;
const BLOCK_SIZE: u64 = 64;

impl NumberAllocator {
    /// Returns a number that was not returned before.
    #[inline]
    pub(super) fn take(&self) -> u64 {
        let Block(block) = &self.blocks[thread_shard(OPEN_BLOCKS)];
        let mut current = block.load(Relaxed);
        loop {
            let is_used_up = current.is_multiple_of(BLOCK_SIZE);
            let number = if is_used_up {
                self.next_block_start.fetch_add(BLOCK_SIZE, SeqCst)
            } else {
                current
            };

            // If another thread was faster, a block that was just taken is never used. Gaps in the numbers
            // are fine.
            match block.compare_exchange(current, number + 1, SeqCst, Relaxed) {
                Ok(_) => return number,
                Err(other) => current = other,
            }
        }
    }

    /// An upper bound for all numbers given out so far; some numbers below it are still to come.
    pub(super) fn end(&self) -> u64 {
        self.next_block_start.load(SeqCst)
    }
}
