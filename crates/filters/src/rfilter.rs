//! The filter of Patgiri, Nayak and Borgohain (rDBF, 2019, also called rFilter). Like a Bloom filter, it
//! tells whether a key may have been added, but each key sets only one bit.

use backends::Result;

use crate::{
    Filter, Insert, Kind, Merge, Plan,
    format::{self, Header},
    plan::invalid,
    prefetch::{self, BATCH},
    probes::set_bit,
    sync::{AtomicU64, Ordering},
};

/// A filter that sets a single bit for each key, in a matrix of words. The numbers of rows and columns are prime,
/// and a key's row and column are its hash modulo these two numbers.
///
/// It is included for comparison. Its false-positive rate is `1 - e^(-keys/bits)`, which is 9.5 % at 10 bits per
/// key, compared with 0.82 % for a [`Bloom`](crate::Bloom) filter. It ignores the number of positions in its
/// [`Plan`].
///
/// ```
/// use filters::{Filter, Insert, KeyHasher, Plan, RFilter, Xxh3};
///
/// let filter = RFilter::new(Plan::for_bits(1_000, 10.0)?)?;
/// let hash = Xxh3::default().hash(b"ann");
/// filter.insert_hash(hash);
/// assert!(filter.contains_hash(hash));
/// # Ok::<(), filters::Error>(())
/// ```
#[derive(Debug)]
pub struct RFilter {
    words: Box<[AtomicU64]>,
    dimensions: Dimensions,
    planned: u64,
    len: AtomicU64,
}

/// Two consecutive primes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Dimensions {
    rows: u64,
    columns: u64,
}

impl Dimensions {
    /// Returns the smallest shape with at least `words` words.
    fn at_least(words: u64) -> Self {
        let mut rows = prime_at_or_below(words.isqrt());
        loop {
            let columns = prime_at_or_above(rows + 1);
            if rows * columns >= words {
                return Self { rows, columns };
            }
            rows = columns;
        }
    }

    /// Returns the shape with exactly `words` words, if there is one.
    fn exactly(words: u64) -> Option<Self> {
        let dimensions = Self::at_least(words);
        (dimensions.rows * dimensions.columns == words).then_some(dimensions)
    }

    /// Returns the index of the word that has the bit of `hash`. The dimensions are different primes, so by
    /// the Chinese remainder theorem every word is equally likely.
    #[inline]
    const fn word_index(self, hash: u64) -> usize {
        let row = hash % self.rows;
        let column = hash % self.columns;
        (row * self.columns + column) as usize
    }
}

fn is_prime(number: u64) -> bool {
    number >= 2 && (2..=number.isqrt()).all(|divisor| !number.is_multiple_of(divisor))
}

fn prime_at_or_above(number: u64) -> u64 {
    // There is always a larger prime, so the fallback is never used.
    (number..).find(|number| is_prime(*number)).unwrap_or(2)
}

/// Returns 2 if `number` is below every prime.
fn prime_at_or_below(number: u64) -> u64 {
    (2..=number).rev().find(|number| is_prime(*number)).unwrap_or(2)
}

impl RFilter {
    /// Creates an empty filter.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if this kind of filter cannot reach the plan's
    /// [rate](Plan::for_rate), and [`Overloaded`](crate::ErrorKind::Overloaded) if there is not enough
    /// memory.
    pub fn new(plan: Plan) -> Result<Self> {
        let dimensions = Dimensions::at_least(plan.table_bits(Kind::RFilter)?.div_ceil(64));
        Ok(Self {
            words: format::zeros(dimensions.rows * dimensions.columns)?,
            dimensions,
            planned: plan.items(),
            len: AtomicU64::new(0),
        })
    }

    /// Adds the keys with these `hashes`. This is faster than inserting them one by one.
    pub fn extend(&mut self, hashes: impl IntoIterator<Item = u64>) {
        let words = &*self.words;
        let dimensions = self.dimensions;
        let mut indices = [0; BATCH];

        let mut new_keys = 0;
        // Prefetch the words of a whole batch before any is changed, so that their cache misses overlap.
        // `set_bit` is not atomic, which `&mut self` makes safe.
        prefetch::batches(hashes, |batch| {
            for (index, hash) in indices.iter_mut().zip(batch) {
                *index = dimensions.word_index(*hash);
                prefetch::cache_line(words, *index);
            }

            for (index, hash) in indices.iter().zip(batch) {
                let changed_bits = set_bit(&words[*index], bit_index(*hash));
                new_keys += u64::from(changed_bits != 0);
            }
        });

        self.len.fetch_add(new_keys, Ordering::Relaxed);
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
        let words = header.read_words(Kind::RFilter, table)?;
        let dimensions = Dimensions::exactly(header.size).ok_or_else(|| {
            format::corrupt(format!(
                "the stored filter is corrupt: the table size of {} words is not a product of two primes",
                header.size
            ))
        })?;

        Ok(Self {
            words,
            dimensions,
            planned: header.planned,
            len: AtomicU64::new(header.len),
        })
    }
}

/// Returns the index of a key's bit in its word: the highest six bits of the hash.
#[inline]
const fn bit_index(hash: u64) -> u64 {
    hash >> 58
}

#[inline]
const fn bit_mask(hash: u64) -> u64 {
    1 << bit_index(hash)
}

impl Filter for RFilter {
    fn kind(&self) -> Kind {
        Kind::RFilter
    }

    #[inline]
    fn contains_hash(&self, hash: u64) -> bool {
        self.words[self.dimensions.word_index(hash)].load(Ordering::Relaxed) & bit_mask(hash) != 0
    }

    fn contains_hashes(&self, hashes: &[u64], found: &mut Vec<bool>) {
        found.clear();
        let mut indices = [0; BATCH];
        // As in `extend`: prefetch the words of a whole batch, then read them.
        for batch in hashes.chunks(BATCH) {
            for (index, hash) in indices.iter_mut().zip(batch) {
                *index = self.dimensions.word_index(*hash);
                prefetch::cache_line(&self.words, *index);
            }

            let is_set = |(index, hash): (&usize, &u64)| {
                self.words[*index].load(Ordering::Relaxed) & bit_mask(*hash) != 0
            };
            found.extend(indices.iter().zip(batch).map(is_set));
        }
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
        // Every new key has set one bit.
        self.len() as f64 / self.bits() as f64
    }

    fn encode(&self, hasher: u64) -> Vec<u8> {
        // The 1 is the number of bits that a key sets. `decode` derives the dimensions from the size.
        Header::of(self, hasher, 1, self.words.len() as u64).encode(&self.words)
    }
}

impl Insert for RFilter {
    fn insert_hash(&self, hash: u64) -> bool {
        let before = self.words[self.dimensions.word_index(hash)].fetch_or(bit_mask(hash), Ordering::Relaxed);
        let is_new = before & bit_mask(hash) == 0;
        if is_new {
            self.len.fetch_add(1, Ordering::Relaxed);
        }
        is_new
    }
}

impl Merge for RFilter {
    fn merge(&self, other: &Self) -> Result<()> {
        if self.dimensions != other.dimensions {
            return Err(invalid(
                "the filters cannot be merged: they differ in size".to_owned(),
            ));
        }

        let mut new_keys = 0;
        for (word, other) in self.words.iter().zip(&other.words) {
            let other = other.load(Ordering::Relaxed);
            let before = word.fetch_or(other, Ordering::Relaxed);

            // Each bit that was not set before stands for one new key.
            new_keys += u64::from((other & !before).count_ones());
        }

        self.len.fetch_add(new_keys, Ordering::Relaxed);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn dimensions_are_neighbouring_primes() {
        let dimensions = |words| {
            let Dimensions { rows, columns } = Dimensions::at_least(words);
            (rows, columns)
        };

        assert_eq!(
            (dimensions(1), dimensions(6), dimensions(7), dimensions(100)),
            ((2, 3), (2, 3), (3, 5), (11, 13))
        );

        for words in [1, 2, 10, 1_000, 1_562_500, 1 << 30] {
            let (rows, columns) = dimensions(words);
            // Rounding up to two primes adds at most 30 %, or the 6 words of the smallest shape.
            assert!(is_prime(rows) && is_prime(columns) && rows < columns);
            assert!(
                (rows * columns) as f64 <= words as f64 * 1.3 + 6.0,
                "{words}: {rows} x {columns}"
            );
            assert_eq!(
                Dimensions::exactly(rows * columns),
                Some(Dimensions { rows, columns })
            );
            assert_eq!(Dimensions::exactly(rows * columns + 1), None);
        }
    }
}
