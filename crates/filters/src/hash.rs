//! Hashers, which map keys to the 64-bit hashes that filters use.

use std::hash::{BuildHasher, Hasher as _};

/// Maps keys to 64-bit hashes. Filters only ever see the hash, so you can hash a key once and reuse the
/// result for shards and caches.
///
/// Filters that are stored or shared need a hasher that returns the same hashes in every process and every version
/// of your program. [`Xxh3`] guarantees this, but the hashers in `std` do not.
pub trait KeyHasher: Clone + Send + Sync + 'static {
    /// Returns the hash of `key`. All 64 bits matter: a filter derives positions from the high bits, and
    /// mixes in the low ones.
    fn hash(&self, key: &[u8]) -> u64;
}

/// Returns a number that identifies `hasher` and its seed, without revealing the seed. Stored filters include it,
/// so that loading one with the wrong hasher fails.
#[must_use]
pub fn fingerprint(hasher: &impl KeyHasher) -> u64 {
    hasher.hash(b"patterns.filters")
}

/// The 64-bit XXH3 hash with a seed.
///
/// An attacker who knows the seed can create keys that collide, and so raise the false-positive rate. Choose
/// a secret seed if keys come from untrusted sources.
///
/// ```
/// use filters::{KeyHasher, Xxh3};
///
/// let hash = Xxh3::seeded(42).hash(b"ann");
/// assert_eq!(hash, Xxh3::seeded(42).hash(b"ann"));
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Xxh3 {
    seed: u64,
}

impl Xxh3 {
    /// Creates a hasher with this seed.
    #[must_use]
    pub const fn seeded(seed: u64) -> Self {
        Self { seed }
    }
}

impl KeyHasher for Xxh3 {
    #[inline]
    fn hash(&self, key: &[u8]) -> u64 {
        xxhash_rust::xxh3::xxh3_64_with_seed(key, self.seed)
    }
}

/// Adapts a standard library hasher for use with a filter.
///
/// ```
/// use std::hash::RandomState;
///
/// use filters::{Bloom, Keyed, Plan, Std};
///
/// // `RandomState` differs in each process, so do not store or share this filter.
/// let names = Keyed::new(Bloom::new(Plan::for_rate(1_000, 0.01)?)?, Std(RandomState::new()));
/// names.insert("ann");
/// assert!(names.contains("ann"));
/// # Ok::<(), filters::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct Std<S>(pub S);

impl<S: BuildHasher + Clone + Send + Sync + 'static> KeyHasher for Std<S> {
    #[inline]
    fn hash(&self, key: &[u8]) -> u64 {
        let mut hasher = self.0.build_hasher();
        hasher.write(key);
        hasher.finish()
    }
}
