//! The Bloom filter (Bloom, 1970), in a table of atomic words.
//!
//! If any of a key's bits is 0, the key was never added. See `examples/textbook_bloom.rs` for the textbook
//! form, which computes a separate hash for each bit.
//!
//! A key sets several bits of the table, its *positions*. Double hashing expands its hash into a sequence of
//! 64-bit *probes* ([`Probes`]), one for each position. The high bits of a probe select a word, and
//! `probe % 64` is the bit in it.

use backends::Result;

use crate::{
    Filter, Insert, Kind, Merge, Plan,
    format::{self, Header},
    plan::{MAX_POSITIONS, invalid},
    prefetch::{self, BATCH, PREFETCH_MIN_BYTES, unrolled},
    probes::{Probes, reduce, set_bit},
    rate,
    sync::{AtomicU64, Ordering},
    union,
};

/// The classic Bloom filter: each key sets [`positions`](Plan::positions) bits anywhere in the table.
///
/// All bit positions are derived from one 64-bit hash by double hashing (Kirsch and Mitzenmacher, 2006). The high
/// bits of each derived value select a word with a multiplication (Lemire, 2019), and the low bits select the bit
/// in that word.
///
/// ```
/// use filters::{Bloom, Filter, Insert, KeyHasher, Plan, Xxh3};
///
/// let filter = Bloom::new(Plan::for_rate(1_000, 0.01)?)?;
/// let hash = Xxh3::default().hash(b"ann");
/// filter.insert_hash(hash);
/// assert!(filter.contains_hash(hash));
/// # Ok::<(), filters::Error>(())
/// ```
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
    /// [`Invalid`](crate::ErrorKind::Invalid) if this kind of filter cannot reach the plan's
    /// [rate](Plan::for_rate), and [`Overloaded`](crate::ErrorKind::Overloaded) if there is not enough
    /// memory.
    pub fn new(plan: Plan) -> Result<Self> {
        Ok(Self {
            words: format::zeros(plan.table_bits(Kind::Bloom)?.div_ceil(64))?,
            positions: plan.positions(),
            planned: plan.items(),
            len: AtomicU64::new(0),
        })
    }

    /// Adds the keys with these `hashes`. This is several times faster than inserting them one by one.
    pub fn extend(&mut self, hashes: impl IntoIterator<Item = u64>) {
        let new_keys = unrolled!(self.positions, self.insert_all(hashes));
        self.len.fetch_add(new_keys, Ordering::Relaxed);
    }

    /// Removes all keys. A key that another thread inserts during the call may also be removed.
    pub(crate) fn clear(&self) {
        for word in &self.words {
            word.store(0, Ordering::Relaxed);
        }
        self.len.store(0, Ordering::Relaxed);
    }

    /// Copies the filter, with all keys that were inserted before the call.
    pub(crate) fn copy(&self) -> Self {
        let copy = |word: &AtomicU64| AtomicU64::new(word.load(Ordering::Relaxed));
        Self {
            len: copy(&self.len),
            words: self.words.iter().map(copy).collect(),
            positions: self.positions,
            planned: self.planned,
        }
    }

    /// Returns the number of bits in the table.
    #[must_use]
    pub const fn bits(&self) -> u64 {
        self.words.len() as u64 * 64
    }

    /// Restores a filter from the output of [`Filter::encode`]. `hasher` is the [`fingerprint`](crate::fingerprint)
    /// of the hasher that you use.
    ///
    /// # Errors
    ///
    /// [`Corrupt`](crate::ErrorKind::Corrupt) if the bytes are corrupt,
    /// [`Unsupported`](crate::ErrorKind::Unsupported) if they have a newer format, and
    /// [`Invalid`](crate::ErrorKind::Invalid) if the filter was built with a different hasher or seed.
    pub fn decode(bytes: &[u8], hasher: u64) -> Result<Self> {
        let (header, table) = Header::decode(bytes, hasher)?;
        let words = header.read_words(Kind::Bloom, table)?;

        Ok(Self {
            words,
            positions: header.positions()?,
            planned: header.planned,
            len: AtomicU64::new(header.len),
        })
    }

    /// Reads the table's bit for `probe`, and returns it as the lowest bit of the result. Ignore the other bits.
    #[inline(always)]
    fn load_bit(&self, probe: u64) -> u64 {
        prefetch::word_at(&self.words, probe).load(Ordering::Relaxed) >> (probe % 64)
    }

    /// Returns the number of positions per key. `unrolled!` passes it as the constant `POSITIONS`, so that
    /// loops are unrolled. The constant 0 means that the number is known only at run time.
    const fn position_count<const POSITIONS: usize>(&self) -> usize {
        if POSITIONS == 0 {
            self.positions as usize
        } else {
            POSITIONS
        }
    }

    /// Sets the bits of all `hashes`. No other thread may write in the meantime. Returns the number of new
    /// keys.
    fn insert_all<const POSITIONS: usize>(&mut self, hashes: impl IntoIterator<Item = u64>) -> u64 {
        let positions = self.position_count::<POSITIONS>();
        let words = &*self.words;

        let mut new_keys = 0;
        if self.size_bytes() < PREFETCH_MIN_BYTES {
            for hash in hashes {
                let mut changed = 0;
                for probe in Probes::of(hash).take(positions) {
                    changed |= set_bit(prefetch::word_at(words, probe), probe);
                }
                new_keys += u64::from(changed != 0);
            }

            return new_keys;
        }

        // A large table: prefetch the words of a whole batch of keys, then set their bits. `words_of_batch`
        // overwrites this for each batch with the index of the word of each position, key by key.
        let mut indices = [0; BATCH * MAX_POSITIONS as usize];
        prefetch::batches(hashes, |batch| {
            prefetch::words_of_batch(words, batch, positions, &mut indices);

            for (hash, indices) in batch.iter().zip(indices.chunks_exact(positions)) {
                let mut changed = 0;
                for (index, probe) in indices.iter().zip(Probes::of(*hash)) {
                    changed |= set_bit(&words[*index], probe);
                }
                new_keys += u64::from(changed != 0);
            }
        });

        new_keys
    }

    /// Implements [`contains_hashes`](Filter::contains_hashes).
    fn contains_all<const POSITIONS: usize>(&self, hashes: &[u64], found: &mut Vec<bool>) {
        if self.size_bytes() < PREFETCH_MIN_BYTES {
            let positions = self.position_count::<POSITIONS>();
            found.extend(hashes.iter().map(|hash| self.contains(*hash, positions)));
        } else {
            self.contains_prefetched::<POSITIONS>(hashes, found);
        }
    }

    /// Returns whether all bits of the key are set.
    ///
    /// It checks two positions at a time. Branching on each one would be mispredicted for half of the absent
    /// keys, while checking four at a time would read two unnecessary cache lines for most of them.
    #[inline(always)]
    fn contains(&self, hash: u64, positions: usize) -> bool {
        let mut probes = Probes::of(hash);
        let mut next_bit = || probes.next().map_or(0, |probe| self.load_bit(probe));
        for _ in 0..positions / 2 {
            let both_bits = next_bit() & next_bit();
            if both_bits & 1 == 0 {
                return false;
            }
        }

        // An odd number of positions leaves one to check.
        positions.is_multiple_of(2) || next_bit() & 1 == 1
    }

    /// Looks up keys in a table that is larger than the CPU's caches. It checks the first positions of all keys in
    /// a batch, then the other positions of the keys that may still be present.
    fn contains_prefetched<const POSITIONS: usize>(&self, hashes: &[u64], found: &mut Vec<bool>) {
        /// The number of positions in the first pass. In a half-full table, two rule out 3 of 4 absent keys.
        const FIRST_POSITIONS: usize = 2;

        let positions = self.position_count::<POSITIONS>();
        let first_pass = positions.min(FIRST_POSITIONS);
        let second_pass = positions.saturating_sub(FIRST_POSITIONS);

        // The keys that may still be present: their index in `found`, and their remaining probes.
        let mut candidates = [(0, Probes::of(0)); BATCH];
        for batch in hashes.chunks(BATCH) {
            for hash in batch {
                self.prefetch(Probes::of(*hash), first_pass);
            }

            let mut candidate_count = 0;
            for hash in batch {
                let mut probes = Probes::of(*hash);
                let is_candidate = self.are_set(&mut probes, first_pass);

                // Always write the entry, and count it only if it is needed. A branch would be mispredicted for one
                // in four absent keys.
                candidates[candidate_count] = (found.len(), probes);
                candidate_count += usize::from(is_candidate);
                found.push(is_candidate);
            }

            let candidates = &candidates[..candidate_count];
            for (_, probes) in candidates {
                self.prefetch(*probes, second_pass);
            }

            for (index, probes) in candidates {
                found[*index] = self.are_set(&mut probes.clone(), second_pass);
            }
        }
    }

    /// Prefetches the words of the next `positions`.
    #[inline(always)]
    fn prefetch(&self, probes: Probes, positions: usize) {
        for probe in probes.take(positions) {
            prefetch::cache_line(&self.words, reduce(probe, self.words.len() as u64) as usize);
        }
    }

    /// Returns whether the bits of the next `positions` are set.
    #[inline(always)]
    fn are_set(&self, probes: &mut Probes, positions: usize) -> bool {
        let all_bits = probes
            .take(positions)
            .fold(1, |bits, probe| bits & self.load_bit(probe));
        all_bits & 1 == 1
    }
}

impl Filter for Bloom {
    fn kind(&self) -> Kind {
        Kind::Bloom
    }

    #[inline]
    fn contains_hash(&self, hash: u64) -> bool {
        self.contains(hash, self.positions as usize)
    }

    fn contains_hashes(&self, hashes: &[u64], found: &mut Vec<bool>) {
        found.clear();
        unrolled!(self.positions, self.contains_all(hashes, found));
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
        let set_ratio = |word: usize| f64::from(self.words[word].load(Ordering::Relaxed).count_ones()) / 64.0;
        rate::mean(self.words.len(), set_ratio).powf(self.positions.into())
    }

    fn encode(&self, hasher: u64) -> Vec<u8> {
        Header::of(self, hasher, self.positions as u16, self.words.len() as u64).encode(&self.words)
    }
}

impl Insert for Bloom {
    fn insert_hash(&self, hash: u64) -> bool {
        let mut is_new = false;
        for probe in Probes::of(hash).take(self.positions as usize) {
            let bit = 1 << (probe % 64);
            let before = prefetch::word_at(&self.words, probe).fetch_or(bit, Ordering::Relaxed);
            is_new |= before & bit == 0;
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
                "the filters cannot be merged: they differ in size or in the number of positions per key"
                    .to_owned(),
            ));
        }

        let estimate = union::merge_words(self.words.iter(), other.words.iter(), self.positions.into());
        union::set_len(&self.len, other.len(), estimate);
        Ok(())
    }
}
