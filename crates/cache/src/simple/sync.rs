//! [`SyncCache`], an in-memory [`SimpleCache`] for code that is not async.
//!
//! The methods of an in-memory cache fail only after `close`. This type cannot be closed, so it ignores their errors.

use std::{borrow::Borrow, convert::Infallible, fmt, hash::Hash, sync::Arc};

use super::{Location, SimpleBuilder, SimpleCache, blocking, memory::MemoryEntries};
use crate::Stats;

/// An in-memory key-value cache for code that is not async. It needs no runtime.
///
/// As with [`SimpleCache`], concurrent misses of a key share one load, and a load that is already running cannot undo
/// an invalidation. Clones share all state.
///
/// You can also use it inside a runtime, but a call that runs a load or waits for one **blocks its thread**.
///
/// Values are cloned under a lock, so wrap large ones in an [`Arc`]. The `Clone`, `Eq`, `Hash` and `Drop`
/// implementations of keys and values must not use the cache that contains them.
///
/// ```
/// use cache::SyncCache;
/// use std::time::Duration;
///
/// let lengths: SyncCache<String, usize> = SyncCache::builder()
///     .max_capacity(10_000)
///     .time_to_live(Duration::from_mins(5))
///     .build_sync();
///
/// assert_eq!(lengths.get_or_insert_with("ann", || "ann".len()), 3);
/// assert_eq!(lengths.get("ann"), Some(3));
/// ```
pub struct SyncCache<K, V>(pub(super) SimpleCache<K, V>);

impl<K, V> SyncCache<K, V>
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
{
    /// Creates a cache that holds at most `max_capacity` entries, each for an hour. See
    /// [`SimpleBuilder::time_to_live`] for other lifetimes.
    #[must_use]
    pub fn new(max_capacity: u64) -> Self {
        Self(SimpleCache::new(max_capacity))
    }

    /// Returns a builder, which lets you set an expiry or a weight limit. Finish with
    /// [`build_sync`](SimpleBuilder::build_sync).
    pub fn builder() -> SimpleBuilder<K, V> {
        SimpleBuilder::new()
    }

    /// Returns the value of `key` if it is cached. This does not wait for a running load.
    #[inline]
    pub fn get<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        self.memory().get_now(key)
    }

    /// Returns the cached value of `key`, or runs `load` on this thread and caches its value.
    ///
    /// Concurrent callers block until that load ends, and share its result. One of them runs its own `load` if the
    /// first one panics or exceeds the [`load_timeout`](SimpleBuilder::load_timeout). A panic reaches only the caller
    /// whose load panicked.
    ///
    /// `load` may itself use the cache. If such a nested call would deadlock by waiting for the outer load, it
    /// bypasses the cache and runs its own load. This does not cover a call that `load` hands to another thread, which
    /// waits for the `load_timeout`.
    ///
    /// # Errors
    ///
    /// Returns the error from `load`, or from the shared load that this call waited for. Errors are not cached.
    ///
    /// If the shared load fails with an error type other than `E`, this call tries again, as it does after a panic.
    /// After two such failures, it runs `load` without waiting for other callers.
    #[inline]
    pub fn try_get_with<Q, E>(&self, key: &Q, load: impl FnOnce() -> Result<V, E>) -> Result<V, Arc<E>>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ToOwned<Owned = K> + ?Sized,
        E: Send + Sync + 'static,
    {
        let loading = &mut None;
        if let Some(value) = self.memory().get_or_begin(key, loading) {
            return Ok(value);
        }

        let load = || load().map_err(Arc::new);
        self.0.inner.complete_blocking(key, loading, load)
    }

    /// Like [`try_get_with`](Self::try_get_with), for a `load` that cannot fail.
    #[doc(alias = "get_with")]
    #[inline]
    pub fn get_or_insert_with<Q>(&self, key: &Q, load: impl FnOnce() -> V) -> V
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ToOwned<Owned = K> + ?Sized,
    {
        let loaded = self.try_get_with(key, || Ok::<V, Infallible>(load()));
        loaded.unwrap_or_else(|never| match *never {})
    }

    /// Caches `value` under `key`, replacing any existing entry. A load that is already running cannot overwrite it.
    ///
    /// **Do not insert rows that you have read**, because that can undo an invalidation. See [`SimpleCache::insert`].
    pub fn insert(&self, key: K, value: V) {
        self.memory().insert_now(key, value);
    }

    /// Removes the entry for `key`, and prevents loads that are already running from caching their values.
    pub fn invalidate<Q: ToOwned<Owned = K> + ?Sized>(&self, key: &Q)
    where
        K: Borrow<Q>,
    {
        drop(blocking::run(self.0.invalidate(key)));
    }

    /// Removes all entries, and prevents loads that are already running from caching their values.
    pub fn invalidate_all(&self) {
        drop(blocking::run(self.0.invalidate_all()));
    }

    /// Removes the entries for which `matches` returns `true`. Loads that are already running do not cache their
    /// values, **whatever their key**. See [`SimpleCache::invalidate_if`].
    pub fn invalidate_if(&self, matches: impl FnMut(&K, &V) -> bool) {
        drop(self.0.invalidate_if(matches));
    }

    /// Returns a copy of the unexpired entries, in no particular order. See [`SimpleCache::to_vec`].
    #[must_use]
    pub fn to_vec(&self) -> Vec<(K, V)> {
        self.0.to_vec().unwrap_or_default()
    }

    /// Frees all expired values, and returns the number of entries, including those kept for
    /// [`stale_if_error`](SimpleBuilder::stale_if_error). This may visit every entry.
    #[must_use]
    pub fn entry_count(&self) -> u64 {
        blocking::run(self.0.entry_count()).unwrap_or_default()
    }

    /// Returns the counters of this cache and its clones.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.0.stats()
    }

    #[inline]
    fn memory(&self) -> &MemoryEntries<K, V> {
        match &self.0.inner.location {
            Location::Memory(memory) => memory,
            #[cfg(feature = "redis")]
            Location::Redis(_) => unreachable!("`build_sync` creates a cache in memory"),
        }
    }
}

impl<K, V> Clone for SyncCache<K, V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K, V> fmt::Debug for SyncCache<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SyncCache").finish_non_exhaustive()
    }
}
