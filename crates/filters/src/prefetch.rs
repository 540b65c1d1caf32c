//! Prefetching, which overlaps the memory accesses of several keys to hide their latency, and other helpers
//! for the inner loops of filters.
//!
//! A key has several *positions* in a table of words. Each follows from one number of the sequence [`Sums`].

use crate::bloom::{Sums, reduce};

/// The number of keys in a batch. Their cache lines, at most [`MAX_POSITIONS`](crate::MAX_POSITIONS) for each
/// key, fit in a first-level cache of 48 KiB for up to 24 positions.
pub(crate) const BATCH: usize = 32;

/// The table size in bytes from which prefetching pays. Most of a smaller table is in the second-level cache,
/// or the CPU overlaps the look-ups by itself.
pub(crate) const PREFETCH_MIN_BYTES: usize = 4 << 20;

/// Prefetches the cache line of `table[index]` without waiting for it.
#[inline(always)]
pub(crate) fn cache_line<T>(table: &[T], index: usize) {
    #[cfg(all(target_arch = "x86_64", not(miri)))]
    {
        use std::arch::x86_64::{_MM_HINT_T0, _mm_prefetch};

        let address = table.as_ptr().wrapping_add(index).cast();
        #[expect(
            unsafe_code,
            reason = "a plain load stalls, and batches of keys then take 3 times as long"
        )]
        // SAFETY: the instruction is a hint. It has no visible effect, and does not fault on any address.
        unsafe {
            _mm_prefetch::<_MM_HINT_T0>(address);
        }
    }

    #[cfg(not(all(target_arch = "x86_64", not(miri))))]
    let _ = (table, index);
}

/// Prefetches the words for all positions of the keys in `batch`, and writes their indices to `indices`:
/// `positions` indices for each key.
#[inline(always)]
pub(crate) fn words_of<T>(words: &[T], batch: &[u64], positions: usize, indices: &mut [usize]) {
    for (hash, indices) in batch.iter().zip(indices.chunks_exact_mut(positions)) {
        for (slot, sum) in indices.iter_mut().zip(Sums::of(*hash)) {
            *slot = reduce(sum, words.len() as u64) as usize;
            cache_line(words, *slot);
        }
    }
}

/// Returns the word for a position.
#[inline(always)]
pub(crate) fn word<T>(words: &[T], sum: u64) -> &T {
    assert!(!words.is_empty(), "a table has a word at least");
    let index = reduce(sum, words.len() as u64) as usize;
    debug_assert!(index < words.len());

    #[expect(
        unsafe_code,
        reason = "a check for each position makes a batch that hits take 1.35 times as long"
    )]
    // SAFETY: `reduce` returns `sum * len / 2^64`, rounded down. Since `sum < 2^64` and `len > 0`, that is
    // less than `len`.
    unsafe {
        words.get_unchecked(index)
    }
}

/// Calls a function with the number of positions as a constant, so that the compiler unrolls its loops. The
/// constant is 0 for numbers that few plans use.
macro_rules! unrolled {
    ($positions:expr, $this:ident.$function:ident($($argument:expr),*)) => {
        unrolled!(@ $positions, $this.$function($($argument),*), 1 2 3 4 5 6 7 8 9 10 11 12 13 14 15 16)
    };
    (@ $positions:expr, $this:ident.$function:ident $arguments:tt, $($constant:literal)*) => {
        match $positions {
            $($constant => unrolled!(@@ $this.$function::<$constant> $arguments),)*
            _ => unrolled!(@@ $this.$function::<0> $arguments),
        }
    };
    (@@ $this:ident.$function:ident::<$constant:literal>($($argument:expr),*)) => {
        $this.$function::<$constant>($($argument),*)
    };
}
pub(crate) use unrolled;

/// Calls `each` with all `hashes`, in batches of [`BATCH`].
pub(crate) fn batches(hashes: impl IntoIterator<Item = u64>, each: impl FnMut(&[u64])) {
    batches_of::<BATCH>(hashes, each);
}

/// Calls `each` with all `hashes`, in batches of `LEN`.
pub(crate) fn batches_of<const LEN: usize>(
    hashes: impl IntoIterator<Item = u64>,
    mut each: impl FnMut(&[u64]),
) {
    let mut hashes = hashes.into_iter();
    let mut batch = [0; LEN];
    loop {
        let mut len = 0;
        for (slot, hash) in batch.iter_mut().zip(&mut hashes) {
            *slot = hash;
            len += 1;
        }

        if len == 0 {
            return;
        }
        each(&batch[..len]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_have_every_hash_once() {
        for len in [0, 1, 31, 32, 33, 64, 100] {
            let mut seen = Vec::new();
            batches(0..len, |batch| {
                assert!((1..=BATCH).contains(&batch.len()));
                seen.extend_from_slice(batch);
            });
            assert_eq!(seen, (0..len).collect::<Vec<_>>());
        }
    }

    #[test]
    fn words_are_those_of_their_table() {
        for len in [1, 2, 63, 1_000] {
            let words: Vec<usize> = (0..len).collect();
            for sum in [0, 1, u64::MAX / 2, u64::MAX - 1, u64::MAX] {
                assert_eq!(*word(&words, sum), reduce(sum, len as u64) as usize);
            }
        }

        assert!(std::panic::catch_unwind(|| *word::<u8>(&[], 1)).is_err());
    }
}
