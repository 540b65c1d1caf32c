//! The split-block Bloom filter with NEON, which every 64-bit ARM CPU has.
//!
//! A key sets one bit in each of the eight *lanes* of a cache line. Lane `i` consists of the 32-bit words `i`
//! and `i + 8`. The hash is multiplied by a factor for each lane: the highest bit of the product selects the
//! word, and the next five the bit. `portable.rs` does the same without vectors.

use std::arch::{
    aarch64::{
        int32x4_t, uint32x4_t, vandq_u32, vbicq_u32, vbslq_u32, vdupq_n_u32, vld1q_u32, vmaxvq_s32,
        vmulq_u32, vnegq_s32, vorrq_u32, vreinterpretq_s32_u32, vreinterpretq_u32_s32, vshlq_n_u32,
        vshlq_u32, vshrq_n_s32, vshrq_n_u32, vst1q_u32,
    },
    asm,
};

use super::portable::FACTORS;
use crate::lines::{Line, Lines};

/// Shows that the CPU has NEON.
#[derive(Clone, Copy, Debug)]
pub(super) struct Vectors(());

impl Vectors {
    /// Every such CPU has the instructions.
    pub(super) const fn detect() -> Option<Self> {
        Some(Self(()))
    }

    /// Returns whether all bits of `hash` are set in `line`.
    #[inline(always)]
    pub(super) fn contains(self, line: &Line, hash: u64) -> bool {
        #[expect(unsafe_code, reason = "vector instructions are not in every CPU")]
        // SAFETY: the CPU has NEON, since `self` exists.
        unsafe {
            contains(line, hash)
        }
    }

    /// Writes one result for each hash.
    pub(super) fn contains_all(self, lines: &Lines, hashes: &[u64], found: &mut [bool]) {
        #[expect(unsafe_code, reason = "vector instructions are not in every CPU")]
        // SAFETY: the CPU has NEON, since `self` exists.
        unsafe {
            contains_all(lines, hashes, found);
        }
    }

    /// Sets the bits of all hashes, and returns the number of new keys.
    pub(super) fn set_all(self, lines: &mut Lines, hashes: &[u64]) -> u64 {
        #[expect(unsafe_code, reason = "vector instructions are not in every CPU")]
        // SAFETY: the CPU has NEON, since `self` exists.
        unsafe {
            set_all(lines, hashes)
        }
    }
}

/// The positions of a key in four lanes. The first vector has all ones where a lane uses its second word. The
/// second has the number of the bit in the word, counted from the highest bit.
type LanePositions = (uint32x4_t, int32x4_t);

#[inline]
#[target_feature(enable = "neon")]
fn lane_positions(hash: u64) -> [LanePositions; 2] {
    let hash = vdupq_n_u32(hash as u32);
    let (factors, _) = FACTORS.as_chunks::<4>();
    [&factors[0], &factors[1]].map(|factors| {
        #[expect(unsafe_code, reason = "a load of a vector takes a pointer")]
        // SAFETY: the pointer is that of four numbers.
        let factors = unsafe { vld1q_u32(factors.as_ptr()) };
        let products = vmulq_u32(factors, hash);
        // The arithmetic shift copies the highest bit of each product into all of its bits.
        let is_high = vreinterpretq_u32_s32(vshrq_n_s32::<31>(vreinterpretq_s32_u32(products)));

        // Drop the highest bit, and keep the next five.
        let bit_numbers = vreinterpretq_s32_u32(vshrq_n_u32::<27>(vshlq_n_u32::<1>(products)));
        (is_high, bit_numbers)
    })
}

/// Returns the 32-bit words of a line, four in each vector.
#[inline(always)]
fn load(line: &Line) -> [uint32x4_t; 4] {
    let (a, b, c, d): (uint32x4_t, uint32x4_t, uint32x4_t, uint32x4_t);
    #[expect(
        unsafe_code,
        reason = "vectors have no atomic loads, and eight loads of words take longer than the rest"
    )]
    // SAFETY: the instructions only read the line. Other threads may set bits of it at the same time; then
    // each bit is read before or after that, as by atomic loads of the words.
    unsafe {
        asm!(
            "ldp {a:q}, {b:q}, [{line}]",
            "ldp {c:q}, {d:q}, [{line}, #32]",
            line = in(reg) line,
            a = out(vreg) a,
            b = out(vreg) b,
            c = out(vreg) c,
            d = out(vreg) d,
            options(pure, readonly, nostack, preserves_flags)
        );
    }

    [a, b, c, d]
}

/// Moves the bit of each lane to its highest bit, and returns whether all of them are set. Lanes 0 to 3 have
/// their words in `a` and `c`, and lanes 4 to 7 in `b` and `d`.
#[inline]
#[target_feature(enable = "neon")]
fn all_set(
    [a, b, c, d]: [uint32x4_t; 4],
    [(first_high, first), (second_high, second)]: [LanePositions; 2],
) -> bool {
    // `vbslq_u32` selects the word of each lane, and `vshlq_u32` shifts it by the number of the
    // bit.
    let first = vshlq_u32(vbslq_u32(first_high, c, a), first);
    let second = vshlq_u32(vbslq_u32(second_high, d, b), second);
    // The signed maximum is negative only if the highest bit is set in every lane.
    vmaxvq_s32(vreinterpretq_s32_u32(vandq_u32(first, second))) < 0
}

#[inline]
#[target_feature(enable = "neon")]
fn contains(line: &Line, hash: u64) -> bool {
    all_set(load(line), lane_positions(hash))
}

#[target_feature(enable = "neon")]
fn contains_all(lines: &Lines, hashes: &[u64], found: &mut [bool]) {
    let mut found = found.iter_mut();
    lines.for_each_line(hashes, |line, hash| {
        if let Some(found) = found.next() {
            *found = contains(line, hash);
        }
    });
}

#[target_feature(enable = "neon")]
fn set_all(lines: &mut Lines, hashes: &[u64]) -> u64 {
    let mut new_keys = 0;
    lines.for_each_line(hashes, |line, hash| {
        let words = load(line);
        let lane_positions = lane_positions(hash);
        new_keys += u64::from(!all_set(words, lane_positions));

        let address: *mut u32 = line.0.as_ptr().cast_mut().cast();
        // `words` has the four quarters of the line. Four lanes have their first words in `quarter`, which is
        // 0 or 1, and their second words in `quarter + 2`.
        for (quarter, (is_high, bit_numbers)) in lane_positions.into_iter().enumerate() {
            // A shift to the left by a negative count shifts to the right.
            let masks = vshlq_u32(vdupq_n_u32(1 << 31), vnegq_s32(bit_numbers));
            // Each lane sets its bit in one of its two words: in `low` where `is_high` is clear,
            // and in `high` where it is set.
            let low = vorrq_u32(words[quarter], vbicq_u32(masks, is_high));
            let high = vorrq_u32(words[quarter + 2], vandq_u32(masks, is_high));

            #[expect(unsafe_code, reason = "vectors have no atomic stores")]
            // SAFETY: a line has 16 numbers of 32 bits, and consists of atomics, which may be written through
            // a shared reference. The table is borrowed exclusively, so no other thread uses it.
            unsafe {
                vst1q_u32(address.add(4 * quarter), low);
                vst1q_u32(address.add(4 * quarter + 8), high);
            }
        }
    });

    new_keys
}
