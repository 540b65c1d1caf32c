//! The names of earlier releases, which keep working. Each forwards to its replacement.

use std::{hash::Hash, time::Duration};

use crate::{
    Ack, Builder, Cache, Capability, Clock, Key, LeaseRequest, Memory, MemoryBuilder, Result, Source, Store,
    Tiered,
};
#[doc(hidden)]
pub use crate::{
    FillResponse as Filled, InvalidationEvent as Announcement, InvalidationSource as Announce,
    InvalidationStream as Announcements, LeaseResponse as Leased, LeaseToken as Token, StaleRisk as Gap,
};

#[doc(hidden)]
#[deprecated(since = "0.1.1", note = "use `backend::LeaseRequest`")]
pub type Wish = LeaseRequest;

impl Capability {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `supports`")]
    #[must_use]
    pub const fn gives(&self, ack: Ack) -> bool {
        self.supports(ack)
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, S: Source<K, V>, T: Store<K, V>> Cache<K, V, S, T> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `stale_risks`")]
    #[must_use]
    pub fn gaps(&self) -> Vec<Gap> {
        self.stale_risks()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `last_rejection`")]
    #[must_use]
    pub fn not_kept(&self) -> Option<String> {
        self.last_rejection()
    }
}

impl<C: Clock> MemoryBuilder<C> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `max_weight(..).build()`")]
    pub fn build_weighed<K, V>(
        self,
        max_weight: u64,
        weigh: impl Fn(&K, &V) -> usize + Send + Sync + 'static,
    ) -> Result<Memory<K, V, C>>
    where
        K: Clone + Eq + Hash,
        V: Clone,
    {
        self.max_weight(max_weight, weigh).build()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.3", note = "use `max_weight(..).build()`")]
    pub fn build_with_weigher<K, V>(
        self,
        max: u64,
        weigh: impl Fn(&K, &V) -> usize + Send + Sync + 'static,
    ) -> Result<Memory<K, V, C>>
    where
        K: Clone + Eq + Hash,
        V: Clone,
    {
        self.max_weight(max, weigh).build()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.3", note = "use `max_capacity`")]
    #[must_use]
    pub fn capacity(self, entries: usize) -> Self {
        self.max_capacity(entries)
    }
}

impl<S, T> Builder<S, T> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.3", note = "use `time_to_live`")]
    pub const fn ttl(self, ttl: Duration) -> Self {
        self.time_to_live(ttl)
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, T: Store<K, V> + Announce<K>, C: Clock> Tiered<K, V, T, C> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `is_subscribed`")]
    pub fn is_linked(&self) -> bool {
        self.is_subscribed()
    }

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `subscriptions_lost`")]
    pub fn links_lost(&self) -> u64 {
        self.subscriptions_lost()
    }
}

#[cfg(feature = "redis")]
impl<C> crate::RedisBuilder<C> {
    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `publish_invalidations`")]
    #[must_use]
    pub fn announce(self, publishes: bool) -> Self {
        self.publish_invalidations(publishes)
    }
}

/// The old names in [`crate::redis`].
#[cfg(feature = "redis")]
pub(crate) mod in_redis {
    use crate::{Floor, Key};

    #[doc(hidden)]
    #[deprecated(since = "0.1.1", note = "use `decode_invalidation`")]
    #[must_use]
    pub fn decode_announcement<K: Key>(message: &[u8]) -> Option<(K, Floor)> {
        crate::redis::decode_invalidation(message)
    }
}
