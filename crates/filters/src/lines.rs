//! Tables of cache lines, which the blocked kinds share.

use std::ops::Deref;

use backends::Result;

use crate::{
    Kind,
    ahead::prefetch,
    bloom::reduce,
    bytes::{self, Header},
    sync::{AtomicU64, Ordering},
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

/// A table. It has at least one line.
#[derive(Debug)]
pub(crate) struct Lines(Box<[Line]>);

impl Lines {
    /// Creates a table with at least `bits` bits.
    pub(crate) fn new(bits: u64) -> Result<Self> {
        Ok(Self(bytes::zeros(bits.div_ceil(BITS).max(1))?))
    }

    /// Decodes the `table` of a filter of `kind`.
    pub(crate) fn read(header: &Header, kind: Kind, table: &[u8]) -> Result<Self> {
        header.expect(kind, table, header.size.checked_mul(BITS / 8))?;
        let lines = Self(bytes::zeros(header.size)?);
        for (word, stored) in lines.words().zip(bytes::words(table)) {
            word.store(stored, Ordering::Relaxed);
        }
        Ok(lines)
    }

    /// Returns the line that the high bits of `hash` select.
    #[inline(always)]
    pub(crate) fn of(&self, hash: u64) -> &Line {
        let index = reduce(hash, self.count()) as usize;
        debug_assert!(index < self.0.len());

        #[expect(unsafe_code, reason = "a check is a tenth of the instructions of a look-up")]
        // SAFETY: `reduce` returns `hash * count / 2^64`, rounded down. Since `hash < 2^64` and `count > 0`,
        // that is less than `count`.
        unsafe {
            self.0.get_unchecked(index)
        }
    }

    /// Calls `use_it` with the line of each hash. If the table is larger than a second-level cache, the lines
    /// of the next hashes are prefetched.
    #[inline(always)]
    pub(crate) fn each(&self, hashes: &[u64], mut use_it: impl FnMut(&Line, u64)) {
        /// More than a processor fetches at once.
        const NEXT: usize = 32;

        const NEAR: usize = 256 << 10;

        let ahead = if self.size_bytes() < NEAR {
            0
        } else {
            hashes.len().saturating_sub(NEXT)
        };

        let ask = |hash: &u64| prefetch(&self.0, reduce(*hash, self.count()) as usize);
        let (now, last) = hashes.split_at(ahead);
        let next = &hashes[hashes.len() - ahead..];

        if ahead > 0 {
            hashes[..NEXT].iter().for_each(ask);
        }

        for (hash, next) in now.iter().zip(next) {
            ask(next);
            use_it(self.of(*hash), *hash);
        }
        last.iter().for_each(|hash| use_it(self.of(*hash), *hash));
    }

    /// Encodes a filter with this table.
    pub(crate) fn seal(&self, header: Header) -> Vec<u8> {
        header.seal_bytes(self.size_bytes(), |out| {
            self.words()
                .for_each(|word| out.extend_from_slice(&word.load(Ordering::Relaxed).to_le_bytes()));
        })
    }

    /// Sets all bits that are set in `other`, which has as many lines.
    pub(crate) fn merge(&self, other: &Self) {
        for (word, other) in self.words().zip(other.words()) {
            word.fetch_or(other.load(Ordering::Relaxed), Ordering::Relaxed);
        }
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
