//! A small random generator that is seeded once for each operation.

/// The step of the state in `SplitMix64`: 2^64 divided by the golden ratio.
const GOLDEN_GAMMA: u64 = 0x9e37_79b9_7f4a_7c15;
/// Keeps a seed and an index from being interchangeable.
const SEED_MASK: u64 = 0x5851_f42d_4c95_7f2d;

/// The random numbers of one operation: `SplitMix64` (Steele, Lea, Flood, OOPSLA 2014), seeded from the seed
/// of the run and the index of the operation.
///
/// A run seeds a generator for every operation, up to ten million times a second, so seeding must be free.
/// The statistical quality is sufficient for choosing keys.
#[derive(Clone, Debug)]
pub struct Rng(u64);

impl Rng {
    /// The generator of operation `index` in a run with `seed`.
    #[inline]
    #[must_use]
    pub const fn new(seed: u64, index: u64) -> Self {
        // Mix the seed before adding the index, so that runs with consecutive seeds do not share operations.
        Self(mix(seed ^ SEED_MASK).wrapping_add(mix(index)))
    }

    /// The next 64 random bits.
    #[inline]
    pub const fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(GOLDEN_GAMMA);
        mix(self.0)
    }

    /// A random number below `bound`, by multiplication (D. Lemire, 2019). The bias is below `bound / 2^64`.
    #[inline]
    pub const fn below(&mut self, bound: u64) -> u64 {
        ((self.next_u64() as u128 * bound as u128) >> 64) as u64
    }

    /// A random number from 0 to just below 1.
    #[inline]
    pub const fn unit(&mut self) -> f64 {
        // The top 53 bits, which an `f64` holds exactly.
        (self.next_u64() >> 11) as f64 * (1.0 / (1_u64 << 53) as f64)
    }
}

/// Whether call `index` is in a sample that has one of each `every` consecutive calls below `end`.
///
/// Its position among them varies by Fibonacci hashing. With a fixed position, the sample would always see the
/// same step of a workload that repeats in cycles.
#[inline]
pub(crate) fn is_sampled(index: u64, every: u64, end: u64) -> bool {
    if every == 1 {
        return true;
    }

    let block = index.checked_div(every).unwrap_or(0);
    let first = block * every;
    let length = every.min(end.saturating_sub(first));
    let offset = (u128::from(block.wrapping_mul(GOLDEN_GAMMA)) * u128::from(length)) >> 64;
    index == first + offset as u64
}

/// The output function of `SplitMix64`: every bit of `z` affects all bits of the result.
#[inline]
const fn mix(mut z: u64) -> u64 {
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
