//! Derives the equation of a key in a Ribbon filter from its hash: a start slot, 32 coefficients from there
//! on, and the sum that the selected slots must have.
//!
//! Slots and sums have up to 16 bits. Each of these bit positions is a *column*, and is solved independently.
//! Stored filters depend on these functions, so they must never change.

/// The number of slots that an equation spans, and of slots in a block.
pub(super) const WIDTH: usize = 32;
/// The number of slots in a group, the unit in which unsolvable equations move to the next layer (table)
/// of the filter.
pub(super) const GROUP: usize = 64;

/// Returns the *mixed* hash, from which an equation is derived. This is a finaliser with full avalanche: that
/// of `MurmurHash3`, with the constants of Stafford's mix 13. Starts, coefficients and sums are therefore
/// independent of weaknesses of the incoming hashes, and of other values derived from them.
#[inline]
pub(super) const fn mix(hash: u64, seed: u64) -> u64 {
    let mut mixed = hash.wrapping_add(seed);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

/// Returns the mixed hash of the same key for the next layer.
#[inline]
pub(super) const fn remix(mixed: u64) -> u64 {
    mix(mixed, 0x9E37_79B9_7F4A_7C15)
}

/// Returns the slot at which the equation starts, below `starts`. It depends on the high bits, so equations
/// sorted by `mixed` are also sorted by start.
#[inline]
pub(super) const fn start(mixed: u64, starts: u64) -> u64 {
    crate::probes::reduce(mixed, starts)
}

/// Returns the coefficients, with the first one set.
#[inline]
pub(super) const fn coefficients(mixed: u64) -> u32 {
    (mixed.wrapping_mul(0xD6E8_FEB8_6659_FD93) >> 32) as u32 | 1
}

/// A sum with one byte for each column, whose lowest bit is the value. The first word has columns 0 to 7, and
/// the second 8 to 15. [`COLUMN_BYTES`] gives the order of the bytes in a word.
pub(super) type SpreadSum = [u64; 2];

/// Column `c` of a `SpreadSum` is in byte `COLUMN_BYTES[c % 8]` of its word. The folding in `parity.rs`
/// leaves the columns in this order.
pub(super) const COLUMN_BYTES: [u32; 8] = [0, 2, 4, 6, 1, 3, 5, 7];

/// Returns the bits that the first `columns` of 8 columns have in one word of a [`SpreadSum`].
const fn mask(columns: usize) -> u64 {
    let mut mask = 0;
    let mut column = 0;
    while column < columns && column < 8 {
        mask |= 1 << (8 * COLUMN_BYTES[column]);
        column += 1;
    }

    mask
}

/// Returns the pseudo-random word from which [`sum`] takes its bits.
#[inline]
pub(super) const fn sum_source(mixed: u64) -> u64 {
    let product = mixed.wrapping_mul(0xA076_1D64_78BD_642F);
    product ^ (product >> 32)
}

/// Returns the sum, with one bit for each column.
#[inline]
pub(super) const fn sum<const BITS: usize>(mixed: u64) -> SpreadSum {
    let source = sum_source(mixed);
    let masks = masks::<BITS>();

    // The first word takes the lowest bit of each byte, and the second word the bit above it.
    [source & masks[0], (source >> 1) & masks[1]]
}

/// Returns a mask of the bits for existing columns.
#[inline]
pub(super) const fn masks<const BITS: usize>() -> SpreadSum {
    const { [mask(BITS), mask(BITS.saturating_sub(8))] }
}

/// Returns the bit for `column`.
#[inline]
pub(super) const fn bit(spread: SpreadSum, column: usize) -> u32 {
    let word = spread[column / 8];
    let byte = COLUMN_BYTES[column % 8];
    (word >> (8 * byte)) as u32 & 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sum_has_a_bit_for_each_column() {
        for seed in 0..1_000 {
            // No bit may be set outside of the 13 columns.
            let sum = sum::<13>(mix(seed, 13));
            assert_eq!(
                (sum[0].count_ones() + sum[1].count_ones()),
                (0..13).map(|column| bit(sum, column)).sum::<u32>()
            );
        }
    }
}
