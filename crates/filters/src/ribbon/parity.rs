//! The inner loop of a look-up in a Ribbon filter, in portable code, SSE2 and AVX2.
//!
//! The equation of a key selects some of 32 slots, which lie in two neighbouring blocks: `near` has its
//! coefficients for the first block, and `far` for the second. A block has one 32-bit word, a *column*, for
//! each of the `BITS` bits of a slot. The key is present if each column gives the bit of the key's sum.
//!
//! The result for a column is the parity of the bits that the coefficients select. It is computed by an
//! exclusive or of the two halves of a word, repeatedly and for several columns at once. This does not depend
//! on a population count instruction.

use super::equation::{Spread, masks, sum};

/// Returns whether the equation of a key holds; see [`dot`].
#[inline(always)]
pub(super) fn holds<const BITS: usize>(columns: &[u32], near: u32, far: u32, mixed: u64) -> bool {
    dot::<BITS>(columns, near, far) == sum::<BITS>(mixed)
}

/// Returns the parity for each column. `columns` holds two neighbouring blocks; `near` selects bits from the
/// first one, and `far` from the second one.
#[inline(always)]
pub(super) fn dot<const BITS: usize>(columns: &[u32], near: u32, far: u32) -> Spread {
    #[cfg(target_arch = "x86_64")]
    if BITS >= 4 {
        #[expect(
            unsafe_code,
            reason = "vectors have no other interface, and halve what an answer takes"
        )]
        // SAFETY: SSE2 is part of x86-64. The function is otherwise safe, and uses no pointers.
        return unsafe { sse2::dot::<BITS>(columns, near, far) };
    }

    scalar::<BITS>(columns, near, far)
}

/// Computes [`dot`] without vector instructions. It packs eight columns into one word while it folds them.
#[inline(always)]
fn scalar<const BITS: usize>(columns: &[u32], near: u32, far: u32) -> Spread {
    /// Halves the width of the fields of two words, keeps their parities, and interleaves them in one word.
    ///
    /// A field has `2 * half` bits, and `lower` is the mask of the lower half of every field. The two halves
    /// of each field are combined by exclusive or. The results for `low` go to the lower halves, and those
    /// for `high` to the upper halves.
    const fn halve(low: u64, high: u64, half: u32, lower: u64) -> u64 {
        let swapped = (low >> half ^ high) & lower;
        low ^ high ^ swapped ^ swapped << half
    }

    let (first, second) = columns.split_at(BITS);
    // `one`, `two`, `four` and `eight` each hold that many columns, in fields of 32, 32, 16 and 8 bits.
    let one = |column: usize| {
        if column < BITS {
            u64::from(first[column] & near ^ second[column] & far)
        } else {
            0
        }
    };

    let two = |column: usize| one(column) | one(column + 2) << 32;
    let mut found = masks::<BITS>();
    for (index, found) in found.iter_mut().enumerate() {
        let four = |column: usize| halve(two(column), two(column + 1), 16, 0x0000_FFFF_0000_FFFF);
        let mut eight = halve(four(8 * index), four(8 * index + 4), 8, 0x00FF_00FF_00FF_00FF);
        // Fold each byte into its lowest bit, which the mask in `found` keeps.
        eight ^= eight >> 4;
        eight ^= eight >> 2;
        eight ^= eight >> 1;
        *found &= eight;
    }

    found
}

/// Processes four columns in an SSE2 vector, which every x86-64 CPU supports. This halves the number of
/// instructions, so the CPU overlaps twice as many keys.
#[cfg(target_arch = "x86_64")]
mod sse2 {
    use std::arch::x86_64::{
        __m128i, _mm_and_si128, _mm_cvtsi128_si64, _mm_packus_epi16, _mm_set1_epi16, _mm_set1_epi32,
        _mm_setzero_si128, _mm_slli_epi32, _mm_srli_epi16, _mm_srli_epi32, _mm_srli_si128, _mm_xor_si128,
    };

    use super::{Spread, masks};

    /// Loads the columns `from` to `from + 3`. The values after the last column are unspecified.
    #[inline]
    #[target_feature(enable = "sse2")]
    fn four(columns: &[u32], from: usize) -> __m128i {
        // Near the end of the slice, load its last four columns, and shift the wanted ones down.
        let column = from.min(columns.len() - 4);
        let (Some(columns), missing) = (columns[column..].first_chunk::<4>(), from - column) else {
            return _mm_setzero_si128();
        };

        let four = bytemuck::cast(*columns);
        match missing {
            0 => four,
            1 => _mm_srli_si128::<4>(four),
            2 => _mm_srli_si128::<8>(four),
            3 => _mm_srli_si128::<12>(four),
            _ => _mm_setzero_si128(),
        }
    }

    /// Returns the parities of the eight columns from `from` on, one in each byte.
    #[inline]
    #[target_feature(enable = "sse2")]
    fn eight<const BITS: usize>(columns: &[u32], from: usize, near: __m128i, far: __m128i) -> u64 {
        let masked = |column: usize| {
            if column >= BITS {
                return _mm_setzero_si128();
            }
            let near = _mm_and_si128(four(columns, column), near);
            let far = _mm_and_si128(four(columns, BITS + column), far);
            _mm_xor_si128(near, far)
        };

        // As in the scalar code, the results for the first four columns go to the lower halves, and the
        // others to the upper halves.
        let low = masked(from);
        let high = masked(from + 4);
        let lower = _mm_set1_epi32(0xFFFF);
        let swapped = _mm_and_si128(_mm_xor_si128(_mm_srli_epi32::<16>(low), high), lower);
        let mut eight = _mm_xor_si128(
            _mm_xor_si128(low, high),
            _mm_xor_si128(swapped, _mm_slli_epi32::<16>(swapped)),
        );

        eight = _mm_xor_si128(eight, _mm_srli_epi16::<8>(eight));
        eight = _mm_xor_si128(eight, _mm_srli_epi16::<4>(eight));
        eight = _mm_xor_si128(eight, _mm_srli_epi16::<2>(eight));
        eight = _mm_xor_si128(eight, _mm_srli_epi16::<1>(eight));

        let bits = _mm_and_si128(eight, _mm_set1_epi16(1));
        _mm_cvtsi128_si64(_mm_packus_epi16(bits, bits)) as u64
    }

    #[inline]
    #[target_feature(enable = "sse2")]
    pub(super) fn dot<const BITS: usize>(columns: &[u32], near: u32, far: u32) -> Spread {
        let columns = &columns[..2 * BITS];
        let near = _mm_set1_epi32(near as i32);
        let far = _mm_set1_epi32(far as i32);
        let masks = masks::<BITS>();

        let second = if BITS > 8 {
            eight::<BITS>(columns, 8, near, far) & masks[1]
        } else {
            0
        };

        [eight::<BITS>(columns, 0, near, far) & masks[0], second]
    }
}

/// Processes up to eight columns in an AVX2 vector. A look-up of 7 bits takes 89 instructions instead of 102.
#[cfg(all(target_arch = "x86_64", not(miri)))]
pub(super) mod avx2 {
    use std::arch::x86_64::{
        __m256i, _mm256_and_si256, _mm256_maskload_epi32, _mm256_movemask_epi8, _mm256_set1_epi8,
        _mm256_set1_epi32, _mm256_set1_epi64x, _mm256_shuffle_epi8, _mm256_srli_epi16, _mm256_xor_si256,
    };

    use super::super::equation::{LANES, sums};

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

    /// A shuffle table that moves the byte of [`sums`] for each column to the lowest byte of its 32-bit lane.
    /// 0x80 sets a byte to zero.
    const SUM: [u8; 32] = {
        let mut bytes = [0x80; 32];
        let mut column = 0;
        while column < 8 {
            bytes[4 * column] = LANES[column] as u8;
            column += 1;
        }

        bytes
    };

    /// Returns whether the equation of a key holds.
    #[inline]
    #[target_feature(enable = "avx2")]
    pub(in super::super) fn holds<const BITS: usize>(
        columns: &[u32],
        near: u32,
        far: u32,
        mixed: u64,
    ) -> bool {
        if BITS > 8 {
            return super::holds::<BITS>(columns, near, far, mixed);
        }

        let exists = bytemuck::cast(const { exists(BITS) });
        let half = |columns: &[u32], selected: u32| {
            assert!(columns.len() >= BITS);
            #[expect(unsafe_code, reason = "a load of a part of a vector takes a pointer")]
            // SAFETY: the instruction reads only the columns that exist, and there are as many.
            let columns = unsafe { _mm256_maskload_epi32(columns.as_ptr().cast(), exists) };
            _mm256_and_si256(columns, _mm256_set1_epi32(selected as i32))
        };

        let selected = _mm256_xor_si256(half(&columns[..BITS], near), half(&columns[BITS..], far));

        // With the bit of the sum, the number of ones is even in every column whose equation holds.
        let sum = _mm256_shuffle_epi8(_mm256_set1_epi64x(sums(mixed) as i64), bytemuck::cast(SUM));
        let one: __m256i = _mm256_and_si256(_mm256_set1_epi32(1), exists);
        let ones = _mm256_xor_si256(selected, _mm256_and_si256(sum, one));
        // Fold each byte into four bits, and look up their parity.
        let ones = _mm256_xor_si256(ones, _mm256_srli_epi16::<4>(ones));
        let odd = _mm256_shuffle_epi8(
            bytemuck::cast(IS_ODD),
            _mm256_and_si256(ones, _mm256_set1_epi8(15)),
        );

        // `bytes` has the parity of each byte, four bits for each column. Fold these four into the lowest
        // one.
        let bytes = _mm256_movemask_epi8(odd) as u32;
        let halves = bytes ^ bytes >> 2;
        (halves ^ halves >> 1) & 0x1111_1111 == 0
    }

    /// Returns a mask of the lanes that hold a column.
    const fn exists(columns: usize) -> [i32; 8] {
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

    fn check<const BITS: usize>() {
        for seed in 0..200 {
            let columns: Vec<u32> = (0..2 * BITS)
                .map(|column| mix(seed, column as u64) as u32)
                .collect();
            let near = mix(seed, 100) as u32;
            let far = mix(seed, 101) as u32;
            let found = dot::<BITS>(&columns, near, far);
            assert_eq!(found, scalar::<BITS>(&columns, near, far), "{BITS}");

            for column in 0..BITS {
                let selected = columns[column] & near ^ columns[BITS + column] & far;
                assert_eq!(
                    bit(found, column),
                    selected.count_ones() & 1,
                    "{column} of {BITS}"
                );
            }

            #[cfg(all(target_arch = "x86_64", not(miri)))]
            if std::arch::is_x86_feature_detected!("avx2") {
                for mixed in (0..200).map(|key| mix(seed, key << 7)) {
                    let expected = holds::<BITS>(&columns, near, far, mixed);
                    #[expect(unsafe_code, reason = "vector instructions are chosen at run time")]
                    // SAFETY: the CPU has AVX2.
                    let found = unsafe { avx2::holds::<BITS>(&columns, near, far, mixed) };
                    assert_eq!(found, expected, "{BITS}: {mixed:x}");
                }
            }
        }
    }

    #[test]
    fn a_column_gives_whether_ones_are_odd() {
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
