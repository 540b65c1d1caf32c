//! Versions of rows, and the floors of invalidations.

use std::fmt;

/// The version of a row, as assigned by its database. Newer rows have higher versions.
///
/// It can be a counter, a timestamp in microseconds or a position in a log. The maximum is 2^53 - 1, so that
/// Lua scripts, whose numbers are doubles, compare versions exactly. Microseconds since 1970 stay below this
/// limit until the year 2255.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Version(u64);

impl Version {
    /// The version of an absent row, which is lower than that of every existing row.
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

/// The highest version that a write has made stale or doubtful. The absence of the row is in doubt as well.
///
/// An invalidation leaves the floor in place of the entry, for as long as an older load may be running. A
/// loaded row is stored in the cache only if it is strictly newer than the floor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Floor(Version);

impl Floor {
    /// The floor of a write with an unknown version. Only the absence of the row is in doubt.
    pub const UNKNOWN: Self = Self(Version::ABSENT);

    /// Returns the floor of a write whose `version` is unique for the row. All older versions are stale.
    #[must_use]
    pub const fn below(version: Version) -> Self {
        Self(Version(version.0.saturating_sub(1)))
    }

    /// Returns the floor of a write whose `version` another write of the row may share, such as a timestamp.
    /// It is unknown which of the two won, so both are in doubt.
    #[must_use]
    pub const fn at(version: Version) -> Self {
        Self(version)
    }

    /// Returns the highest version in doubt.
    #[must_use]
    pub const fn version(self) -> Version {
        self.0
    }
}
