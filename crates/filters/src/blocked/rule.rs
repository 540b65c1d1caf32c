//! Maps a key of a blocked Bloom filter to one block, and to the bits that it sets there, its *positions*.
//! Filters in files and on Redis depend on this mapping, so it must never change.

/// A block is a cache line. Bit `b` of it is bit `b % 64` of word `b / 64`. A stored block consists of its
/// words in order, each in little-endian order.
pub(crate) use crate::lines::{BITS, WORDS};
use crate::probes::reduce;

/// The number of hash bits that select one of a block's [`BITS`] bits, and how many such positions one mixed hash
/// provides.
const POSITION_BITS: u32 = BITS.trailing_zeros();
const POSITIONS_PER_HASH: u32 = u64::BITS / POSITION_BITS;

/// The bits of a key in a blocked filter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Block {
    /// The index of its block.
    pub(crate) index: u64,
    /// The bits that it sets there: at least one, at most `positions`.
    pub(crate) bits: [u64; WORDS],
}

/// Returns the block and the bits of the key with this `hash` in a filter of `blocks` blocks, where each key
/// sets `positions` bits.
#[inline]
pub(crate) fn block(hash: u64, blocks: u64, positions: u32) -> Block {
    let mut bits = [0; WORDS];
    for_each_bit(hash, positions, |word, bit| bits[word] |= 1 << bit);
    Block {
        index: reduce(hash, blocks),
        bits,
    }
}

/// Calls `visit` with the word index and the bit index for every position of the key with this `hash`.
#[inline(always)]
pub(crate) fn for_each_bit(hash: u64, positions: u32, mut visit: impl FnMut(usize, u32)) {
    let mut remaining = positions;
    let mut mixed = hash;
    while remaining > 0 {
        // The high bits of the hash choose the block, so only the low bits distinguish keys within a block.
        // Mix them into all bits.
        mixed = mix(mixed);
        let count = remaining.min(POSITIONS_PER_HASH);
        for index in 0..count {
            let position = mixed >> (index * POSITION_BITS);

            // Of the nine bits of a position, the upper three select the word.
            let word = (position >> 6) as usize % WORDS;
            let bit = (position % 64) as u32;
            visit(word, bit);
        }

        remaining -= count;
    }
}

/// Moves the low bits up, then folds both halves of a 128-bit product. Measured over 100M absent keys, this gives
/// the same false-positive rates as the finaliser of SplitMix64, which needs two multiplications.
const fn mix(hash: u64) -> u64 {
    let product = hash.rotate_left(32) as u128 * 0xD6E8_FEB8_6659_FD93;
    (product >> 64) as u64 ^ product as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bits_of_a_hash_never_change() {
        let Block { index, bits } = block(0x0123_4567_89AB_CDEF, 1_000, 9);
        assert_eq!(index, 4);
        // Two of the nine positions are the same bit, so eight bits are set.
        let set = (0..512).filter(|bit| bits[bit / 64] >> (bit % 64) & 1 == 1);
        assert_eq!(set.collect::<Vec<_>>(), [16, 39, 112, 184, 281, 303, 367, 372]);
    }

    #[test]
    fn a_key_sets_as_many_bits_as_it_may() {
        for positions in 1..=crate::MAX_POSITIONS {
            let mut calls = 0;
            for_each_bit(u64::from(positions) << 40, positions, |word, bit| {
                assert!(word < WORDS && bit < 64);
                calls += 1;
            });
            assert_eq!(calls, positions);

            let set: u32 = block(u64::from(positions) << 40, 7, positions)
                .bits
                .iter()
                .map(|word| word.count_ones())
                .sum();
            // Positions may coincide, so fewer bits may be set.
            assert!((1..=positions).contains(&set));
        }
    }
}
