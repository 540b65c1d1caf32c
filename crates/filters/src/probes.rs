//! Expands the hash of a key into *probes*, each of which selects a word of a table and a bit in it.

use crate::sync::{AtomicU64, Ordering};

/// The infinite sequence `hash`, `hash + step`, `hash + 2 * step` and so on, modulo 2^64. Each probe selects
/// one position of the key. The step is odd, so 64 consecutive probes all differ in their lowest six bits.
#[derive(Clone, Copy)]
pub(crate) struct Probes {
    probe: u64,
    step: u64,
}

impl Probes {
    #[inline(always)]
    pub(crate) const fn of(hash: u64) -> Self {
        Self {
            probe: hash,
            // The factor is 2^64 divided by the golden ratio.
            step: hash.rotate_left(32).wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1,
        }
    }
}

impl Iterator for Probes {
    type Item = u64;

    #[inline(always)]
    fn next(&mut self) -> Option<u64> {
        let probe = self.probe;
        self.probe = probe.wrapping_add(self.step);
        Some(probe)
    }
}

/// Sets the bit for `probe`, and returns the changed bits. No other thread may change the word in the
/// meantime.
#[inline(always)]
pub(crate) fn set_bit(word: &AtomicU64, probe: u64) -> u64 {
    let before = word.load(Ordering::Relaxed);
    let after = before | 1 << (probe % 64);
    word.store(after, Ordering::Relaxed);
    before ^ after
}

/// Maps `hash` evenly to a number below `range`, using its high bits (Lemire, 2019).
#[inline(always)]
pub(crate) const fn reduce(hash: u64, range: u64) -> u64 {
    ((hash as u128 * range as u128) >> 64) as u64
}
