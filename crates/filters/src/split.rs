//! The split-block Bloom filter (Lang, Neumann, Kemper and Boncz, 2019), with vector instructions.
//!
//! A *block* is one cache line, and is divided into eight *lanes* of 64 bits. A hash selects one block, and
//! one bit in each of its lanes. `split/portable.rs` defines this mapping.

use backends::Result;

use crate::{
    Filter, Insert, Kind, Merge, Plan,
    format::Header,
    lines::{BITS, Line, Lines, WORDS},
    plan::invalid,
    prefetch, rate,
    sync::{AtomicU64, Ordering},
    union,
};

mod portable;
// `Vectors` comes from the file for the target: AVX2, NEON, or else a type without values.
#[cfg_attr(
    all(target_arch = "x86_64", not(any(miri, patterns_loom))),
    path = "split/x86.rs"
)]
#[cfg_attr(
    all(
        target_arch = "aarch64",
        target_endian = "little",
        not(any(miri, patterns_loom))
    ),
    path = "split/arm.rs"
)]
mod vectors;

use portable::{LANES, for_each_bit};
use vectors::Vectors;

/// The fastest filter that accepts new keys: a Bloom filter that uses vector instructions.
///
/// Each key sets one bit in each of the eight words of a cache line, so all eight can be set or checked
/// together. The false-positive rate is 1.05 % at 10 bits per key, and 0.09 % at 16 bits. Because a key
/// always sets eight bits, the plan's [`positions`](Plan::positions) have no effect. With more than 20 bits
/// per key, a [`Blocked`](crate::Blocked) or [`Bloom`](crate::Bloom) filter has a far lower rate.
///
/// The instructions are chosen at run time: AVX2 on x86-64, NEON on ARM, and portable code on other
/// CPUs. All three produce the same table.
///
/// ```
/// use filters::{Keyed, Plan, Split, Xxh3};
///
/// let names = Keyed::new(Split::new(Plan::for_rate(1_000, 0.01)?)?, Xxh3::default());
/// names.insert("ann");
/// assert!(names.contains("ann"));
/// # Ok::<(), filters::Error>(())
/// ```
#[derive(Debug)]
pub struct Split {
    lines: Lines,
    /// `None` if the CPU lacks the instructions.
    vectors: Option<Vectors>,
    planned: u64,
    len: AtomicU64,
}

impl Split {
    /// Creates an empty filter.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if this kind of filter cannot reach the plan's
    /// [rate](Plan::for_rate), and [`Overloaded`](crate::ErrorKind::Overloaded) if there is not enough
    /// memory.
    pub fn new(plan: Plan) -> Result<Self> {
        Ok(Self::from_lines(
            Lines::new(plan.table_bits(Kind::Split)?)?,
            plan.items(),
            0,
        ))
    }

    /// Adds the keys with these `hashes`. This is several times faster than inserting them one by one.
    pub fn extend(&mut self, hashes: impl IntoIterator<Item = u64>) {
        const BATCH_LEN: usize = 512;

        prefetch::batches_of::<BATCH_LEN>(hashes, |batch| self.add_all(batch));
    }

    /// Adds many keys, without a copy of the hashes.
    pub(crate) fn add_all(&mut self, hashes: &[u64]) {
        let new_keys = match self.vectors {
            Some(vectors) => vectors.set_all(&mut self.lines, hashes),
            None => portable::set_all(&mut self.lines, hashes),
        };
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
        let lines = Lines::decode(&header, Kind::Split, table)?;
        if header.positions != LANES as u16 {
            return Err(crate::format::corrupt(format!(
                "the stored filter is corrupt: the header has an invalid number of positions per key: {}",
                header.positions
            )));
        }
        Ok(Self::from_lines(lines, header.planned, header.len))
    }

    fn from_lines(lines: Lines, planned: u64, len: u64) -> Self {
        Self {
            lines,
            vectors: Vectors::detect(),
            planned,
            len: AtomicU64::new(len),
        }
    }

    #[inline(always)]
    fn contains(&self, line: &Line, hash: u64) -> bool {
        match self.vectors {
            Some(vectors) => vectors.contains(line, hash),
            None => portable::contains(line, hash),
        }
    }
}

impl Filter for Split {
    fn kind(&self) -> Kind {
        Kind::Split
    }

    #[inline]
    fn contains_hash(&self, hash: u64) -> bool {
        self.contains(self.lines.line_of(hash), hash)
    }

    fn contains_hashes(&self, hashes: &[u64], found: &mut Vec<bool>) {
        found.clear();
        found.resize(hashes.len(), false);
        match self.vectors {
            Some(vectors) => vectors.contains_all(&self.lines, hashes, found),
            None => portable::contains_all(&self.lines, hashes, found),
        }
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
        rate::mean(self.lines.len(), |index| false_positive_rate(&self.lines[index]))
    }

    fn encode(&self, hasher: u64) -> Vec<u8> {
        self.lines
            .encode(Header::of(self, hasher, LANES as u16, self.blocks()))
    }
}

impl Insert for Split {
    fn insert_hash(&self, hash: u64) -> bool {
        let line = self.lines.line_of(hash);

        // Check first, because that is far cheaper than an atomic write to each word.
        if self.contains(line, hash) {
            return false;
        }

        let mut masks = [0; WORDS];
        for_each_bit(hash, |word, mask| masks[word] |= mask);

        // Another thread may have set the same bits since the check.
        let is_new = line.set_bits(masks);
        if is_new {
            self.len.fetch_add(1, Ordering::Relaxed);
        }
        is_new
    }
}

impl Merge for Split {
    fn merge(&self, other: &Self) -> Result<()> {
        if self.blocks() != other.blocks() {
            return Err(invalid(
                "the filters cannot be merged: they differ in size".to_owned(),
            ));
        }

        let estimate = self.lines.merge(&other.lines, LANES as f64);
        union::set_len(&self.len, other.len(), estimate);
        Ok(())
    }
}

/// Returns the probability that an absent key hits a set bit in every lane of `line`.
fn false_positive_rate(Line(words): &Line) -> f64 {
    const BITS_PER_LANE: f64 = BITS as f64 / LANES as f64;

    // Seen as sixteen 32-bit halves of words, lane `i` consists of the halves `i` and `i + LANES`.
    let words = words.each_ref().map(|word| word.load(Ordering::Relaxed));
    let half_word = |index: usize| (words[index / 2] >> (index % 2 * 32)) as u32;

    let mut rate = 1.0;
    for lane in 0..LANES {
        let set_bits = half_word(lane).count_ones() + half_word(lane + LANES).count_ones();
        rate *= f64::from(set_bits) / BITS_PER_LANE;
    }

    rate
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Hashes at the edges of lanes, of halves and of the table, and random ones.
    fn hashes() -> Vec<u64> {
        let edges = (0..64).flat_map(|bit| [1 << bit, !(1 << bit), u64::MAX >> bit, u64::MAX << bit]);
        let random =
            (1..5_000u64).map(|key| key.wrapping_mul(0x9E37_79B9_7F4A_7C15).rotate_left(23) ^ key << 7);
        edges.chain([0]).chain(random).collect()
    }

    fn bits(filter: &Split) -> Vec<u64> {
        filter
            .lines
            .iter()
            .flat_map(|line| line.0.each_ref().map(|word| word.load(Ordering::Relaxed)))
            .collect()
    }

    /// Compares the vector code (`ours`) with the portable code (`theirs`). The tables have one line, a
    /// number of lines that is not a power of two, and so many that they are prefetched.
    #[test]
    fn vectors_do_what_portable_code_does() {
        let hashes = hashes();
        for size in [1, 97, 5_000] {
            let filter = || Split::from_lines(Lines::new(size * BITS).unwrap(), 1, 0);
            for len in [0, 1, 33, 1_000, hashes.len() / 2] {
                let mut ours = filter();
                let mut theirs = filter();
                let added = &hashes[hashes.len() - len..];
                ours.extend(added.iter().copied());

                let new_keys = portable::set_all(&mut theirs.lines, added);
                assert!(
                    (ours.len(), bits(&ours)) == (new_keys, bits(&theirs)),
                    "{len} keys in {size} lines"
                );

                let mut found = Vec::new();
                let mut expected = vec![false; hashes.len()];
                ours.contains_hashes(&hashes, &mut found);
                portable::contains_all(&ours.lines, &hashes, &mut expected);
                assert!(found == expected, "{len} keys in {size} lines");

                for (hash, found) in hashes.iter().zip(found) {
                    assert_eq!(ours.contains_hash(*hash), found, "{hash:x}");
                }
            }
        }
    }

    /// Clears each of the eight bits of a key in turn. The filter must then deny the key.
    #[test]
    fn every_bit_of_a_key_counts() {
        for hash in hashes().into_iter().take(500) {
            let mut filter = Split::from_lines(Lines::new(1).unwrap(), 1, 0);
            // A key that is added twice counts once.
            filter.extend([hash, hash]);
            let set: u32 = bits(&filter).iter().map(|word| word.count_ones()).sum();
            assert!(filter.contains_hash(hash) && (filter.len(), set) == (1, 8));

            for_each_bit(hash, |word, bit| {
                let line = &filter.lines[0];
                line.0[word].fetch_xor(bit, Ordering::Relaxed);
                assert!(
                    !filter.contains_hash(hash) && !portable::contains(line, hash),
                    "{hash:x}: {word}, {bit:x}"
                );
                line.0[word].fetch_xor(bit, Ordering::Relaxed);
            });
        }
    }
}
