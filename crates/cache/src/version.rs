//! Versions of rows, and the floors of invalidations.

use std::fmt;

/// The version of a row, as assigned by its database. Newer rows have higher versions.
///
/// It can be a counter, a timestamp in microseconds or a position in a log. The maximum is 2^53 - 1, so that
/// Lua scripts, whose numbers are doubles, compare versions exactly. Microseconds since 1970 stay below this
/// limit until the year 2255.
///
/// ```
/// use cache::Version;
///
/// let version = Version::new(8).expect("8 is a valid version");
/// assert!(version > Version::ABSENT);
/// assert_eq!(Version::new(u64::MAX), None);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(u64);

impl Version {
    /// The version of an absent row, which is lower than the version of any existing row.
    pub const ABSENT: Self = Self(0);
    /// The highest version.
    pub const MAX: Self = Self((1 << 53) - 1);

    /// Creates a version. Returns `None` if `version` is above [`MAX`](Self::MAX).
    #[must_use]
    pub const fn new(version: u64) -> Option<Self> {
        if version <= Self::MAX.0 {
            Some(Self(version))
        } else {
            None
        }
    }

    /// Returns the version as a number.
    #[must_use]
    pub const fn get(self) -> u64 {
        self.0
    }
}

impl fmt::Display for Version {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// The highest version of a row that may be stale after a write.
///
/// After an invalidation, the cache remembers the floor for a limited time, so that a lagging replica cannot put an
/// old row back. While the floor lasts, a loaded row is cached only if its version is strictly higher, and a "not
/// found" result is not cached.
///
/// ```
/// use cache::{Floor, Version};
///
/// // A write created version 8 of the row, so versions up to 7 are stale.
/// let floor = Floor::below(Version::new(8).unwrap());
/// assert_eq!(floor.version().get(), 7);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Floor(Version);

impl Floor {
    /// The floor to use if you do not know the version of a write. It does not mark any version of an existing row
    /// as stale. It only prevents "not found" results from being cached until the floor expires.
    pub const UNKNOWN: Self = Self(Version::ABSENT);

    /// Returns a floor that marks all versions below `version` as stale. Use it if each write of a row gets a
    /// unique version.
    #[must_use]
    pub const fn below(version: Version) -> Self {
        Self(Version(version.0.saturating_sub(1)))
    }

    /// Returns a floor that marks `version` itself, and all lower versions, as possibly stale. Use it if two writes
    /// of a row can have the same version, for example if versions are timestamps. The cache then cannot tell which
    /// of the two writes a load saw.
    #[must_use]
    pub const fn at(version: Version) -> Self {
        Self(version)
    }

    /// Returns the highest version that may be stale.
    #[must_use]
    pub const fn version(self) -> Version {
        self.0
    }
}
