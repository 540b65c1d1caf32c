//! Random numbers for the tokens of leases, for jitter and for early refreshes.

use std::{
    hash::{BuildHasher, RandomState},
    num::NonZeroU64,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
};

use crate::backend::LeaseToken;

/// A pseudorandom sequence of 64-bit numbers (SplitMix64; Steele, Lea and Flood, OOPSLA 2014).
///
/// Each miss writes it, so it shares no cache line with what hits read.
#[derive(Debug)]
#[repr(align(64))]
pub(crate) struct SeededRng(AtomicU64);

const STEP: u64 = 0x9e37_79b9_7f4a_7c15;

impl SeededRng {
    pub(crate) const fn seeded(seed: u64) -> Self {
        Self(AtomicU64::new(seed))
    }

    /// Creates a sequence that differs in every process.
    pub(crate) fn new() -> Self {
        Self::seeded(RandomState::new().hash_one(0))
    }

    #[inline]
    pub(crate) fn next(&self) -> u64 {
        let bits = self.0.fetch_add(STEP, Relaxed).wrapping_add(STEP);
        let bits = (bits ^ (bits >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let bits = (bits ^ (bits >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        bits ^ (bits >> 31)
    }

    #[inline]
    pub(crate) fn token(&self) -> LeaseToken {
        LeaseToken(NonZeroU64::new(self.next()).unwrap_or(NonZeroU64::MIN))
    }
}

/// Maps random bits to a number above zero, and at most one.
#[inline]
pub(crate) fn fraction(random: u64) -> f64 {
    // 53 bits are as many as an `f64` represents exactly.
    const BITS: u32 = 53;

    let numerator = (random >> (u64::BITS - BITS)) + 1;
    numerator as f64 / (1_u64 << BITS) as f64
}
