//! The state machine for one cache key, which keeps stale rows out of the cache.
//!
//! Plain cache-aside, as in `examples/textbook_cache_aside.rs`, fills an entry after each miss. A load that
//! races a write can then fill in the old row.
//!
//! Here, a reader that misses takes a *lease*, and only the lease holder may *fill* the entry with the row that it
//! loaded. An invalidation revokes the lease and leaves a *floor*: a row version that later fills must exceed. Each
//! mechanism covers a case that the other one misses:
//!
//! | | late fill after a write | lagging replica | evicted entry |
//! |---|---|---|---|
//! | lease only (memcache, NSDI 2013) | safe | stale | safe |
//! | floor only (a tombstone with a version) | safe | safe | stale |
//! | both | safe | safe | safe |
//!
//! If a replica lags *and* the entry is evicted, neither mechanism helps. To be safe in that case, loads must see
//! the latest write, for example by using quorum reads and writes (R + W > RF).
//!
//! Times are in milliseconds on the clock of the store. The scripts in `redis/` implement the same rule on a
//! server.

use crate::{Floor, Version};

pub(crate) mod responses;

use responses::{FillResponse, LeaseResponse, LeaseToken, Refusal};

/// The state of one cache key: its cached content, its [lease](crate::slot) and its [`Floor`].
///
/// The lease is the right to cache a loaded row. The floor is the highest row version that may be stale. A key that
/// was never used has the state [`Slot::default`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Slot<V> {
    pub(crate) content: Option<Content<V>>,
    pub(crate) admission: Admission,
}

/// The part of a [`Slot`] that decides which fills are admitted: its floor and its lease. Most keys have either
/// this or content, so the store in memory keeps both in the same space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Admission {
    /// Fills with this version or a lower one are rejected until [`floor_until`](Self::floor_until).
    floor: Version,
    floor_until: u64,
    lease: Option<LeaseToken>,
    leased_until: u64,
}

impl Admission {
    /// Returns the time at which both the lease and the floor have expired. It is 0 if there is neither.
    #[inline]
    pub(crate) fn ends_at(&self) -> u64 {
        self.lease.map_or(0, |_| self.leased_until).max(self.floor_until)
    }
}

/// A cached row, with its version and expiry times.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Content<V> {
    /// The value, or `None` if the row is known to be absent.
    pub value: Option<V>,
    /// The version of the row, or [`Version::ABSENT`] for an absent row.
    pub version: Version,
    /// The time at which the content becomes stale, in milliseconds on the store's clock. Stale content is still
    /// served while a refresh runs.
    pub fresh_until: u64,
    /// The time at which the content expires.
    pub expires_at: u64,
    /// How long it took to load the row, in milliseconds.
    pub load_ms: u32,
}

impl<V> Default for Slot<V> {
    fn default() -> Self {
        Self {
            content: None,
            admission: Admission::default(),
        }
    }
}

impl<V> Slot<V> {
    /// Returns the content that may be served at `now`, whether stale or not.
    #[inline]
    pub fn get(&self, now: u64) -> Option<&Content<V>> {
        self.content.as_ref().filter(|content| now < content.expires_at)
    }

    /// Requests a lease that lasts `ms` milliseconds. A lease is the right to cache a loaded row.
    ///
    /// If the slot already has content, this returns the content instead of a lease. To refresh that content, pass
    /// its [`fresh_until`](Content::fresh_until) as `seen`.
    pub fn lease(
        &mut self,
        now: u64,
        token: LeaseToken,
        ms: u64,
        seen: Option<u64>,
    ) -> LeaseResponse<&Content<V>> {
        let has_unseen_content = self
            .get(now)
            .is_some_and(|content| seen != Some(content.fresh_until));
        if has_unseen_content {
            // A second lookup, because the borrow checker does not accept a conditional return of the first.
            // It always finds the content.
            return self
                .get(now)
                .map_or(LeaseResponse::Granted, LeaseResponse::Filled);
        }

        if self.current_lease(now).is_some() {
            return LeaseResponse::Held {
                for_ms: self.admission.leased_until - now,
            };
        }

        self.admission.lease = Some(token);
        self.admission.leased_until = now.saturating_add(ms);
        LeaseResponse::Granted
    }

    /// Caches a loaded row, and consumes the lease identified by `token`.
    ///
    /// The row is rejected if the lease is no longer valid, if its version is at or below the key's [`Floor`], or
    /// if a newer version is already cached.
    pub fn fill(&mut self, now: u64, token: LeaseToken, content: Content<V>) -> FillResponse {
        if !self.is_leased_to(token, now) {
            return FillResponse::Refused(Refusal::Revoked);
        }

        self.admission.lease = None;
        if now < self.admission.floor_until && content.version <= self.admission.floor {
            // An absent row has no version of its own, so it cannot be called older than the floor.
            let is_tie = content.version == self.admission.floor || content.value.is_none();
            return FillResponse::Refused(if is_tie { Refusal::Tie } else { Refusal::Older });
        }

        if self
            .get(now)
            .is_some_and(|cached| content.version < cached.version)
        {
            return FillResponse::Refused(Refusal::Older);
        }

        // From now on, the version of the content keeps older rows out, so the floor is no longer needed.
        self.content = Some(content);
        self.admission.floor_until = 0;
        FillResponse::Stored
    }

    /// Extends the lease identified by `token` so that it lasts at least `ms` milliseconds from `now`. Returns
    /// `false`, and changes nothing, if that lease has expired or was revoked.
    pub fn renew(&mut self, now: u64, token: LeaseToken, ms: u64) -> bool {
        let is_valid = self.is_leased_to(token, now);
        if is_valid {
            self.admission.leased_until = self.admission.leased_until.max(now.saturating_add(ms));
        }
        is_valid
    }

    /// Returns the token of the lease, if one is valid at `now`.
    #[inline]
    pub(crate) fn current_lease(&self, now: u64) -> Option<LeaseToken> {
        self.admission.lease.filter(|_| now < self.admission.leased_until)
    }

    /// Releases the lease if it is still valid.
    pub fn release(&mut self, token: LeaseToken) {
        if self.admission.lease == Some(token) {
            self.admission.lease = None;
        }
    }

    /// Drops the content and revokes the lease. For the next `keep_ms` milliseconds, the slot rejects loaded rows
    /// whose version is at or below `floor`.
    ///
    /// It also rejects rows that are older than the dropped content. If an earlier invalidation set a higher
    /// [`Floor`], the slot keeps the higher one.
    pub fn invalidate(&mut self, now: u64, floor: Floor, keep_ms: u64) {
        let existing = if now < self.admission.floor_until {
            self.admission.floor
        } else {
            Version::ABSENT
        };

        // The invalidation may belong to a write that is older than the content. Dropping the content must
        // not let older rows in, so the floor covers them. Without content, `UNKNOWN` is the lowest floor.
        let below_content = self
            .get(now)
            .map_or(Floor::UNKNOWN, |content| Floor::below(content.version));
        self.content = None;
        self.admission.lease = None;
        self.admission.floor = existing.max(floor.version()).max(below_content.version());
        self.admission.floor_until = self.admission.floor_until.max(now.saturating_add(keep_ms));
    }

    /// Stores `content` unconditionally, without checking for a lease or a recent invalidation. This is how a plain
    /// cache-aside cache behaves.
    pub fn put(&mut self, content: Content<V>) {
        *self = Self {
            content: Some(content),
            ..Self::default()
        };
    }

    /// Returns the time after which the slot can be dropped, because its content, its lease and its [`Floor`] have
    /// all expired.
    pub fn ends_at(&self) -> u64 {
        let content_end = self.content.as_ref().map_or(0, |content| content.expires_at);
        content_end.max(self.admission.ends_at())
    }

    #[inline]
    fn is_leased_to(&self, token: LeaseToken, now: u64) -> bool {
        self.current_lease(now) == Some(token)
    }
}
