//! A concurrent bit set.

use std::sync::atomic::{AtomicU64, Ordering};

/// One bit for each number below a bound, which threads may set at the same time.
#[derive(Debug)]
pub struct Bits(Box<[AtomicU64]>);

impl Bits {
    /// Creates a set for the numbers below `count`, rounded up to a multiple of 64.
    #[must_use]
    pub fn new(count: u64) -> Self {
        Self((0..count.div_ceil(64)).map(|_| AtomicU64::new(0)).collect())
    }

    /// Sets the bit of a number; returns `false` if it is out of range.
    pub fn set(&self, number: u64) -> bool {
        let Some(word) = self.word(number) else {
            return false;
        };
        word.fetch_or(1 << (number % 64), Ordering::Release);
        true
    }

    /// Whether the bit of a number is set.
    #[must_use]
    #[inline]
    pub fn has(&self, number: u64) -> bool {
        self.word(number)
            .is_some_and(|word| word.load(Ordering::Acquire) & (1 << (number % 64)) != 0)
    }

    /// One past the highest number that the set can hold.
    #[must_use]
    pub const fn end(&self) -> u64 {
        self.0.len() as u64 * 64
    }

    #[inline]
    fn word(&self, number: u64) -> Option<&AtomicU64> {
        self.0.get(usize::try_from(number / 64).ok()?)
    }
}
