//! An array that grows without a lock for its readers.

use std::sync::OnceLock;

/// A vector that grows while other threads read it. It consists of segments of `2^BITS` values, which never
/// move.
#[derive(Debug)]
pub(super) struct Segments<T, const BITS: u32>(Box<[OnceLock<Box<[T]>>]>);

impl<T: Default, const BITS: u32> Segments<T, BITS> {
    const SEGMENT_LEN: u32 = 1 << BITS;

    pub(super) fn new(max_segments: usize) -> Self {
        Self((0..max_segments).map(|_| OnceLock::new()).collect())
    }

    /// The value at `index`; `None` if its segment is not allocated.
    #[inline]
    pub(super) fn get(&self, index: u32) -> Option<&T> {
        self.0
            .get((index >> BITS) as usize)?
            .get()?
            .get((index % Self::SEGMENT_LEN) as usize)
    }

    /// The value at `index`; allocates its segment on first use. `index` must be below the number of segments
    /// times `2^BITS`.
    #[inline]
    pub(super) fn get_or_init(&self, index: u32) -> &T {
        let segment = self.0[(index >> BITS) as usize]
            .get_or_init(|| (0..Self::SEGMENT_LEN).map(|_| T::default()).collect());
        &segment[(index % Self::SEGMENT_LEN) as usize]
    }
}
