//! The Bloom filter (Bloom, 1970).

use backends::Result;

use crate::{
    Filter, Insert, Kind, Merge, Plan,
    ahead::{self, BATCH, FAR, unrolled},
    bytes::{self, Header},
    plan::{MAX_POSITIONS, invalid},
    rate,
    sync::{AtomicU64, Ordering},
};

/// The classical Bloom filter: each key sets [`positions`](Plan::positions) bits anywhere in the table.
///
/// All positions derive from one 64-bit hash, by repeatedly adding a second number that is derived from it
/// (Kirsch and Mitzenmacher, 2006). The high bits of each sum select the word by a multiplication (Lemire,
/// 2019), and the low bits select the bit in the word.
#[derive(Debug)]
pub struct Bloom {
    words: Box<[AtomicU64]>,
    positions: u32,
    planned: u64,
    len: AtomicU64,
}

impl Bloom {
    /// Creates an empty filter.
    ///
    /// # Errors
    ///
    /// `Invalid` for a [rate](Plan::for_rate) that this kind cannot have, and `Overloaded` if there is not
    /// enough memory.
    pub fn new(plan: Plan) -> Result<Self> {
        Ok(Self {
            words: bytes::zeros(plan.table_bits(Kind::Bloom)?.div_ceil(64))?,
            positions: plan.positions(),
            planned: plan.items(),
            len: AtomicU64::new(0),
        })
    }

    /// Adds many keys, several times faster than one by one.
    pub fn extend(&mut self, hashes: impl IntoIterator<Item = u64>) {
        let new = unrolled!(self.positions, self.set_all(hashes));
        self.len.fetch_add(new, Ordering::Relaxed);
    }

    /// Returns the number of bits in the table.
    #[must_use]
    pub const fn bits(&self) -> u64 {
        self.words.len() as u64 * 64
    }

    /// Decodes bytes that [`Filter::encode`] returned.
    ///
    /// # Errors
    ///
    /// Those of [`AnyFilter::decode`](crate::AnyFilter::decode).
    pub fn decode(bytes: &[u8], hasher: u64) -> Result<Self> {
        let (header, table) = Header::open(bytes, hasher)?;
        let words = header.read_words(Kind::Bloom, table)?;

        Ok(Self {
            words,
            positions: header.positions()?,
            planned: header.planned,
            len: AtomicU64::new(header.len),
        })
    }

    /// Returns the bit for `sum` in the lowest bit of the result.
    #[inline(always)]
    fn bit(&self, sum: u64) -> u64 {
        ahead::word(&self.words, sum).load(Ordering::Relaxed) >> (sum % 64)
    }

    const fn constant<const POSITIONS: usize>(&self) -> usize {
        if POSITIONS == 0 {
            self.positions as usize
        } else {
            POSITIONS
        }
    }

    /// Sets the bits of all `hashes`. No other thread may write in the meantime. Returns the number of new
    /// keys.
    fn set_all<const POSITIONS: usize>(&mut self, hashes: impl IntoIterator<Item = u64>) -> u64 {
        let positions = self.constant::<POSITIONS>();
        let words = &*self.words;

        let mut new = 0;
        if self.size_bytes() < FAR {
            for hash in hashes {
                let mut changed = 0;
                for sum in Sums::of(hash).take(positions) {
                    changed |= set(ahead::word(words, sum), sum);
                }
                new += u64::from(changed != 0);
            }

            return new;
        }

        let mut ahead = [0; BATCH * MAX_POSITIONS as usize];
        ahead::batches(hashes, |batch| {
            ahead::ask(words, batch, positions, &mut ahead);

            for (hash, ahead) in batch.iter().zip(ahead.chunks_exact(positions)) {
                let mut changed = 0;
                for (place, sum) in ahead.iter().zip(Sums::of(*hash)) {
                    changed |= set(&words[*place], sum);
                }
                new += u64::from(changed != 0);
            }
        });

        new
    }

    /// Implements [`contains_hashes`](Filter::contains_hashes).
    fn find_all<const POSITIONS: usize>(&self, hashes: &[u64], found: &mut Vec<bool>) {
        if self.size_bytes() < FAR {
            found.extend(
                hashes
                    .iter()
                    .map(|hash| self.find(*hash, self.constant::<POSITIONS>())),
            );
        } else {
            self.find_far::<POSITIONS>(hashes, found);
        }
    }

    /// Checks two positions at a time. A branch for each would be mispredicted for half of the absent keys,
    /// and with four at a time most of them would read two cache lines too many.
    #[inline(always)]
    fn find(&self, hash: u64, positions: usize) -> bool {
        let mut sums = Sums::of(hash);
        let mut next = || sums.next().map_or(0, |sum| self.bit(sum));
        for _ in 0..positions / 2 {
            if next() & next() & 1 == 0 {
                return false;
            }
        }

        positions.is_multiple_of(2) || next() & 1 == 1
    }

    /// Finds keys in a table larger than the caches. It checks the first positions of all keys in a batch,
    /// then the other positions of the keys that may still be present.
    fn find_far<const POSITIONS: usize>(&self, hashes: &[u64], found: &mut Vec<bool>) {
        /// These rule out three of four absent keys.
        const FIRST: usize = 2;

        let positions = self.constant::<POSITIONS>();
        let first = positions.min(FIRST);
        let others = positions.saturating_sub(FIRST);
        let ask = |sum| ahead::prefetch(&self.words, reduce(sum, self.words.len() as u64) as usize);

        let mut left = [(0, Sums::of(0)); BATCH];
        for batch in hashes.chunks(BATCH) {
            batch
                .iter()
                .for_each(|hash| Sums::of(*hash).take(first).for_each(ask));

            let mut many = 0;
            for hash in batch {
                let mut sums = Sums::of(*hash);
                let may_be = self.has(&mut sums, first);

                // Always write the entry, and count it only if it is needed. A branch would be mispredicted
                // for one of four absent keys.
                left[many] = (found.len(), sums);
                many += usize::from(may_be);
                found.push(may_be);
            }

            let left = &left[..many];
            left.iter().for_each(|(_, sums)| sums.take(others).for_each(ask));

            for (place, sums) in left {
                found[*place] = self.has(&mut sums.clone(), others);
            }
        }
    }

    /// Returns whether the bits of the next `positions` are set.
    #[inline(always)]
    fn has(&self, sums: &mut Sums, positions: usize) -> bool {
        sums.take(positions).fold(1, |bits, sum| bits & self.bit(sum)) & 1 == 1
    }
}

/// The infinite sequence of sums from which the positions of a key derive.
#[derive(Clone, Copy)]
pub(crate) struct Sums {
    sum: u64,
    step: u64,
}

impl Sums {
    #[inline(always)]
    pub(crate) const fn of(hash: u64) -> Self {
        Self {
            sum: hash,
            step: hash.rotate_left(32).wrapping_mul(0x9E37_79B9_7F4A_7C15) | 1,
        }
    }
}

impl Iterator for Sums {
    type Item = u64;

    #[inline(always)]
    fn next(&mut self) -> Option<u64> {
        let sum = self.sum;
        self.sum = sum.wrapping_add(self.step);
        Some(sum)
    }
}

/// Sets the bit for `sum`, and returns the changed bits. No other thread may change the word in the meantime.
#[inline(always)]
pub(crate) fn set(word: &AtomicU64, sum: u64) -> u64 {
    let before = word.load(Ordering::Relaxed);
    let after = before | 1 << (sum % 64);
    word.store(after, Ordering::Relaxed);
    before ^ after
}

/// Maps `hash` evenly to a number below `range`, using its high bits (Lemire, 2019).
#[inline(always)]
pub(crate) const fn reduce(hash: u64, range: u64) -> u64 {
    ((hash as u128 * range as u128) >> 64) as u64
}

impl Filter for Bloom {
    fn kind(&self) -> Kind {
        Kind::Bloom
    }

    #[inline]
    fn contains_hash(&self, hash: u64) -> bool {
        self.find(hash, self.positions as usize)
    }

    fn contains_hashes(&self, hashes: &[u64], found: &mut Vec<bool>) {
        found.clear();
        unrolled!(self.positions, self.find_all(hashes, found));
    }

    fn len(&self) -> u64 {
        self.len.load(Ordering::Relaxed)
    }

    fn planned(&self) -> u64 {
        self.planned
    }

    fn size_bytes(&self) -> usize {
        size_of_val(&*self.words)
    }

    fn expected_rate(&self) -> f64 {
        // Computed from the table, because an overfull filter no longer counts its keys correctly.
        let set = |word: usize| f64::from(self.words[word].load(Ordering::Relaxed).count_ones()) / 64.0;
        rate::mean(self.words.len(), set).powf(self.positions.into())
    }

    fn encode(&self, hasher: u64) -> Vec<u8> {
        Header::of(self, hasher, self.positions as u16, self.words.len() as u64).seal(&self.words)
    }
}

impl Insert for Bloom {
    fn insert_hash(&self, hash: u64) -> bool {
        let mut is_new = false;
        for sum in Sums::of(hash).take(self.positions as usize) {
            let bit = 1 << (sum % 64);
            is_new |= ahead::word(&self.words, sum).fetch_or(bit, Ordering::Relaxed) & bit == 0;
        }

        if is_new {
            self.len.fetch_add(1, Ordering::Relaxed);
        }
        is_new
    }
}

impl Merge for Bloom {
    fn merge(&self, other: &Self) -> Result<()> {
        if (self.words.len(), self.positions) != (other.words.len(), other.positions) {
            return Err(invalid(
                "filters of different size or positions cannot be merged".to_owned(),
            ));
        }

        for (word, other) in self.words.iter().zip(&other.words) {
            word.fetch_or(other.load(Ordering::Relaxed), Ordering::Relaxed);
        }

        // This is an upper bound, because keys in both filters count twice.
        self.len.fetch_add(other.len(), Ordering::Relaxed);
        Ok(())
    }
}
