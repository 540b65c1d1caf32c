use std::sync::OnceLock;

/// A vector that grows while other threads read it. It consists of segments of `2^BITS` values, which never
/// move.
#[derive(Debug)]
pub(super) struct Segments<T, const BITS: u32>(Box<[OnceLock<Box<[T]>>]>);

impl<T: Default, const BITS: u32> Segments<T, BITS> {
    const LENGTH: u32 = 1 << BITS;

    pub(super) fn new(parts: usize) -> Self {
        Self((0..parts).map(|_| OnceLock::new()).collect())
    }

    #[inline]
    pub(super) fn get(&self, place: u32) -> Option<&T> {
        self.0
            .get((place >> BITS) as usize)?
            .get()?
            .get((place % Self::LENGTH) as usize)
    }

    /// The value at `place`; allocates its segment on first use. `place` must be below the number of segments
    /// times `2^BITS`.
    #[inline]
    pub(super) fn make(&self, place: u32) -> &T {
        let part = self.0[(place >> BITS) as usize]
            .get_or_init(|| (0..Self::LENGTH).map(|_| T::default()).collect());
        &part[(place % Self::LENGTH) as usize]
    }
}
