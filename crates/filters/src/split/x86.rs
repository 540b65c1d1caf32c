//! The split-block Bloom filter with AVX2.
//!
//! A key sets one bit in each of the eight *lanes* of a cache line. Lane `i` consists of the 32-bit words `i`
//! and `i + 8`. The hash is multiplied by a factor for each lane: the highest bit of the product selects the
//! word, and the next five the bit. `portable.rs` does the same without vectors.

use std::arch::{
    asm,
    x86_64::{
        __m256, __m256i, _mm256_and_si256, _mm256_andnot_si256, _mm256_blendv_ps, _mm256_castps_si256,
        _mm256_castsi256_ps, _mm256_movemask_ps, _mm256_mullo_epi32, _mm256_or_si256, _mm256_set1_epi32,
        _mm256_slli_epi32, _mm256_sllv_epi32, _mm256_srai_epi32, _mm256_srli_epi32, _mm256_srlv_epi32,
        _mm256_store_si256,
    },
};

use super::portable::{FACTORS, LANES};
use crate::lines::{Line, Lines};

/// Proof that the CPU has AVX2: only `detect` creates a value of this type.
#[derive(Clone, Copy, Debug)]
pub(super) struct Vectors(());

/// A mask with one bit for each of the eight lanes.
const ALL_LANES: u8 = 0xFF;

/// Aligns a vector so that it lies within one cache line, which makes it faster to load.
#[repr(align(32))]
struct Aligned([u32; LANES]);

static ALIGNED_FACTORS: Aligned = Aligned(FACTORS);

impl Vectors {
    pub(super) fn detect() -> Option<Self> {
        std::arch::is_x86_feature_detected!("avx2").then_some(Self(()))
    }

    /// Returns whether all bits of `hash` are set in `line`.
    #[inline(always)]
    pub(super) fn contains(self, line: &Line, hash: u64) -> bool {
        let lanes_found: u32;
        #[expect(
            unsafe_code,
            reason = "a function with intrinsics cannot be inlined, and its call takes a third of a look-up"
        )]
        // SAFETY: the CPU has AVX2, since `self` exists. The instructions only read memory, as in
        // `load`. All vectors count as changed, because `vzeroupper` clears their upper halves. Without it,
        // later code for CPUs without AVX could be slow.
        unsafe {
            asm!(
                // The same steps as `lane_positions` and `all_set`. First the products of the lanes.
                "vmovd xmm0, {hash:e}",
                "vpbroadcastd ymm0, xmm0",
                "vpmulld ymm0, ymm0, [rip + {factors}]",
                // The highest bit selects the half of the line. The next five select the bit, which moves to
                // the top.
                "vpaddd ymm1, ymm0, ymm0",
                "vpsrld ymm1, ymm1, 27",
                "vmovdqa ymm2, [{line}]",
                "vblendvps ymm0, ymm2, [{line} + 32], ymm0",
                "vpsllvd ymm0, ymm0, ymm1",
                // Collect the top bit of each lane.
                "vmovmskps {lanes_found:e}, ymm0",
                "vzeroupper",
                hash = in(reg) hash,
                line = in(reg) line,
                factors = sym ALIGNED_FACTORS,
                lanes_found = lateout(reg) lanes_found,
                out("xmm0") _, out("xmm1") _, out("xmm2") _, out("xmm3") _, out("xmm4") _, out("xmm5") _,
                out("xmm6") _, out("xmm7") _, out("xmm8") _, out("xmm9") _, out("xmm10") _, out("xmm11") _,
                out("xmm12") _, out("xmm13") _, out("xmm14") _, out("xmm15") _,
                options(pure, readonly, nostack, preserves_flags)
            );
        }

        lanes_found == u32::from(ALL_LANES)
    }

    /// Writes one result for each hash.
    pub(super) fn contains_all(self, lines: &Lines, hashes: &[u64], found: &mut [bool]) {
        #[expect(unsafe_code, reason = "vector instructions are chosen at run time")]
        // SAFETY: the CPU has AVX2, since `self` exists.
        unsafe {
            contains_all(lines, hashes, found);
        }
    }

    /// Sets the bits of all hashes, and returns the number of new keys.
    pub(super) fn set_all(self, lines: &mut Lines, hashes: &[u64]) -> u64 {
        #[expect(unsafe_code, reason = "vector instructions are chosen at run time")]
        // SAFETY: the CPU has AVX2, since `self` exists.
        unsafe {
            set_all(lines, hashes)
        }
    }
}

/// Returns two vectors with a value for each lane. The first has the product of the hash and the lane's
/// factor. The second has the number of the bit in the selected word, counted from the highest bit.
#[inline]
#[target_feature(enable = "avx2")]
fn lane_positions(hash: u64) -> (__m256i, __m256i) {
    let products = _mm256_mullo_epi32(bytemuck::cast(ALIGNED_FACTORS.0), _mm256_set1_epi32(hash as i32));

    // Drop the highest bit, and keep the next five.
    let bit_numbers = _mm256_srli_epi32::<27>(_mm256_slli_epi32::<1>(products));
    (products, bit_numbers)
}

/// Returns both halves of a line.
#[inline]
#[target_feature(enable = "avx2")]
fn load(line: &Line) -> [__m256i; 2] {
    let (low, high): (__m256i, __m256i);
    #[expect(
        unsafe_code,
        reason = "vectors have no atomic loads, and eight loads of words take longer than the rest"
    )]
    // SAFETY: the instructions only read the line, which is aligned as they require. Other threads may set
    // bits of it at the same time; then each bit is read before or after that, as by atomic loads of the
    // words.
    unsafe {
        asm!(
            "vmovdqa {low}, [{line}]",
            "vmovdqa {high}, [{line} + 32]",
            line = in(reg) line,
            low = out(ymm_reg) low,
            high = out(ymm_reg) high,
            options(pure, readonly, nostack, preserves_flags)
        );
    }

    [low, high]
}

/// Writes both halves of a line. No other thread may write it at the same time.
#[inline]
#[target_feature(enable = "avx2")]
fn store(line: &Line, [low, high]: [__m256i; 2]) {
    let address: *mut __m256i = line.0.as_ptr().cast_mut().cast();
    #[expect(unsafe_code, reason = "vectors have no atomic stores")]
    // SAFETY: a line has 64 bytes, is aligned to them, and consists of atomics, which may be written through
    // a shared reference. The caller has the table to itself.
    unsafe {
        _mm256_store_si256(address, low);
        _mm256_store_si256(address.add(1), high);
    }
}

/// Moves the bit of each lane to its highest bit, and returns whether all of them are set.
#[inline]
#[target_feature(enable = "avx2")]
fn all_set(low: __m256i, high: __m256i, products: __m256i, bit_numbers: __m256i) -> bool {
    // The highest bit of each product selects the word from `low` or from `high`.
    let words = _mm256_blendv_ps(as_floats(low), as_floats(high), as_floats(products));
    let bits_on_top = _mm256_sllv_epi32(_mm256_castps_si256(words), bit_numbers);
    _mm256_movemask_ps(as_floats(bits_on_top)) == i32::from(ALL_LANES)
}

/// Reinterprets a vector as floats, because AVX2 can select 32-bit lanes by their highest bit only for
/// floats.
#[inline]
#[target_feature(enable = "avx2")]
fn as_floats(vector: __m256i) -> __m256 {
    _mm256_castsi256_ps(vector)
}

/// The body of `Vectors::contains_all`, compiled with AVX2.
#[target_feature(enable = "avx2")]
fn contains_all(lines: &Lines, hashes: &[u64], found: &mut [bool]) {
    let mut found = found.iter_mut();
    lines.for_each_line(hashes, |line, hash| {
        if let Some(found) = found.next() {
            let [low, high] = load(line);
            let (products, bit_numbers) = lane_positions(hash);
            *found = all_set(low, high, products, bit_numbers);
        }
    });
}

/// The body of `Vectors::set_all`, compiled with AVX2. A key is new if one of its bits was not set.
#[target_feature(enable = "avx2")]
fn set_all(lines: &mut Lines, hashes: &[u64]) -> u64 {
    let mut new_keys = 0;
    lines.for_each_line(hashes, |line, hash| {
        let (products, bit_numbers) = lane_positions(hash);
        let [low, high] = load(line);
        new_keys += u64::from(!all_set(low, high, products, bit_numbers));

        // Turn the numbers of the bits into masks. `is_high` has all ones where a lane uses its second word.
        let masks = _mm256_srlv_epi32(_mm256_set1_epi32(i32::MIN), bit_numbers);
        let is_high = _mm256_srai_epi32::<31>(products);

        store(
            line,
            [
                _mm256_or_si256(low, _mm256_andnot_si256(is_high, masks)),
                _mm256_or_si256(high, _mm256_and_si256(is_high, masks)),
            ],
        );
    });

    new_keys
}
