//! Hashes keys in the same encoding as the cache and the database.

use std::{
    hash::{BuildHasher, DefaultHasher, Hasher},
    io::Write,
};

use clap::ValueEnum;
use filters::{KeyHasher, Std, Xxh3};

/// The hash functions for `--hash`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum HashName {
    Xxh3,
    Sip,
}

/// A hasher that is chosen at run time.
#[derive(Clone, Copy, Debug)]
pub(crate) enum AnyHasher {
    Xxh3(Xxh3),
    Sip(Std<Sip>),
}

/// `SipHash` of the standard library, whose hashes may change in its next release. The field is the seed.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Sip(u64);

impl BuildHasher for Sip {
    type Hasher = DefaultHasher;

    fn build_hasher(&self) -> DefaultHasher {
        let mut hasher = DefaultHasher::new();
        hasher.write_u64(self.0);
        hasher
    }
}

impl AnyHasher {
    pub(crate) const fn new(name: HashName, seed: u64) -> Self {
        match name {
            HashName::Xxh3 => Self::Xxh3(Xxh3::seeded(seed)),
            HashName::Sip => Self::Sip(Std(Sip(seed))),
        }
    }

    /// The hash of a key. Its encoding is its decimal digits, as in the cache.
    #[inline]
    pub(crate) fn hash_key(&self, key: u64) -> u64 {
        const MAX_DIGITS: usize = 20;

        let mut digits = [0; MAX_DIGITS];
        let mut unused = &mut digits[..];
        // This cannot fail, because every `u64` fits. It advances `unused` past the digits.
        let _ = write!(unused, "{key}");
        let len = MAX_DIGITS - unused.len();
        self.hash(&digits[..len])
    }
}

impl KeyHasher for AnyHasher {
    #[inline]
    fn hash(&self, key: &[u8]) -> u64 {
        match self {
            Self::Xxh3(hasher) => hasher.hash(key),
            Self::Sip(hasher) => hasher.hash(key),
        }
    }
}

binkit::shown_as_flags!(HashName);

#[cfg(test)]
mod tests {
    use cache::Key;

    use super::*;

    #[test]
    fn a_key_is_hashed_in_the_encoding_of_the_cache() {
        for name in [HashName::Xxh3, HashName::Sip] {
            let hasher = AnyHasher::new(name, 7);
            for key in [0, 9, 10, 1 << 40, u64::MAX] {
                let mut bytes = Vec::new();
                key.encode(&mut bytes);
                assert_eq!(hasher.hash_key(key), hasher.hash(&bytes), "{name} {key}");
            }

            assert_ne!(
                hasher.hash_key(1),
                AnyHasher::new(name, 8).hash_key(1),
                "{name}: the seed counts"
            );
        }
    }
}
