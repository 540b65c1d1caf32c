//! The table of a binary fuse filter, and its construction.
//!
//! A key has three *slots*, in three consecutive segments of the table. The exclusive or of their values is
//! its fingerprint. The construction *peels* the keys: it repeatedly removes a key that is alone in one of
//! its slots. In reverse order, each key can then set that slot without disturbing the others.
//!
//! A *mixed* hash is the hash of a key after `mix` has scrambled it with the seed of the table. The *rank* of
//! a slot (0, 1 or 2) says which of the three slots of a key it is.
//!
//! Stored filters depend on how a hash maps to slots and to a fingerprint, so that must never change.

use std::ops::BitXor;

use backends::Result;

use crate::{format, probes::reduce, ribbon::partition::Segments, sync::Zero};

/// The maximum length of a segment.
const MAX_SEGMENT: u32 = 1 << 18;
/// The number of seeds to try. The first one works in most cases, except for duplicates and maliciously
/// chosen hashes.
const SEEDS: u64 = 1_000;

/// A fingerprint.
pub(super) trait Fingerprint: Copy + Default + Eq + BitXor<Output = Self> + Zero {
    /// Returns the fingerprint of a mixed hash.
    fn of(mixed: u64) -> Self;
}

impl Fingerprint for u8 {
    #[inline(always)]
    fn of(mixed: u64) -> Self {
        (mixed ^ mixed >> 32) as Self
    }
}

impl Fingerprint for u16 {
    #[inline(always)]
    fn of(mixed: u64) -> Self {
        (mixed ^ mixed >> 32) as Self
    }
}

/// How the table is divided: a key has one slot in each of three consecutive segments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Shape {
    /// The length of a segment, which is a power of two.
    pub(super) segment_len: u32,
    /// The length of all segments in which a first slot may lie. Two more follow.
    pub(super) start_slots: u32,
}

impl Shape {
    /// Returns the shape for a number of keys (Graf and Lemire, 2022).
    fn for_keys(keys: usize) -> Self {
        let keys = keys as f64;
        if keys < 2.0 {
            return Self {
                segment_len: 4,
                start_slots: 4,
            };
        }

        // The constants are empirical.
        let exponent = (keys.ln() / 3.33f64.ln() + 2.25).floor() as u32;
        let segment_len = (1 << exponent.min(31)).min(MAX_SEGMENT);
        // The number of slots per key. Small sets need more than the 1.125 of large ones.
        let slots_per_key = (0.875 + 0.25 * 1e6f64.ln() / keys.ln()).max(1.125);
        let segments = ((keys * slots_per_key).round() as u32).div_ceil(segment_len);
        Self {
            segment_len,
            start_slots: segments.saturating_sub(2).max(1) * segment_len,
        }
    }

    /// Returns a shape of the same size with segments of half the length. For some numbers of keys, the usual
    /// length is too large.
    const fn halved(self) -> Self {
        Self {
            segment_len: self.segment_len / 2,
            start_slots: self.start_slots + self.segment_len,
        }
    }

    /// Returns whether the slots of all keys lie in a table of `size` fingerprints.
    pub(super) fn is_valid(self, size: u64) -> bool {
        self.segment_len.is_power_of_two()
            && self.segment_len <= MAX_SEGMENT
            && self.start_slots > 0
            && self.start_slots.is_multiple_of(self.segment_len)
            && size == self.size()
            && u32::try_from(size).is_ok()
    }

    const fn size(self) -> u64 {
        self.start_slots as u64 + 2 * self.segment_len as u64
    }

    /// Returns the three slots of a key. The second and the third lie one and two segments after the first.
    /// Each is moved within its segment by an exclusive or with other bits of the hash.
    #[inline(always)]
    const fn slots(self, mixed: u64) -> [usize; 3] {
        let first = reduce(mixed, self.start_slots as u64) as u32;
        let second = first + self.segment_len;
        let mask = self.segment_len - 1;
        let third = second + self.segment_len;

        let second = second ^ ((mixed >> 18) as u32 & mask);
        let third = third ^ (mixed as u32 & mask);
        [first as usize, second as usize, third as usize]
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

/// Returns the seed of an attempt, by `SplitMix64`. Attempts count from 0.
const fn seed(attempt: u64) -> u64 {
    let mut seed = (attempt + 1).wrapping_mul(0x9E37_79B9_7F4A_7C15).wrapping_add(1);
    seed = (seed ^ seed >> 30).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    seed = (seed ^ seed >> 27).wrapping_mul(0x94D0_49BB_1331_11EB);
    seed ^ seed >> 31
}

/// A table whose slots have the type `T` of a fingerprint.
#[derive(Debug)]
pub(super) struct Table<T> {
    pub(super) seed: u64,
    pub(super) shape: Shape,
    /// The exclusive or of the three slots of a key gives its fingerprint.
    pub(super) fingerprints: Box<[T]>,
}

impl<T: Fingerprint> Table<T> {
    /// Builds the table, and returns it with the number of distinct hashes. Returns `None` if no seed works.
    pub(super) fn build(hashes: &[u64]) -> Result<Option<(Self, u64)>> {
        let shape = Shape::for_keys(hashes.len());
        if let Some(table) = Self::try_build(hashes, shape, 0)? {
            return Ok(Some((table, hashes.len() as u64)));
        }

        // Duplicates never have a slot of their own, so the first attempt fails if there are any.
        let mut distinct = hashes.to_vec();
        distinct.sort_unstable();
        distinct.dedup();

        let had_no_duplicates = distinct.len() == hashes.len();
        let shape = Shape::for_keys(distinct.len());

        // Without duplicates, attempt 0 would only repeat the failure above, so start at 1.
        let first_attempt = u64::from(had_no_duplicates);
        for attempt in first_attempt..SEEDS {
            // For small and medium sets, every fourth attempt uses shorter segments.
            let is_halved = attempt % 4 == 1 && (5..1_000_000).contains(&distinct.len());
            let shape = if is_halved { shape.halved() } else { shape };
            if let Some(table) = Self::try_build(&distinct, shape, attempt)? {
                return Ok(Some((table, distinct.len() as u64)));
            }
        }

        Ok(None)
    }

    /// Builds the table with the seed of this `attempt`. Returns `None` if the keys cannot be peeled.
    fn try_build(hashes: &[u64], shape: Shape, attempt: u64) -> Result<Option<Self>> {
        let seed = seed(attempt);

        // Mix the hashes, and sort them roughly by their first slot. Consecutive keys then use slots that are
        // already in the CPU cache.
        let mut keys = Segments::new(hashes, shape.start_slots.into(), |hash| mix(hash, seed))?.into_mixed();

        let mut ranks = format::zeros(keys.len() as u64)?;
        if !peel(&mut keys, &mut ranks, shape)? {
            return Ok(None);
        }

        let mut fingerprints: Box<[T]> = format::zeros(shape.size())?;
        // In reverse order of peeling, each key sets the slot that it had to itself, so that the exclusive or
        // of its three slots is its fingerprint.
        for (mixed, rank) in keys.iter().zip(&ranks).rev() {
            let [peeled_slot, second, third] = rotate(shape.slots(*mixed), *rank);
            fingerprints[peeled_slot] = T::of(*mixed) ^ fingerprints[second] ^ fingerprints[third];
        }

        Ok(Some(Self {
            seed,
            shape,
            fingerprints,
        }))
    }

    #[inline(always)]
    pub(super) fn contains(&self, hash: u64) -> bool {
        let mixed = mix(hash, self.seed);
        let [first, second, third] = self.shape.slots(mixed);
        T::of(mixed) == self.fingerprints[first] ^ self.fingerprints[second] ^ self.fingerprints[third]
    }
}

/// Rotates the three slots of a key, so that the one of this `rank` (0, 1 or 2) comes first.
#[inline(always)]
fn rotate([first, second, third]: [usize; 3], rank: u8) -> [usize; 3] {
    match rank {
        0 => [first, second, third],
        1 => [second, third, first],
        _ => [third, first, second],
    }
}

// While keys are peeled, each slot has a *tally* of one byte. Its upper six bits count the keys of the slot,
// and its lower two are the exclusive or of their ranks.
const RANK_BITS: u8 = 2;
const RANK_MASK: u8 = (1 << RANK_BITS) - 1;
/// What one key adds to a tally.
const ONE_KEY: u8 = 1 << RANK_BITS;

#[inline(always)]
const fn key_count(tally: u8) -> u8 {
    tally >> RANK_BITS
}

/// Orders `keys` so that each has a slot that no later one has. Writes to `ranks` which of its three slots
/// that is. Returns `false` if there is no such order.
fn peel(keys: &mut [u64], ranks: &mut [u8], shape: Shape) -> Result<bool> {
    let size = shape.size();

    // For each slot, the exclusive or of its keys, and its tally. With one key left, they give that key and
    // its rank.
    let mut key_xors: Box<[u64]> = format::zeros(size)?;
    let mut tallies: Box<[u8]> = format::zeros(size)?;

    let mut has_overflowed = false;
    for mixed in &*keys {
        for (rank, slot) in (0..).zip(shape.slots(*mixed)) {
            // With 64 keys in a slot, the count wraps to 0.
            tallies[slot] = tallies[slot].wrapping_add(ONE_KEY) ^ rank;
            has_overflowed |= key_count(tallies[slot]) == 0;
            key_xors[slot] ^= mixed;
        }
    }

    if has_overflowed {
        return Ok(false);
    }

    // A stack of the slots that have exactly one key. It has one spare entry, because each step below writes
    // behind its top.
    let mut stack: Box<[u32]> = format::zeros(size + 1)?;
    let mut stack_len = 0;
    for (slot, tally) in (0..).zip(&tallies) {
        // Always write the entry, and count it only if it is needed, because a branch would be mispredicted.
        stack[stack_len] = slot;
        stack_len += usize::from(key_count(*tally) == 1);
    }

    let mut peeled = 0;
    while stack_len > 0 {
        stack_len -= 1;
        let slot = stack[stack_len] as usize;
        if key_count(tallies[slot]) != 1 {
            // The key of this slot was already peeled through another of its slots.
            continue;
        }

        let mixed = key_xors[slot];
        let rank = tallies[slot] & RANK_MASK;
        // `key_xors` has all keys by now, so `keys` can be overwritten in the order of peeling.
        keys[peeled] = mixed;
        ranks[peeled] = rank;
        peeled += 1;

        // Remove the key from its other two slots, which may leave them with one key.
        let [_, second, third] = rotate(shape.slots(mixed), rank);
        for (rank, slot) in [(rank + 1, second), (rank + 2, third)] {
            stack[stack_len] = slot as u32;
            // A slot with two keys is about to have one, so it stays on the stack.
            stack_len += usize::from(key_count(tallies[slot]) == 2);
            tallies[slot] = (tallies[slot] - ONE_KEY) ^ (rank % 3);
            key_xors[slot] ^= mixed;
        }
    }

    Ok(peeled == keys.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn segments_that_lead_out_of_the_table_are_refused() {
        let is_valid = |segment_len, start_slots, size| {
            Shape {
                segment_len,
                start_slots,
            }
            .is_valid(size)
        };
        assert!(is_valid(4, 8, 16) && is_valid(1, 1, 3));

        // The columns are `segment_len`, `start_slots` and the size. In this order: an empty segment, a table
        // that is too short or too long, a partial segment, a length that is no power of two, no start slots,
        // and a length above `MAX_SEGMENT`.
        for (length, count, size) in [
            (0, 8, 8),
            (4, 8, 15),
            (4, 8, 17),
            (4, 6, 14),
            (3, 6, 12),
            (4, 0, 8),
            (1 << 19, 1 << 19, 3 << 19),
        ] {
            assert!(!is_valid(length, count, size), "{length} {count} {size}");
        }

        // The size does not fit into 32 bits.
        let max = u32::MAX - 3;
        assert!(!is_valid(4, max, u64::from(max) + 8));
    }
}
