//! How long the entries of a [`SimpleCache`](super::SimpleCache) are kept.

use std::{sync::Arc, time::Duration};

use crate::{Version, backend::Fill, memory::millis_rounded_down};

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

impl<K, V> Expiry<K, V> {
    pub(super) const NEVER: Self = Self {
        time_to_live: None,
        time_to_idle: None,
        expire_after: None,
        negative_ttl: None,
        stale_if_error: Duration::ZERO,
    };

    pub(super) const fn is_never(&self) -> bool {
        self.time_to_live.is_none()
            && self.time_to_idle.is_none()
            && self.expire_after.is_none()
            && self.negative_ttl.is_none()
    }

    /// Returns the [`fresh_ms`](crate::backend::Entry::fresh_ms) up to which an entry has outlived its lifetime, and is
    /// kept only for failed loads.
    pub(super) fn stale_ms(&self) -> i64 {
        millis_rounded_down(self.stale_if_error).cast_signed()
    }

    /// Returns the entry for `value`. `keep` is the time to idle, by which each read postpones the expiry.
    /// Stores never postpone it beyond `fresh`, so that includes the time in which the value is stale.
    pub(super) fn to_fill(&self, key: &K, value: V) -> Fill<V> {
        let mut lifetime = self.time_to_live.unwrap_or(Duration::MAX);
        for limit in [&self.expire_after, &self.negative_ttl].into_iter().flatten() {
            lifetime = lifetime.min(limit(key, &value));
        }

        let fresh = lifetime.saturating_add(self.stale_if_error);
        Fill {
            value: Some(value),
            // Values have no versions. The highest one is never refused as too old, so the lease alone
            // decides.
            version: Version::MAX,
            fresh,
            keep: self.time_to_idle.map_or(fresh, |idle| idle.min(fresh)),
            load_time: Duration::ZERO,
        }
    }
}
