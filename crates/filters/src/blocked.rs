//! The blocked Bloom filter (Putze, Sanders and Singler, 2007).
//!
//! The table consists of *blocks*, each of which is one cache line of 512 bits. A hash selects one block, and
//! several bits in it: the *positions* of the key. The module `rule` defines this mapping.

use backends::Result;

use crate::{
    Filter, Insert, Kind, Merge, Plan,
    format::Header,
    lines::{Line, Lines},
    plan::invalid,
    prefetch::{self, BATCH, unrolled},
    probes::{reduce, set_bit},
    rate,
    sync::{AtomicU64, Ordering},
    union,
};

pub(crate) mod rule;

use rule::{BITS, Block, block, for_each_bit};

/// A Bloom filter that keeps all [bits of a key](Plan::positions) in one block, which is the size of a cache line.
///
/// Adding a key or checking for it reads one cache line from memory, whereas a [`Bloom`](crate::Bloom) filter reads
/// one for each bit. The trade-off is a higher false-positive rate, because keys spread unevenly over the blocks:
/// 0.97 % instead of 0.82 % at 10 bits per key, and 0.09 % instead of 0.05 % at 16.
///
/// ```
/// use filters::{Blocked, Keyed, Plan, Xxh3};
///
/// let names = Keyed::new(Blocked::new(Plan::for_rate(1_000, 0.01)?)?, Xxh3::default());
/// names.insert("ann");
/// assert!(names.contains("ann"));
/// # Ok::<(), filters::Error>(())
/// ```
#[derive(Debug)]
pub struct Blocked {
    /// The blocks.
    lines: Lines,
    /// The number of bits that a key sets.
    positions: u32,
    /// The number of keys that the filter was planned for.
    planned: u64,
    /// The number of added keys that set at least one new bit.
    len: AtomicU64,
}

impl Blocked {
    /// Creates an empty filter.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if this kind of filter cannot reach the plan's
    /// [rate](Plan::for_rate), and [`Overloaded`](crate::ErrorKind::Overloaded) if there is not enough
    /// memory.
    pub fn new(plan: Plan) -> Result<Self> {
        Ok(Self {
            lines: Lines::new(plan.table_bits(Kind::Blocked)?)?,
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

    /// Returns the number of 512-bit blocks.
    #[must_use]
    pub const fn blocks(&self) -> u64 {
        self.lines.count()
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
        let lines = Lines::decode(&header, Kind::Blocked, table)?;

        Ok(Self {
            lines,
            positions: header.positions()?,
            planned: header.planned,
            len: AtomicU64::new(header.len),
        })
    }

    /// Scales `hash` to the number of blocks.
    #[inline(always)]
    fn line_index(&self, hash: u64) -> usize {
        reduce(hash, self.blocks()) as usize
    }

    /// Returns the number of positions per key. `unrolled!` passes it as the constant `POSITIONS`, so that
    /// loops are unrolled. The constant 0 means that the number is known only at run time.
    const fn position_count<const POSITIONS: u32>(&self) -> u32 {
        if POSITIONS == 0 { self.positions } else { POSITIONS }
    }

    /// Sets the bits of all `hashes`. No other thread may write in the meantime. Returns the number of new
    /// keys.
    fn insert_all<const POSITIONS: u32>(&mut self, hashes: impl IntoIterator<Item = u64>) -> u64 {
        let positions = self.position_count::<POSITIONS>();
        let lines = &*self.lines;
        let blocks = lines.len() as u64;

        let mut new_keys = 0;
        // The cache lines of a whole batch are requested first, so that the waits for memory
        // overlap.
        prefetch::batches(hashes, |batch| {
            for hash in batch {
                prefetch::cache_line(lines, reduce(*hash, blocks) as usize);
            }

            for hash in batch {
                let Line(words) = &lines[reduce(*hash, blocks) as usize];
                let mut changed = 0;
                for_each_bit(*hash, positions, |word, bit| {
                    changed |= set_bit(&words[word], bit.into());
                });
                new_keys += u64::from(changed != 0);
            }
        });

        new_keys
    }

    /// Returns whether all bits of the key are set.
    #[inline(always)]
    fn contains<const POSITIONS: u32>(&self, hash: u64) -> bool {
        let Line(words) = &self.lines[self.line_index(hash)];
        // Each bit of the key is shifted to the lowest bit of `all_set`. Its other bits have no meaning.
        let mut all_set = 1;
        for_each_bit(hash, self.position_count::<POSITIONS>(), |word, bit| {
            all_set &= words[word].load(Ordering::Relaxed) >> bit;
        });
        all_set & 1 == 1
    }

    fn contains_all<const POSITIONS: u32>(&self, hashes: &[u64], found: &mut Vec<bool>) {
        for batch in hashes.chunks(BATCH) {
            // As in `insert_all`: request the cache lines of the whole batch first.
            for hash in batch {
                prefetch::cache_line(&self.lines, self.line_index(*hash));
            }
            found.extend(batch.iter().map(|hash| self.contains::<POSITIONS>(*hash)));
        }
    }
}

impl Filter for Blocked {
    fn kind(&self) -> Kind {
        Kind::Blocked
    }

    #[inline]
    fn contains_hash(&self, hash: u64) -> bool {
        unrolled!(self.positions, self.contains(hash))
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
        self.lines.size_bytes()
    }

    fn expected_rate(&self) -> f64 {
        // An absent key is a false positive if all its positions hit set bits of its block.
        rate::mean(self.lines.len(), |index| {
            let Line(words) = &self.lines[index];
            let set_bits: u32 = words
                .iter()
                .map(|word| word.load(Ordering::Relaxed).count_ones())
                .sum();
            let set_ratio = f64::from(set_bits) / BITS as f64;
            set_ratio.powf(self.positions.into())
        })
    }

    fn encode(&self, hasher: u64) -> Vec<u8> {
        self.lines
            .encode(Header::of(self, hasher, self.positions as u16, self.blocks()))
    }
}

impl Insert for Blocked {
    fn insert_hash(&self, hash: u64) -> bool {
        let Block { index, bits } = block(hash, self.blocks(), self.positions);
        let is_new = self.lines[index as usize].set_bits(bits);
        if is_new {
            self.len.fetch_add(1, Ordering::Relaxed);
        }
        is_new
    }
}

impl Merge for Blocked {
    fn merge(&self, other: &Self) -> Result<()> {
        if (self.blocks(), self.positions) != (other.blocks(), other.positions) {
            return Err(invalid(
                "the filters cannot be merged: they differ in size or in the number of positions per key"
                    .to_owned(),
            ));
        }

        let estimate = self
            .lines
            .merge(&other.lines, rate::bits_per_blocked_key(self.positions));
        union::set_len(&self.len, other.len(), estimate);
        Ok(())
    }
}
