//! How long the entries of a [`SimpleCache`](super::SimpleCache) are kept.

use std::{sync::Arc, time::Duration};

use crate::memory::millis_rounded_down;

/// Limits the harm of an invalidation that was cancelled, lost with its process, or made in another one.
const DEFAULT_TIME_TO_LIVE: Duration = Duration::from_hours(1);

/// Returns the lifetime of an entry.
pub(super) type Lifetime<K, V> = Arc<dyn Fn(&K, &V) -> Duration + Send + Sync>;

/// The method of [`SimpleBuilder`](super::SimpleBuilder) with the same name documents each setting.
#[derive(Clone)]
pub(super) struct Expiry<K, V> {
    pub(super) time_to_live: Option<Duration>,
    pub(super) time_to_idle: Option<Duration>,
    pub(super) expire_after: Option<Lifetime<K, V>>,
    /// Returns [`Duration::MAX`] for a value that was found.
    pub(super) negative_ttl: Option<Lifetime<K, V>>,
    pub(super) stale_if_error: Duration,
}

/// How long an entry is kept.
#[derive(Clone, Copy)]
pub(super) struct Lifetimes {
    /// The time until it expires if it is not read. Each read postpones that by the time to idle.
    pub(super) keep_ms: u64,
    /// The time until it expires however often it is read. This includes the time in which its value is stale.
    pub(super) limit_ms: u64,
}

impl<K, V> Expiry<K, V> {
    pub(super) const NEVER: Self = Self {
        time_to_live: None,
        time_to_idle: None,
        expire_after: None,
        negative_ttl: None,
        stale_if_error: Duration::ZERO,
    };

    /// Sets the default time to live, unless the user has chosen lifetimes. A time to idle is no such choice, because
    /// it never ends a popular entry.
    pub(super) fn apply_default(&mut self) {
        if self.expire_after.is_none() {
            self.time_to_live.get_or_insert(DEFAULT_TIME_TO_LIVE);
        }
    }

    pub(super) fn is_never(&self) -> bool {
        self.time_to_live.is_none_or(|ttl| ttl == Duration::MAX)
            && self.time_to_idle.is_none()
            && self.expire_after.is_none()
            && self.negative_ttl.is_none()
    }

    /// Returns the lifetimes of all entries, unless they depend on the entry.
    pub(super) fn fixed_lifetimes(&self) -> Option<Lifetimes> {
        let is_fixed = self.expire_after.is_none() && self.negative_ttl.is_none();
        is_fixed.then(|| self.lifetimes_within(Duration::MAX))
    }

    pub(super) fn lifetimes(&self, key: &K, value: &V) -> Lifetimes {
        let own = [&self.expire_after, &self.negative_ttl].into_iter().flatten();
        let shortest = own.map(|lifetime| lifetime(key, value)).min();
        self.lifetimes_within(shortest.unwrap_or(Duration::MAX))
    }

    fn lifetimes_within(&self, own: Duration) -> Lifetimes {
        let lifetime = self.time_to_live.map_or(own, |ttl| ttl.min(own));
        let limit_ms = millis_rounded_down(lifetime.saturating_add(self.stale_if_error));
        let keep_ms = limit_ms.min(self.time_to_idle.map_or(limit_ms, millis_rounded_down));
        Lifetimes { keep_ms, limit_ms }
    }
}
