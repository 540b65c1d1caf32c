//! Merges two tables of bits, and counts the keys of the result.

use crate::{
    rate,
    sync::{AtomicU64, Ordering},
};

/// Sets all bits of `others` in `words`, and returns an estimate of the keys that the table then has. The counts
/// of the two tables cannot be added, because keys in both would count twice.
pub(crate) fn merge_words<'a>(
    words: impl Iterator<Item = &'a AtomicU64>,
    others: impl Iterator<Item = &'a AtomicU64>,
    bits_per_key: f64,
) -> u64 {
    let mut set_bits = 0;
    let mut total_bits = 0;
    for (word, other) in words.zip(others) {
        let other = other.load(Ordering::Relaxed);
        set_bits += u64::from((word.fetch_or(other, Ordering::Relaxed) | other).count_ones());
        total_bits += 64;
    }

    rate::keys_from_bits(set_bits, total_bits, bits_per_key).round() as u64
}

/// Sets `len` to the `estimate` for a union, which has at least the keys of either table and at most those of both.
pub(crate) fn set_len(len: &AtomicU64, other_len: u64, estimate: u64) {
    let sum = len.load(Ordering::Relaxed).saturating_add(other_len);
    len.fetch_max(estimate.clamp(other_len, sum), Ordering::Relaxed);
}
