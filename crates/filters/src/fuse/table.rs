//! The table of a binary fuse filter. Stored filters depend on how it maps a hash to places and to a
//! fingerprint, so that must never change.

use std::ops::BitXor;

use backends::Result;

use crate::{bloom::reduce, bytes, ribbon::partition::Segments, sync::Zero};

/// The maximum length of a segment.
const MAX_SEGMENT: u32 = 1 << 18;
/// The number of seeds to try. The first one works in most cases, except for duplicates and maliciously
/// chosen hashes.
const SEEDS: u64 = 1_000;

/// A fingerprint.
pub(super) trait Print: Copy + Default + Eq + BitXor<Output = Self> + Zero {
    /// Returns the fingerprint of a mixed hash.
    fn of(mixed: u64) -> Self;
}

impl Print for u8 {
    #[inline(always)]
    fn of(mixed: u64) -> Self {
        (mixed ^ mixed >> 32) as Self
    }
}

impl Print for u16 {
    #[inline(always)]
    fn of(mixed: u64) -> Self {
        (mixed ^ mixed >> 32) as Self
    }
}

/// How the table is divided: a key has one place in each of three consecutive segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    /// The length of a segment, which is a power of two.
    pub(super) segment: u32,
    /// The length of all segments in which a first place may lie. Two more follow.
    pub(super) firsts: u32,
}

impl Shape {
    /// Returns the shape for a number of keys (Graf and Lemire, 2022).
    fn of(keys: usize) -> Self {
        let keys = keys as f64;
        if keys < 2.0 {
            return Self {
                segment: 4,
                firsts: 4,
            };
        }

        let exponent = (keys.ln() / 3.33f64.ln() + 2.25).floor() as u32;
        let segment = (1 << exponent.min(31)).min(MAX_SEGMENT);
        let factor = (0.875 + 0.25 * 1e6f64.ln() / keys.ln()).max(1.125);
        let segments = ((keys * factor).round() as u32).div_ceil(segment);
        Self {
            segment,
            firsts: segments.saturating_sub(2).max(1) * segment,
        }
    }

    /// Returns a shape of the same size with segments of half the length. For some numbers of keys, the usual
    /// length is too large.
    const fn halved(self) -> Self {
        Self {
            segment: self.segment / 2,
            firsts: self.firsts + self.segment,
        }
    }

    /// Returns whether the places of all keys lie in a table of `size` fingerprints.
    pub(super) fn is_sound(self, size: u64) -> bool {
        self.segment.is_power_of_two()
            && self.segment <= MAX_SEGMENT
            && self.firsts > 0
            && self.firsts.is_multiple_of(self.segment)
            && size == self.size()
            && u32::try_from(size).is_ok()
    }

    const fn size(self) -> u64 {
        self.firsts as u64 + 2 * self.segment as u64
    }

    #[inline(always)]
    const fn places(self, mixed: u64) -> [usize; 3] {
        let first = reduce(mixed, self.firsts as u64) as u32;
        let second = first + self.segment;
        let mask = self.segment - 1;
        let third = second + self.segment;

        [
            first as usize,
            (second ^ (mixed >> 18) as u32 & mask) as usize,
            (third ^ mixed as u32 & mask) as usize,
        ]
    }
}

/// Finalises a hash, as `MurmurHash3` does.
#[inline(always)]
const fn mix(hash: u64, seed: u64) -> u64 {
    let mut mixed = hash.wrapping_add(seed);
    mixed = (mixed ^ mixed >> 33).wrapping_mul(0xFF51_AFD7_ED55_8CCD);
    mixed = (mixed ^ mixed >> 33).wrapping_mul(0xC4CE_B9FE_1A85_EC53);
    mixed ^ mixed >> 33
}

/// Returns a seed, by `SplitMix64`.
const fn seed(attempt: u64) -> u64 {
    let mut seed = (attempt + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_add(1);
    seed = (seed ^ seed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    seed = (seed ^ seed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    seed ^ seed >> 31
}

#[derive(Debug)]
pub(super) struct Table<T> {
    pub(super) seed: u64,
    pub(super) shape: Shape,
    /// At every place of a key, the exclusive or of all three gives its fingerprint.
    pub(super) prints: Box<[T]>,
}

impl<T: Print> Table<T> {
    /// Builds the table, and returns it with the number of distinct hashes. Returns `None` if no seed works.
    pub(super) fn build(hashes: &[u64]) -> Result<Option<(Self, u64)>> {
        let shape = Shape::of(hashes.len());
        if let Some(table) = Self::attempt(hashes, shape, 0)? {
            return Ok(Some((table, hashes.len() as u64)));
        }

        // Duplicates never have a place of their own, so the first attempt fails if there are any.
        let mut distinct = hashes.to_vec();
        distinct.sort_unstable();
        distinct.dedup();

        let is_same = distinct.len() == hashes.len();
        let shape = Shape::of(distinct.len());

        for attempt in u64::from(is_same)..SEEDS {
            let is_halved = attempt % 4 == 1 && (5..1_000_000).contains(&distinct.len());
            let shape = if is_halved { shape.halved() } else { shape };
            if let Some(table) = Self::attempt(&distinct, shape, attempt)? {
                return Ok(Some((table, distinct.len() as u64)));
            }
        }

        Ok(None)
    }

    fn attempt(hashes: &[u64], shape: Shape, attempt: u64) -> Result<Option<Self>> {
        let seed = seed(attempt);
        // Neighbours in this order have neighbouring places, which are then in a cache.
        let mut keys = Segments::new(hashes, shape.firsts.into(), |hash| mix(hash, seed))?.into_mixed();

        let mut places = bytes::zeros(keys.len() as u64)?;
        if !peel(&mut keys, &mut places, shape)? {
            return Ok(None);
        }

        let mut prints: Box<[T]> = bytes::zeros(shape.size())?;
        for (mixed, place) in keys.iter().zip(&places).rev() {
            let [own, second, third] = from(shape.places(*mixed), *place);
            prints[own] = T::of(*mixed) ^ prints[second] ^ prints[third];
        }

        Ok(Some(Self { seed, shape, prints }))
    }

    #[inline(always)]
    pub(super) fn contains(&self, hash: u64) -> bool {
        let mixed = mix(hash, self.seed);
        let [first, second, third] = self.shape.places(mixed);
        T::of(mixed) == self.prints[first] ^ self.prints[second] ^ self.prints[third]
    }
}

/// Returns the places from the one with this number on.
#[inline(always)]
fn from([first, second, third]: [usize; 3], number: u8) -> [usize; 3] {
    match number {
        0 => [first, second, third],
        1 => [second, third, first],
        _ => [third, first, second],
    }
}

/// Sorts `keys` so that each has a place that no later one has, and writes the number of that place to
/// `places`. Returns `false` if there is no such order.
fn peel(keys: &mut [u64], places: &mut [u8], shape: Shape) -> Result<bool> {
    let size = shape.size();
    // For each place, the exclusive or of its keys, and their number times four, with the exclusive or of the
    // numbers of the place. With one key left, that is the key and its number.
    let mut sums: Box<[u64]> = bytes::zeros(size)?;
    let mut counts: Box<[u8]> = bytes::zeros(size)?;

    let mut is_overfull = false;
    for mixed in &*keys {
        for (number, place) in (0..).zip(shape.places(*mixed)) {
            counts[place] = counts[place].wrapping_add(4) ^ number;
            is_overfull |= counts[place] < 4;
            sums[place] ^= mixed;
        }
    }

    if is_overfull {
        return Ok(false);
    }

    let mut alone: Box<[u32]> = bytes::zeros(size + 1)?;
    let mut left = 0;
    for (place, count) in (0..).zip(&counts) {
        // Always write the entry, and count it only if it is needed, because a branch would be mispredicted.
        alone[left] = place;
        left += usize::from(count >> 2 == 1);
    }

    let mut done = 0;
    while left > 0 {
        left -= 1;
        let place = alone[left] as usize;
        if counts[place] >> 2 != 1 {
            continue;
        }

        let mixed = sums[place];
        let number = counts[place] & 3;
        keys[done] = mixed;
        places[done] = number;
        done += 1;

        let [_, second, third] = from(shape.places(mixed), number);
        for (number, place) in [(number + 1, second), (number + 2, third)] {
            alone[left] = place as u32;
            left += usize::from(counts[place] >> 2 == 2);
            counts[place] = (counts[place] - 4) ^ (number % 3);
            sums[place] ^= mixed;
        }
    }

    Ok(done == keys.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_that_lead_out_of_the_table_are_refused() {
        let is_sound = |segment, firsts, size| Shape { segment, firsts }.is_sound(size);
        assert!(is_sound(4, 8, 16) && is_sound(1, 1, 3));

        for (length, count, size) in [
            (0, 8, 8),
            (4, 8, 15),
            (4, 8, 17),
            (4, 6, 14),
            (3, 6, 12),
            (4, 0, 8),
            (1 << 19, 1 << 19, 3 << 19),
        ] {
            assert!(!is_sound(length, count, size), "{length} {count} {size}");
        }

        let most = u32::MAX - 3;
        assert!(!is_sound(4, most, u64::from(most) + 8));
    }
}
