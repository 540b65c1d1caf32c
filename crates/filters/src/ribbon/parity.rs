//! The inner loop of a look-up in a Ribbon filter, in portable code, SSE2 and AVX2.
//!
//! The equation of a key selects some of 32 slots, which lie in two neighbouring blocks: `first_mask` has its
//! coefficients for the first block, and `second_mask` for the second. A block has one 32-bit word, a *column*,
//! for each of the `BITS` bits of a slot. The key is present if each column gives the bit of the key's sum.
//!
//! The result for a column is the parity of the bits that the coefficients select. It is computed by an
//! exclusive or of the two halves of a word, repeatedly and for several columns at once. This does not depend
//! on a population count instruction.

// `sum` derives the required sum of a key from its scrambled (*mixed*) hash. It is a `SpreadSum`: two words
// with one byte for each column. `masks` has the lowest bit of the bytes whose columns exist.
use super::equation::{SpreadSum, masks, sum};

/// Returns whether the equation of a key holds; see [`dot`].
#[inline(always)]
pub(super) fn holds<const BITS: usize>(
    columns: &[u32],
    first_mask: u32,
    second_mask: u32,
    mixed: u64,
) -> bool {
    dot::<BITS>(columns, first_mask, second_mask) == sum::<BITS>(mixed)
}

/// Returns the parity for each column. `columns` holds two neighbouring blocks; `first_mask` selects bits
/// from the first one, and `second_mask` from the second one.
#[inline(always)]
pub(super) fn dot<const BITS: usize>(columns: &[u32], first_mask: u32, second_mask: u32) -> SpreadSum {
    // The SSE2 code loads four columns at a time, so narrow filters use the scalar code.
    #[cfg(target_arch = "x86_64")]
    if BITS >= 4 {
        #[expect(
            unsafe_code,
            reason = "vectors have no other interface, and halve what an answer takes"
        )]
        // SAFETY: SSE2 is part of x86-64. The function is otherwise safe, and uses no pointers.
        return unsafe { sse2::dot::<BITS>(columns, first_mask, second_mask) };
    }

    scalar::<BITS>(columns, first_mask, second_mask)
}

/// Computes [`dot`] without vector instructions. It packs eight columns into one word while it folds them.
#[inline(always)]
fn scalar<const BITS: usize>(columns: &[u32], first_mask: u32, second_mask: u32) -> SpreadSum {
    /// Halves the width of the fields of two words, keeps their parities, and interleaves them in one word.
    ///
    /// A field has `2 * half` bits, and `lower_halves` is the mask of the lower half of every field. The two
    /// halves of each field are combined by exclusive or. The results for `low` go to the lower halves, and
    /// those for `high` to the upper halves.
    const fn fold_and_interleave(low: u64, high: u64, half: u32, lower_halves: u64) -> u64 {
        // In `low ^ high`, the lower half has the unwanted lower half of `high` and lacks the upper half of
        // `low`. The upper half has the opposite fault. The same correction mends both.
        let correction = ((low >> half) ^ high) & lower_halves;
        low ^ high ^ correction ^ (correction << half)
    }

    let (first, second) = columns.split_at(BITS);
    // Each step packs twice as many columns into a word: in fields of 32 bits, then of 16, then of 8.
    let one_column = |column: usize| {
        if column < BITS {
            u64::from((first[column] & first_mask) ^ (second[column] & second_mask))
        } else {
            0
        }
    };

    // From the lowest field up, the three steps give the columns 0, 2; then 0, 1, 2, 3; then 0, 4, 1, 5, 2,
    // 6, 3, 7. That is the order of bytes that `SpreadSum` prescribes.
    let two_columns = |column: usize| one_column(column) | one_column(column + 2) << 32;
    // Each word starts as the mask of its existing columns, and is combined with their parities below.
    let mut parities = masks::<BITS>();
    for (index, word) in parities.iter_mut().enumerate() {
        let four_columns = |column: usize| {
            fold_and_interleave(
                two_columns(column),
                two_columns(column + 1),
                16,
                0x0000_FFFF_0000_FFFF,
            )
        };
        let mut eight_columns = fold_and_interleave(
            four_columns(8 * index),
            four_columns(8 * index + 4),
            8,
            0x00FF_00FF_00FF_00FF,
        );
        // Fold each byte into its lowest bit, which the mask in `word` keeps.
        eight_columns ^= eight_columns >> 4;
        eight_columns ^= eight_columns >> 2;
        eight_columns ^= eight_columns >> 1;
        *word &= eight_columns;
    }

    parities
}

/// Processes four columns in an SSE2 vector, which every x86-64 CPU supports. This halves the number of
/// instructions, so the CPU overlaps twice as many keys.
#[cfg(target_arch = "x86_64")]
mod sse2 {
    use std::arch::x86_64::{
        __m128i, _mm_and_si128, _mm_cvtsi128_si64, _mm_packus_epi16, _mm_set1_epi16, _mm_set1_epi32,
        _mm_setzero_si128, _mm_slli_epi32, _mm_srli_epi16, _mm_srli_epi32, _mm_srli_si128, _mm_xor_si128,
    };

    use super::{SpreadSum, masks};

    /// Loads the columns `from` to `from + 3`. The values after the last column are unspecified.
    #[inline]
    #[target_feature(enable = "sse2")]
    fn load_four(columns: &[u32], from: usize) -> __m128i {
        // Near the end of the slice, load its last four columns, and shift the wanted ones down.
        let load_from = from.min(columns.len() - 4);
        let shift = from - load_from;
        let Some(columns) = columns[load_from..].first_chunk::<4>() else {
            return _mm_setzero_si128();
        };

        let vector = bytemuck::cast(*columns);
        match shift {
            0 => vector,
            1 => _mm_srli_si128::<4>(vector),
            2 => _mm_srli_si128::<8>(vector),
            3 => _mm_srli_si128::<12>(vector),
            _ => _mm_setzero_si128(),
        }
    }

    /// Returns the parities of the eight columns from `from` on, one in each byte.
    #[inline]
    #[target_feature(enable = "sse2")]
    fn eight_parities<const BITS: usize>(
        columns: &[u32],
        from: usize,
        first_mask: __m128i,
        second_mask: __m128i,
    ) -> u64 {
        let selected_bits = |column: usize| {
            if column >= BITS {
                return _mm_setzero_si128();
            }
            let first_mask = _mm_and_si128(load_four(columns, column), first_mask);
            let second_mask = _mm_and_si128(load_four(columns, BITS + column), second_mask);
            _mm_xor_si128(first_mask, second_mask)
        };

        // As in the scalar code, the results for the first four columns go to the lower halves, and the
        // others to the upper halves.
        let low = selected_bits(from);
        let high = selected_bits(from + 4);
        let lower_halves = _mm_set1_epi32(0xFFFF);
        let swapped = _mm_and_si128(_mm_xor_si128(_mm_srli_epi32::<16>(low), high), lower_halves);
        let mut eight_columns = _mm_xor_si128(
            _mm_xor_si128(low, high),
            _mm_xor_si128(swapped, _mm_slli_epi32::<16>(swapped)),
        );

        // Each column now has a field of 16 bits. Fold each field into its lowest bit.
        eight_columns = _mm_xor_si128(eight_columns, _mm_srli_epi16::<8>(eight_columns));
        eight_columns = _mm_xor_si128(eight_columns, _mm_srli_epi16::<4>(eight_columns));
        eight_columns = _mm_xor_si128(eight_columns, _mm_srli_epi16::<2>(eight_columns));
        eight_columns = _mm_xor_si128(eight_columns, _mm_srli_epi16::<1>(eight_columns));

        // Keep these bits, and narrow the eight fields to one byte each.
        let bits = _mm_and_si128(eight_columns, _mm_set1_epi16(1));
        _mm_cvtsi128_si64(_mm_packus_epi16(bits, bits)) as u64
    }

    #[inline]
    #[target_feature(enable = "sse2")]
    pub(super) fn dot<const BITS: usize>(columns: &[u32], first_mask: u32, second_mask: u32) -> SpreadSum {
        let columns = &columns[..2 * BITS];
        let first_mask = _mm_set1_epi32(first_mask as i32);
        let second_mask = _mm_set1_epi32(second_mask as i32);
        let masks = masks::<BITS>();

        let second = if BITS > 8 {
            eight_parities::<BITS>(columns, 8, first_mask, second_mask) & masks[1]
        } else {
            0
        };

        [
            eight_parities::<BITS>(columns, 0, first_mask, second_mask) & masks[0],
            second,
        ]
    }
}

/// Processes up to eight columns in an AVX2 vector. A look-up of 7 bits takes 89 instructions instead of 102.
#[cfg(all(target_arch = "x86_64", not(miri)))]
pub(super) mod avx2 {
    use std::arch::x86_64::{
        __m256i, _mm256_and_si256, _mm256_maskload_epi32, _mm256_movemask_epi8, _mm256_set1_epi8,
        _mm256_set1_epi32, _mm256_set1_epi64x, _mm256_shuffle_epi8, _mm256_srli_epi16, _mm256_xor_si256,
    };

    use super::super::equation::{COLUMN_BYTES, sum_source};

    /// A shuffle table that maps a 4-bit number to its parity, in the highest bit of a byte. It is there
    /// twice, once for each half of a vector.
    const IS_ODD: [u8; 32] = {
        let mut odd = [0; 32];
        let mut number = 0;
        while number < 32u8 {
            odd[number as usize] = ((number & 15).count_ones() as u8 & 1) << 7;
            number += 1;
        }

        odd
    };

    /// A shuffle table that moves the byte of [`sum_source`] for each column to the lowest byte of its 32-bit
    /// lane. 0x80 sets a byte to zero.
    const SUM_SHUFFLE: [u8; 32] = {
        let mut bytes = [0x80; 32];
        let mut column = 0;
        while column < 8 {
            bytes[4 * column] = COLUMN_BYTES[column] as u8;
            column += 1;
        }

        bytes
    };

    /// Returns whether the equation of a key holds.
    #[inline]
    #[target_feature(enable = "avx2")]
    pub(in super::super) fn holds<const BITS: usize>(
        columns: &[u32],
        first_mask: u32,
        second_mask: u32,
        mixed: u64,
    ) -> bool {
        if BITS > 8 {
            // A vector holds only eight columns.
            return super::holds::<BITS>(columns, first_mask, second_mask, mixed);
        }

        let column_lanes = bytemuck::cast(const { column_lanes(BITS) });
        let select = |columns: &[u32], selected: u32| {
            assert!(columns.len() >= BITS);
            #[expect(unsafe_code, reason = "a load of a part of a vector takes a pointer")]
            // SAFETY: the instruction reads only the columns that exist, and there are as many.
            let columns = unsafe { _mm256_maskload_epi32(columns.as_ptr().cast(), column_lanes) };
            _mm256_and_si256(columns, _mm256_set1_epi32(selected as i32))
        };

        let selected = _mm256_xor_si256(
            select(&columns[..BITS], first_mask),
            select(&columns[BITS..], second_mask),
        );

        // With the bit of the sum, the number of ones is even in every column whose equation holds.
        let sum = _mm256_shuffle_epi8(
            _mm256_set1_epi64x(sum_source(mixed) as i64),
            bytemuck::cast(SUM_SHUFFLE),
        );
        let lowest_bits: __m256i = _mm256_and_si256(_mm256_set1_epi32(1), column_lanes);
        let ones = _mm256_xor_si256(selected, _mm256_and_si256(sum, lowest_bits));
        // Fold each byte into four bits, and look up their parity.
        let ones = _mm256_xor_si256(ones, _mm256_srli_epi16::<4>(ones));
        let odd = _mm256_shuffle_epi8(
            bytemuck::cast(IS_ODD),
            _mm256_and_si256(ones, _mm256_set1_epi8(15)),
        );

        // `bytes` has the parity of each byte, four bits for each column. Fold these four into the lowest
        // one.
        let bytes = _mm256_movemask_epi8(odd) as u32;
        let halves = bytes ^ (bytes >> 2);
        let odd_columns = (halves ^ (halves >> 1)) & 0x1111_1111;
        odd_columns == 0
    }

    /// Returns a mask of the lanes that hold a column.
    const fn column_lanes(columns: usize) -> [i32; 8] {
        let mut mask = [0; 8];
        let mut column = 0;
        while column < columns && column < 8 {
            mask[column] = -1;
            column += 1;
        }

        mask
    }
}

#[cfg(test)]
mod tests {
    use super::{
        super::equation::{bit, mix},
        *,
    };

    /// Compares `dot` with `scalar` and with a plain count of ones, and the AVX2 `holds` with the other one.
    /// `mix` serves as a generator of pseudo-random numbers.
    fn check<const BITS: usize>() {
        for seed in 0..200 {
            let columns: Vec<u32> = (0..2 * BITS)
                .map(|column| mix(seed, column as u64) as u32)
                .collect();
            let first_mask = mix(seed, 100) as u32;
            let second_mask = mix(seed, 101) as u32;
            let parities = dot::<BITS>(&columns, first_mask, second_mask);
            assert_eq!(
                parities,
                scalar::<BITS>(&columns, first_mask, second_mask),
                "{BITS}"
            );

            for column in 0..BITS {
                let selected = columns[column] & first_mask ^ columns[BITS + column] & second_mask;
                assert_eq!(
                    bit(parities, column),
                    selected.count_ones() & 1,
                    "{column} of {BITS}"
                );
            }

            #[cfg(all(target_arch = "x86_64", not(miri)))]
            if std::arch::is_x86_feature_detected!("avx2") {
                for mixed in (0..200).map(|key| mix(seed, key << 7)) {
                    let expected = holds::<BITS>(&columns, first_mask, second_mask, mixed);
                    #[expect(unsafe_code, reason = "vector instructions are chosen at run time")]
                    // SAFETY: the CPU has AVX2.
                    let parities = unsafe { avx2::holds::<BITS>(&columns, first_mask, second_mask, mixed) };
                    assert_eq!(parities, expected, "{BITS}: {mixed:x}");
                }
            }
        }
    }

    #[test]
    fn all_implementations_compute_the_parity_of_each_column() {
        check::<1>();
        check::<3>();
        check::<4>();
        check::<5>();
        check::<7>();
        check::<8>();
        check::<9>();
        check::<11>();
        check::<13>();
        check::<16>();
    }
}
