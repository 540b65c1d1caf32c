//! What a store answers when a reader asks for a lease, or fills an entry.

use std::num::NonZeroU64;

/// Identifies a lease, which is the right to cache a loaded row. Each lease on a key has a different token.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct LeaseToken(pub NonZeroU64);

/// The response to a request for a lease, which is the right to cache a loaded row. `C` is the type of the cached
/// entry, which the response contains if the row is already cached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeaseResponse<C> {
    /// The caller holds the lease. Load the row, then fill the entry or release the lease.
    Granted,
    /// Another caller holds the lease and is loading the row.
    Held {
        /// The maximum time until the lease expires, in milliseconds, unless its holder renews it.
        for_ms: u64,
    },
    /// Another caller has already cached the row, so you do not need to load it.
    Filled(C),
}

impl<C> LeaseResponse<C> {
    /// Converts the content of `Filled`.
    #[inline]
    pub(crate) fn map_filled<T>(self, convert: impl FnOnce(C) -> T) -> LeaseResponse<T> {
        match self {
            Self::Granted => LeaseResponse::Granted,
            Self::Held { for_ms } => LeaseResponse::Held { for_ms },
            Self::Filled(content) => LeaseResponse::Filled(convert(content)),
        }
    }
}

/// The result of an attempt to cache a loaded row.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum FillResponse {
    /// The content was stored.
    Stored,
    /// The content was not stored.
    Refused(Refusal),
}

/// The reason why a loaded row was not cached.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Refusal {
    /// The load no longer holds its [lease](crate::slot), so the loaded row may be stale. The lease was revoked by
    /// an invalidation, has expired or was evicted.
    Revoked,
    /// The loaded row is older than a known write, for example because it came from a lagging replica.
    Older,
    /// The cache cannot tell whether the row was loaded before or after the last write. The caller may use the
    /// result, but it is not cached.
    ///
    /// After a write, the cache temporarily remembers a [`Floor`](crate::Floor), which is the highest version that may be stale.
    /// During that time, a load is a tie if it finds no row, or a row whose version equals the floor.
    Tie,
}
