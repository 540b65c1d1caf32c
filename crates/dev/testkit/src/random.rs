//! Seeded random numbers, and unique names for tests that share a server.

use std::{
    collections::hash_map::RandomState,
    hash::{BuildHasher, Hasher},
};

/// A generator of random numbers that depend only on the seed, on every machine: `SplitMix64` (Steele, Lea,
/// Flood, OOPSLA 2014).
#[derive(Clone, Debug)]
pub struct SplitMix64(pub u64);

impl SplitMix64 {
    /// The next 64 random bits.
    pub const fn bits(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A random number below `bound`.
    pub const fn below(&mut self, bound: u64) -> u64 {
        ((self.bits() as u128 * bound as u128) >> 64) as u64
    }

    /// A random element of `choices`, which must not be empty.
    pub const fn of<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.below(choices.len() as u64) as usize]
    }
}

/// Returns `prefix_` followed by 16 hexadecimal digits that no other test has. Use it for keys, topics and
/// keyspaces on a shared server.
#[must_use]
pub fn unique(prefix: &str) -> String {
    // The system seeds each `RandomState` differently.
    format!("{prefix}_{:016x}", RandomState::new().build_hasher().finish())
}

#[test]
fn the_numbers_are_those_of_the_reference_implementation() {
    let mut random = SplitMix64(1_234_567);
    assert_eq!(
        [random.bits(), random.bits()],
        [6_457_827_717_110_365_317, 3_203_168_211_198_807_973]
    );
}
