//! Maps a key of a split-block filter to the eight bits that it sets in its cache line, one in each *lane*.
//! This is the version without vector instructions. Stored filters depend on this mapping, so it must never
//! change.
//!
//! Lane `i` of a line consists of its 32-bit words `i` and `i + 8`. The low half of the hash is multiplied by
//! a factor for each lane. The highest bit of the product selects one of the two words. Its next five bits
//! are the number of the bit in that word, counted from the highest bit.

use crate::{
    lines::{Line, Lines, WORDS},
    sync::Ordering,
};

/// The number of bits that a key sets.
pub(super) const LANES: usize = 8;

/// The factors of the split-block filters of Parquet.
pub(super) const FACTORS: [u32; LANES] = [
    0x47B6_137B,
    0x4497_4D91,
    0x8824_AD5B,
    0xA2B7_289D,
    0x7054_95C7,
    0x2DF1_424B,
    0x9EFC_4947,
    0x5C6B_FB31,
];

/// Calls `visit` for every lane, with the index of a 64-bit word of the line and the mask of the bit in it.
#[inline(always)]
pub(super) fn for_each_bit(hash: u64, mut visit: impl FnMut(usize, u64)) {
    for (lane, factor) in FACTORS.into_iter().enumerate() {
        let product = (hash as u32).wrapping_mul(factor);
        let is_second_word = (product >> 31) as usize;
        let bit_from_top = (product >> 26) & 31;
        let mask_in_32_bits: u64 = 0x8000_0000 >> bit_from_top;

        // A 64-bit word holds two 32-bit words: that of an even lane in its low half, and of an odd lane
        // above.
        let word = is_second_word * (WORDS / 2) + lane / 2;
        let shift = (lane % 2) * 32;
        visit(word, mask_in_32_bits << shift);
    }
}

/// Returns whether all bits of `hash` are set in `line`.
pub(super) fn contains(line: &Line, hash: u64) -> bool {
    let mut missing = 0;
    for_each_bit(hash, |word, mask| {
        missing |= mask & !line.0[word].load(Ordering::Relaxed);
    });
    missing == 0
}

/// Writes one result for each hash to `found`.
pub(super) fn contains_all(lines: &Lines, hashes: &[u64], found: &mut [bool]) {
    let mut found = found.iter_mut();
    lines.for_each_line(hashes, |line, hash| {
        if let Some(found) = found.next() {
            *found = contains(line, hash);
        }
    });
}

/// Sets the bits of all hashes, and returns the number of new keys.
pub(super) fn set_all(lines: &mut Lines, hashes: &[u64]) -> u64 {
    let mut new_keys = 0;
    lines.for_each_line(hashes, |line, hash| {
        let mut changed = 0;
        for_each_bit(hash, |word, mask| {
            // `&mut Lines` excludes other threads, so a plain load and store suffice.
            let before = line.0[word].load(Ordering::Relaxed);
            line.0[word].store(before | mask, Ordering::Relaxed);
            changed |= mask & !before;
        });

        new_keys += u64::from(changed != 0);
    });

    new_keys
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bits_of_a_hash_never_change() {
        let mut set = Vec::new();
        for_each_bit(0x0123_4567_89AB_CDEF, |word, bit| {
            // The number of the bit within the whole line.
            set.push(64 * word as u32 + bit.trailing_zeros());
        });
        assert_eq!(set, [282, 313, 322, 369, 150, 447, 198, 495]);
    }
}
