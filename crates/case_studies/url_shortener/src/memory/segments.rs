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
        let segment = self.0.get(Self::segment_of(index))?.get()?;
        segment.get(Self::offset_of(index))
    }

    /// The value at `index`; allocates its segment on first use. `index` must be below the number of segments
    /// times `2^BITS`.
    #[inline]
    pub(super) fn get_or_init(&self, index: u32) -> &T {
        let segment = self.0[Self::segment_of(index)].get_or_init(Self::new_segment);
        &segment[Self::offset_of(index)]
    }

    fn new_segment() -> Box<[T]> {
        (0..Self::SEGMENT_LEN).map(|_| T::default()).collect()
    }

    #[inline]
    const fn segment_of(index: u32) -> usize {
        (index >> BITS) as usize
    }

    /// The position of a value within its segment.
    #[inline]
    const fn offset_of(index: u32) -> usize {
        (index % Self::SEGMENT_LEN) as usize
    }
}
