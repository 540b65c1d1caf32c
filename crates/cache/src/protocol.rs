//! Protocols that coordinate reads and writes.
//!
//! A *load* reads a row from the database after a miss, to fill its entry. A *lease* is the right to fill the
//! entry. A *floor* is what a write leaves in the cache: it says which versions of the row are stale.

use std::{fmt, str::FromStr};

use backends::text::is_name;

/// Determines how writes and concurrent loads avoid leaving a stale entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub enum Protocol {
    /// Prevents stale entries. Each load first takes a *lease*, which is the right to cache the row that it reads.
    /// A write revokes that lease, and records which row versions are now stale. See [`slot`](crate::slot).
    #[default]
    Lease,
    /// Writes the row, then deletes the entry. A load that starts before the write and finishes after the deletion
    /// leaves the old row in the cache until it expires. Most caches work this way, so this protocol is included
    /// for comparison. Its loads store their rows as writes do, and so wait for a stuck Redis Cluster slot.
    DeleteAfter,
    /// Deletes the entry, then writes the row. A load that runs between these two steps caches the old row, which
    /// then stays until it expires. This protocol is included only for comparison.
    DeleteFirst,
}

impl Protocol {
    /// All protocols.
    pub const ALL: [Self; 3] = [Self::Lease, Self::DeleteAfter, Self::DeleteFirst];

    /// Returns the protocol's name, as used in command-line flags and labels.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Lease => "lease",
            Self::DeleteAfter => "delete-after",
            Self::DeleteFirst => "delete-first",
        }
    }
}

impl fmt::Display for Protocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

/// The error for an unknown protocol name.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnknownProtocol;

impl fmt::Display for UnknownProtocol {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("unknown protocol: use lease, delete-after or delete-first")
    }
}

impl std::error::Error for UnknownProtocol {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        Some(&backends::RetryClass::Permanent)
    }
}

impl FromStr for Protocol {
    type Err = UnknownProtocol;

    fn from_str(text: &str) -> Result<Self, UnknownProtocol> {
        Self::ALL
            .into_iter()
            .find(|protocol| is_name(text, protocol.as_str()))
            .ok_or(UnknownProtocol)
    }
}

/// A case in which a stale entry may remain in the cache until it expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum StaleRisk {
    /// With this protocol, a load that races with a write can cache the old row.
    Protocol(Protocol),
    /// Loads may read from a lagging replica. After a write, the cache remembers which row versions are stale (see
    /// [`Floor`](crate::Floor)). Once that record expires or is evicted, a load can cache an old row.
    ReplicaLag,
    /// A failover may restore an invalidated entry, because invalidations do not wait for a replica.
    Failover,
}

impl fmt::Display for StaleRisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Protocol(protocol) => {
                write!(f, "with the {protocol} protocol, a load that races with a write can cache the old row")
            }
            Self::ReplicaLag => f.write_str(
                "loads may read from a replica that lags, and can cache an old row once the cache's record of the last write is evicted or expires",
            ),
            Self::Failover => f.write_str(
                "no replica was waited for, so a failover may bring back an invalidated entry",
            ),
        }
    }
}
