//! A table of cache lines, in which the blocked and the split-block filter keep their bits. All bits of a key
//! are in one line.

use std::ops::Deref;

use backends::Result;

use crate::{
    Kind,
    format::{self, Header},
    prefetch,
    probes::reduce,
    sync::{AtomicU64, Ordering},
    union,
};

/// The number of bits in a line.
pub(crate) const BITS: u64 = 512;
/// The number of words in a line.
pub(crate) const WORDS: usize = 8;

/// One cache line.
#[derive(Debug)]
#[cfg_attr(not(patterns_loom), derive(bytemuck::Zeroable))]
#[cfg_attr(patterns_loom, derive(Default))]
#[repr(C, align(64))]
pub(crate) struct Line(pub(crate) [AtomicU64; WORDS]);

impl Line {
    /// Atomically sets the bits of one mask in each word. Returns whether any of them was not set before.
    #[inline(always)]
    pub(crate) fn set_bits(&self, masks: [u64; WORDS]) -> bool {
        let mut has_changed = false;
        for (word, mask) in self.0.iter().zip(masks) {
            if mask != 0 {
                let before = word.fetch_or(mask, Ordering::Relaxed);
                has_changed |= mask & !before != 0;
            }
        }

        has_changed
    }
}

/// A table. It has at least one line.
#[derive(Debug)]
pub(crate) struct Lines(Box<[Line]>);

impl Lines {
    /// Creates a table with at least `bits` bits.
    pub(crate) fn new(bits: u64) -> Result<Self> {
        Ok(Self(format::zeros(bits.div_ceil(BITS).max(1))?))
    }

    /// Decodes the `table` of a filter of `kind`.
    pub(crate) fn decode(header: &Header, kind: Kind, table: &[u8]) -> Result<Self> {
        header.check_table(kind, table, header.size.checked_mul(BITS / 8))?;
        let lines = Self(format::zeros(header.size)?);
        for (word, stored) in lines.words().zip(format::words(table)) {
            word.store(stored, Ordering::Relaxed);
        }
        Ok(lines)
    }

    /// Returns the line that the high bits of `hash` select.
    #[inline(always)]
    pub(crate) fn line_of(&self, hash: u64) -> &Line {
        let index = reduce(hash, self.count()) as usize;
        debug_assert!(index < self.0.len());

        #[expect(unsafe_code, reason = "a check is a tenth of the instructions of a look-up")]
        // SAFETY: `reduce` returns `hash * count / 2^64`, rounded down. Since `hash < 2^64` and `count > 0`,
        // that is less than `count`.
        unsafe {
            self.0.get_unchecked(index)
        }
    }

    /// Calls `visit` with the line of each hash. If the table is larger than a second-level cache, the lines
    /// of the next hashes are prefetched.
    #[inline(always)]
    pub(crate) fn for_each_line(&self, hashes: &[u64], mut visit: impl FnMut(&Line, u64)) {
        /// How many hashes ahead lines are prefetched. This is more than a CPU fetches at once.
        const DISTANCE: usize = 32;

        /// A smaller table is assumed to stay in the second-level cache.
        const PREFETCH_MIN_BYTES: usize = 256 << 10;

        // While a hash of `head` is visited, the one `DISTANCE` later is prefetched. For the hashes of
        // `tail`, there is nothing left to prefetch. A small table needs no prefetching, so its `head` is
        // empty.
        let head_len = if self.size_bytes() < PREFETCH_MIN_BYTES {
            0
        } else {
            hashes.len().saturating_sub(DISTANCE)
        };
        let (head, tail) = hashes.split_at(head_len);
        // The hashes from index `DISTANCE` on, one for each of `head`.
        let upcoming = &hashes[hashes.len() - head_len..];

        // The loop below prefetches from index `DISTANCE` on, so the lines before that are prefetched here.
        if head_len > 0 {
            for hash in &hashes[..DISTANCE] {
                self.prefetch(*hash);
            }
        }

        for (hash, upcoming) in head.iter().zip(upcoming) {
            self.prefetch(*upcoming);
            visit(self.line_of(*hash), *hash);
        }

        for hash in tail {
            visit(self.line_of(*hash), *hash);
        }
    }

    #[inline(always)]
    fn prefetch(&self, hash: u64) {
        prefetch::cache_line(&self.0, reduce(hash, self.count()) as usize);
    }

    /// Encodes a filter with this table.
    pub(crate) fn encode(&self, header: Header) -> Vec<u8> {
        header.encode_with(self.size_bytes(), |out| {
            for word in self.words() {
                out.extend_from_slice(&word.load(Ordering::Relaxed).to_le_bytes());
            }
        })
    }

    /// Sets all bits that are set in `other`, which has as many lines. Returns an estimate of the keys.
    pub(crate) fn merge(&self, other: &Self, bits_per_key: f64) -> u64 {
        union::merge_words(self.words(), other.words(), bits_per_key)
    }

    pub(crate) const fn count(&self) -> u64 {
        self.0.len() as u64
    }

    pub(crate) fn size_bytes(&self) -> usize {
        size_of_val(&*self.0)
    }

    fn words(&self) -> impl Iterator<Item = &AtomicU64> {
        self.0.iter().flat_map(|Line(words)| words)
    }
}

impl Deref for Lines {
    type Target = [Line];

    #[inline(always)]
    fn deref(&self) -> &[Line] {
        &self.0
    }
}
