//! The traits that the kinds of filters implement, and [`Kind`], which names them.

use std::{fmt, str::FromStr};

use backends::{Error, ErrorKind, Result, text::is_name};

/// A probabilistic set. "Absent" is always correct, while "present" is wrong at a known false-positive rate.
///
/// Filters work on hashes, which you compute with a [`KeyHasher`](crate::KeyHasher). To pass keys instead, wrap the
/// filter in [`Keyed`](crate::Keyed).
pub trait Filter: fmt::Debug + Send + Sync + 'static {
    /// Returns the kind of the filter.
    fn kind(&self) -> Kind;

    /// Returns whether the key with this `hash` may be present.
    fn contains_hash(&self, hash: u64) -> bool;

    /// Checks each of `hashes`, and overwrites `found` with the results in the same order. If the filter does
    /// not fit in the CPU's cache, this is faster than checking one by one, because it prefetches memory for
    /// many keys.
    fn contains_hashes(&self, hashes: &[u64], found: &mut Vec<bool>);

    /// Returns the number of keys. Duplicates are not counted, and neither are keys that were false positives
    /// when you added them. After a merge, the number is estimated from the bits that are set.
    fn len(&self) -> u64;

    /// Returns whether the filter has no keys.
    fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the number of keys that the filter was sized for.
    fn planned(&self) -> u64;

    /// Returns whether the filter has more keys than planned. Its false-positive rate is then above the
    /// planned one, and you should build a larger filter.
    fn is_overloaded(&self) -> bool {
        self.len() > self.planned()
    }

    /// Returns the size of the table in bytes.
    fn size_bytes(&self) -> usize;

    /// Returns the theoretical false-positive rate for the filter's current contents, even if it has more
    /// keys than planned. For a large table, this reads only a sample, and takes tens of microseconds at
    /// most.
    fn expected_rate(&self) -> f64;

    /// Encodes the filter in a format that this and later versions of the crate can read. `hasher` is the
    /// [`fingerprint`](crate::fingerprint) of the hasher that you use. It is stored in the output, so that decoding
    /// with a different hasher fails.
    ///
    /// Other threads may add keys during the call. The output contains at least the keys that were added before the
    /// call.
    ///
    /// To restore the filter, call its type's `decode`. Invalid bytes cause an error, never a panic, and decoding
    /// needs no more memory than the length of the input.
    fn encode(&self, hasher: u64) -> Vec<u8>;
}

/// A filter to which several threads can add keys at the same time.
pub trait Insert: Filter {
    /// Adds the key with this `hash`. Returns `true` if the key is certainly new, or `false` if it may
    /// already be present.
    fn insert_hash(&self, hash: u64) -> bool;
}

/// A filter from which keys can be removed.
pub trait Remove: Insert {
    /// Removes one insertion of the key with this `hash`. Returns `false`, and changes nothing, if the key is
    /// absent.
    ///
    /// Remove only keys that you have inserted, and no more often than you inserted them. Removing a false
    /// positive can make the filter report other keys as absent.
    fn remove_hash(&self, hash: u64) -> bool;
}

/// A filter that can be merged with another one of the same type, size and number of positions (bits set for each
/// key).
pub trait Merge: Filter {
    /// Adds all keys of `other`. Both filters must have been built with the same hasher. Otherwise, the keys of
    /// `other` would be reported as absent. This method cannot check the hashers, but
    /// [`Keyed::merge`](crate::Keyed::merge) does.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if the filters differ in size or number of positions. In that case,
    /// nothing is changed.
    fn merge(&self, other: &Self) -> Result<()>;
}

/// Identifies a filter implementation, so that you can choose one at run time.
///
/// ```
/// use filters::Kind;
///
/// let kind: Kind = "ribbon".parse()?;
/// assert!(kind.is_static());
/// # Ok::<(), filters::Error>(())
/// ```
///
/// # Sizes
///
/// | kind | bits per key at a false-positive rate of 0.8 % |
/// |---|---|
/// | `Bloom` | 10.0 |
/// | `Blocked` | 10.6 |
/// | `Split` | 10.6. It suits rates of 0.1 % or more |
/// | `Counting` | 40 |
/// | `Fuse8` | 9.0, at its fixed rate of 0.39 % |
/// | `Fuse16` | 18.1, at its fixed rate of 0.0015 % |
/// | `Ribbon` | 7.4 |
/// | `RFilter` | 125. This filter by Patgiri et al. is unrelated to `Ribbon` |
///
/// | bits per key at a false-positive rate of | 10^-2 | 10^-3 | 10^-4 | 10^-6 |
/// |---|---|---|---|---|
/// | `Bloom` | 9.6 | 14.4 | 19.2 | 28.8 |
/// | `Blocked`, `HostedBloom` | 9.9 | 15.6 | 22.1 | 39.6 |
/// | `Split` | 10.1 | 15.7 | 23.6 | 51.9 |
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum Kind {
    /// The classic Bloom filter, [`Bloom`](crate::Bloom).
    Bloom,
    /// A Bloom filter that keeps each key in one cache line, [`Blocked`](crate::Blocked).
    Blocked,
    /// A Bloom filter that uses vector instructions, [`Split`](crate::Split).
    Split,
    /// A Bloom filter that supports removing keys, [`Counting`](crate::Counting).
    Counting,
    /// An immutable filter with 8-bit fingerprints, [`Fuse8`](crate::Fuse8).
    Fuse8,
    /// An immutable filter with 16-bit fingerprints, [`Fuse16`](crate::Fuse16).
    Fuse16,
    /// An immutable filter that needs the least memory, [`Ribbon`](crate::Ribbon).
    Ribbon,
    /// A filter that sets a single bit for each key, [`RFilter`](crate::RFilter).
    RFilter,
}

impl Kind {
    /// Every kind except [`Split`](Self::Split). Use [`all`](Self::all) for the complete list.
    pub const ALL: [Self; 7] = [
        Self::Bloom,
        Self::Blocked,
        Self::Counting,
        Self::Fuse8,
        Self::Fuse16,
        Self::Ribbon,
        Self::RFilter,
    ];

    /// Returns all kinds.
    #[must_use]
    pub const fn all() -> &'static [Self] {
        &[
            Self::Bloom,
            Self::Blocked,
            Self::Split,
            Self::Counting,
            Self::Fuse8,
            Self::Fuse16,
            Self::Ribbon,
            Self::RFilter,
        ]
    }

    /// Returns the kind's name, as used in command-line flags and reports.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Bloom => "bloom",
            Self::Blocked => "blocked",
            Self::Split => "split",
            Self::Counting => "counting",
            Self::Fuse8 => "fuse8",
            Self::Fuse16 => "fuse16",
            Self::Ribbon => "ribbon",
            Self::RFilter => "rfilter",
        }
    }

    /// Returns whether filters of this kind are immutable, which means that you must supply all keys when you build
    /// one.
    #[must_use]
    pub const fn is_static(self) -> bool {
        matches!(self, Self::Fuse8 | Self::Fuse16 | Self::Ribbon)
    }

    /// Returns the number of the kind in the storage format.
    pub(crate) const fn code(self) -> u8 {
        match self {
            Self::Bloom => 1,
            Self::Blocked => 2,
            Self::Counting => 3,
            Self::Fuse8 => 4,
            Self::Fuse16 => 5,
            Self::Ribbon => 6,
            Self::RFilter => 7,
            Self::Split => 8,
        }
    }
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl FromStr for Kind {
    type Err = Error;

    /// Parses a name such as `bloom` or `RFilter`, ignoring case.
    fn from_str(name: &str) -> Result<Self> {
        if let Some(kind) = Self::all().iter().find(|kind| is_name(name, kind.as_str())) {
            return Ok(*kind);
        }

        let names: Vec<_> = Self::all().iter().map(|kind| kind.as_str()).collect();
        let message = format!(
            "unknown filter kind {}: expected one of {}",
            backends::__private::quote(name),
            names.join(", ")
        );
        Err(Error::new(ErrorKind::Invalid, "filters", "parse", message))
    }
}
