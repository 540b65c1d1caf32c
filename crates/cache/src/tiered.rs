//! Copies in memory in front of a shared store.
//!
//! The copies form a second cache, whose source is the shared store. They follow the same
//! [rule](crate::slot). The *lease* of a copy, the right to store it, is taken before the shared store is
//! queried. An invalidation that arrives in the meantime revokes it. It also leaves a *floor*, a version that
//! later copies must exceed.
//!
//! The invalidations of other processes arrive by a subscription. While it is down, any copy may be stale, so
//! all copies are dropped and none is used.
//!
//! With [`TieredBuilder::stale_if_error`], copies that may no longer be used are kept for a while. Only a read
//! for which the shared store has failed gets one.

use std::{
    borrow::Borrow,
    fmt,
    hash::Hash,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::Result;
use clock::{Clock, CoarseClock};
use tokio::{runtime::Handle, task::JoinHandle};

pub use self::builder::TieredBuilder;
use crate::{
    Ack, Acks, ErrorKind, Floor, Key, Memory, MemoryStats, Store,
    backend::{
        Capability, Entry, Fill, FillResponse, InvalidationEvent, InvalidationSource, InvalidationStream,
        LeaseRequest, LeaseResponse, LeaseToken, Namespace,
    },
    memory::millis_rounded_down,
    rng::SeededRng,
};

mod builder;

/// A two-level store that keeps local, in-memory copies of the entries in a shared store such as Redis.
///
/// ```no_run
/// # #[cfg(feature = "redis")]
/// # async fn example(redis: cache::backends::Redis) -> cache::Result<()> {
/// use std::time::Duration;
///
/// use cache::{RedisStore, Tiered};
///
/// // Up to 10,000 copies, each for at most 10 seconds. Pass the store to `Cache::builder`.
/// let store = Tiered::new(RedisStore::<u64, String>::new(redis), 10_000, Duration::from_secs(10))?;
/// # Ok(())
/// # }
/// ```
///
/// An invalidation reaches other processes when its message arrives, or at the latest when their copies
/// expire. `Ack` works as it does on the shared store. To clear a cache on Redis with all its copies, call
/// `store().shared().clear()`.
pub struct Tiered<K: Key, V: Clone + Send + Sync + 'static, T, C: Clock = CoarseClock> {
    copies: Arc<LocalCopies<K, V, C>>,
    shared: T,
    /// The maximum age of a copy.
    max_age: Duration,
    /// Draws the tokens of leases.
    rng: SeededRng,
    /// The task that applies invalidations to the copies.
    subscriber: JoinHandle<()>,
}

/// The copies, which the task that receives the invalidations shares.
pub(crate) struct LocalCopies<K, V, C = CoarseClock> {
    memory: Memory<K, LocalCopy<V>, C>,
    /// How long a copy is kept beyond its end, for reads that the shared store fails.
    stale_ms: u64,
    subscribed: AtomicBool,
    subscriptions_lost: AtomicU64,
}

/// A copy of an entry. It also has the `fresh_until` that identifies the content in the shared store.
#[derive(Clone, Debug)]
struct LocalCopy<V> {
    value: Option<V>,
    fresh_until: u64,
}

/// The lease of a copy. Dropping it releases the lease, or a read that is dropped would keep the next ones from
/// storing a copy.
struct CopyLease<'a, K: Key, V: Clone, C: Clock> {
    copies: &'a LocalCopies<K, V, C>,
    key: &'a K,
    token: LeaseToken,
}

impl<K: Key, V: Clone, C: Clock> Drop for CopyLease<'_, K, V, C> {
    fn drop(&mut self) {
        // After a fill, this changes nothing.
        self.copies.memory.release_now(self.key, self.token);
    }
}

/// How long the floor of an invalidated copy lasts. Reads of the shared store that began before the
/// invalidation have finished by then.
const FLOOR_DURATION: Duration = Duration::from_secs(3);
/// How long the lease of a copy lasts. A response of the shared store that takes longer is not copied.
const LEASE_DURATION: Duration = Duration::from_secs(3);

impl<K: Key, V: Clone + Send + Sync + 'static, T: Store<K, V> + InvalidationSource<K>> Tiered<K, V, T> {
    /// Creates a store that keeps up to `capacity` local copies of the entries in `shared`, each for at most `ttl`.
    /// If an invalidation message is silently lost, a copy can be stale for up to `ttl`. Requires a Tokio runtime.
    ///
    /// # Errors
    ///
    /// Returns [`Config`](ErrorKind::Config) if `capacity` is zero, and [`Closed`](ErrorKind::Closed) if `shared`
    /// is closed. Also fails if `shared` cannot publish invalidations.
    pub fn new(shared: T, capacity: usize, ttl: Duration) -> Result<Self> {
        Self::builder(shared, capacity, ttl).build()
    }

    /// Returns a builder that takes the same arguments as [`new`](Self::new). Use it to limit the copies by weight,
    /// or to serve them during an outage.
    pub fn builder(shared: T, capacity: usize, ttl: Duration) -> TieredBuilder<K, V, T> {
        TieredBuilder::new(shared, capacity, ttl)
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, T: Store<K, V> + InvalidationSource<K>, C: Clock>
    Tiered<K, V, T, C>
{
    fn with_memory(
        memory: Memory<K, LocalCopy<V>, C>,
        shared: T,
        ttl: Duration,
        stale_if_error: Duration,
    ) -> Result<Self> {
        let events = shared.listen()?;
        let copies = Arc::new(LocalCopies {
            memory,
            stale_ms: millis_rounded_down(stale_if_error),
            subscribed: AtomicBool::new(false),
            subscriptions_lost: AtomicU64::new(0),
        });

        let runtime = Handle::try_current().map_err(|error| {
            let message = "local copies require a Tokio runtime";
            crate::Error::new(ErrorKind::Config, "tiered", "build", message).with_source(error)
        })?;
        let subscriber = runtime.spawn(apply_invalidations(Arc::clone(&copies), events));

        Ok(Self {
            copies,
            shared,
            max_age: ttl,
            rng: SeededRng::new(),
            subscriber,
        })
    }

    /// Returns the size and counters of the in-memory tier that holds the local copies.
    pub fn stats(&self) -> MemoryStats {
        self.copies.memory.stats()
    }

    /// Returns whether the subscription to invalidations is active. Local copies are not used while it is down.
    pub fn is_subscribed(&self) -> bool {
        self.copies.subscribed.load(Ordering::Acquire)
    }

    /// Returns how many times the subscription was lost. Each loss invalidates all local copies.
    pub fn subscriptions_lost(&self) -> u64 {
        self.copies.subscriptions_lost.load(Ordering::Relaxed)
    }

    /// Returns the shared store.
    pub fn shared(&self) -> &T {
        &self.shared
    }

    /// Returns the copies, for reads that need no future.
    #[cfg(feature = "redis")]
    pub(crate) fn copies(&self) -> Arc<LocalCopies<K, V, C>> {
        Arc::clone(&self.copies)
    }

    /// Returns the copy of `key`, or else what `read_shared` finds in the shared store.
    pub(crate) async fn get_by<F>(&self, key: &K, read_shared: impl FnOnce() -> F) -> Result<Option<Entry<V>>>
    where
        F: Future<Output = Result<Option<Entry<V>>>>,
    {
        if let Some(copy) = self.copies.get(key) {
            return Ok(unwrap_copy(copy));
        }

        // Take the lease before the query, so that a later invalidation prevents the response from being
        // copied.
        let lease = self.lease_copy(key);
        let response = read_shared().await;
        self.finish_read(key, lease, response)
    }

    /// Requests the lease of a copy. Returns `None` if it is not granted, or the subscription is down.
    fn lease_copy<'a>(&'a self, key: &'a K) -> Option<CopyLease<'a, K, V, C>> {
        let request = LeaseRequest {
            token: self.rng.token(),
            ttl: LEASE_DURATION,
            seen: None,
        };
        self.copies.try_lease(key, request).then(|| CopyLease {
            copies: &self.copies,
            key,
            token: request.token,
        })
    }

    /// Ends the lease of a copy, and stores the copy if the shared store had an entry. Returns the result of the
    /// read.
    fn finish_read(
        &self,
        key: &K,
        lease: Option<CopyLease<'_, K, V, C>>,
        response: Result<Option<Entry<V>>>,
    ) -> Result<Option<Entry<V>>> {
        if let (Some(lease), Ok(Some(entry))) = (lease, &response) {
            self.store_copy(key, lease.token, entry);
        }

        match response {
            Err(error) if error.kind() != ErrorKind::Closed => {
                self.copies.get_stale(key).map(Some).ok_or(error)
            }
            response => response,
        }
    }

    /// Stores a copy of `entry`, which was read under the lease of `token`.
    fn store_copy(&self, key: &K, token: LeaseToken, entry: &Entry<V>) {
        // `fresh_ms` is negative for a stale entry, whose copy is stale at once.
        let fresh = Duration::from_millis(u64::try_from(entry.fresh_ms).unwrap_or_default());
        // The copy must not outlive the entry, which expires in `expires_ms`.
        let keep = self.max_age.min(Duration::from_millis(entry.expires_ms));
        let copy = LocalCopy {
            value: entry.value.clone(),
            fresh_until: entry.fresh_until,
        };
        let load_time = Duration::from_millis(entry.load_ms.into());

        let fill = Fill {
            value: Some(copy),
            version: entry.version,
            fresh,
            keep: keep + Duration::from_millis(self.copies.stale_ms),
            load_time,
        };
        // The fill is refused if an invalidation has revoked the lease. There is no copy then, which is as
        // intended.
        self.copies.memory.fill_now(key, token, fill);
    }
}

/// Returns the entry that the copy represents. The value and `fresh_until` are those of the shared store,
/// which the copy carries. The other fields are those of the copy's own entry in memory.
fn unwrap_copy<V>(copy: Entry<LocalCopy<V>>) -> Option<Entry<V>> {
    let LocalCopy { value, fresh_until } = copy.value?;
    Some(Entry {
        value,
        version: copy.version,
        fresh_ms: copy.fresh_ms,
        expires_ms: copy.expires_ms,
        fresh_until,
        load_ms: copy.load_ms,
    })
}

/// Applies the published invalidations to the copies.
async fn apply_invalidations<K: Key, V: Clone + Send + Sync + 'static, C: Clock>(
    copies: Arc<LocalCopies<K, V, C>>,
    mut events: Box<dyn InvalidationStream<K>>,
) {
    let guard = SubscriberGuard(copies);
    let copies = &guard.0;

    while let Some(event) = events.next().await {
        match event {
            InvalidationEvent::Invalidated { key, floor } => {
                copies.memory.invalidate_now(&key, floor, FLOOR_DURATION);
            }
            InvalidationEvent::Subscribed => {
                // The subscription is active. A running read may have begun before that, and missed an
                // invalidation. Clearing also revokes its lease, so that it stores no copy.
                copies.clear();
                copies.subscribed.store(true, Ordering::Release);
            }
            InvalidationEvent::Lost => copies.disable(),
        }
    }
}

/// Stops the use of copies when the task that receives the invalidations ends for any reason.
struct SubscriberGuard<K: Key, V: Clone + Send + Sync + 'static, C: Clock>(Arc<LocalCopies<K, V, C>>);

impl<K: Key, V: Clone + Send + Sync + 'static, C: Clock> Drop for SubscriberGuard<K, V, C> {
    fn drop(&mut self) {
        self.0.disable();
        self.0.clear();
    }
}

impl<K: Clone + Eq + Hash, V: Clone, C: Clock> LocalCopies<K, V, C> {
    /// Returns the value of the copy of `key`, if it may be used and its `fresh_ms` is above `stale_ms`.
    #[cfg(feature = "redis")]
    #[inline]
    pub(crate) fn value<Q: Eq + Hash + ?Sized>(&self, key: &Q, stale_ms: i64) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let copy = self.get(key).filter(|copy| copy.fresh_ms > stale_ms)?.value?;
        copy.value
    }

    /// Drops all copies.
    pub(crate) fn clear(&self) {
        self.memory.clear();
    }

    /// Stops the use of copies, because invalidations may be missed.
    fn disable(&self) {
        let was_subscribed = self.subscribed.swap(false, Ordering::AcqRel);
        if was_subscribed {
            self.subscriptions_lost.fetch_add(1, Ordering::Relaxed);
        }

        if self.stale_ms == 0 {
            self.memory.clear();
        }
    }

    fn try_lease(&self, key: &K, request: LeaseRequest) -> bool {
        if !self.subscribed.load(Ordering::Acquire) {
            return false;
        }

        let response = match self.memory.lease_now(key, request) {
            // The copy has ended, and is to be replaced.
            LeaseResponse::Filled(copy) if copy.expires_ms <= self.stale_ms => {
                let seen = Some(copy.fresh_until);
                self.memory.lease_now(key, LeaseRequest { seen, ..request })
            }
            response => response,
        };
        matches!(response, LeaseResponse::Granted)
    }

    /// Returns the copy of `key` for a read that the shared store has failed, as an entry that has expired.
    fn get_stale(&self, key: &K) -> Option<Entry<V>> {
        if self.stale_ms == 0 {
            return None;
        }

        let entry = unwrap_copy(self.memory.get_now(key)?)?;
        Some(Entry {
            fresh_ms: entry.fresh_ms.min(0),
            expires_ms: 0,
            ..entry
        })
    }

    fn get<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<Entry<LocalCopy<V>>>
    where
        K: Borrow<Q>,
    {
        if !self.subscribed.load(Ordering::Acquire) {
            return None;
        }

        let mut copy = self.memory.get_now(key)?;
        copy.expires_ms = copy.expires_ms.saturating_sub(self.stale_ms);
        (copy.expires_ms > 0).then_some(copy)
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, T: Store<K, V> + InvalidationSource<K>, C: Clock> Store<K, V>
    for Tiered<K, V, T, C>
{
    fn capability(&self) -> Capability {
        Capability {
            backend: "tiered",
            // Invalidations arrive from other processes, whatever the store below says of itself.
            shared: true,
            ..self.shared.capability()
        }
    }

    async fn get(&self, key: &K) -> Result<Option<Entry<V>>> {
        self.get_by(key, || self.shared.get(key)).await
    }

    async fn get_many(&self, keys: &[K]) -> Vec<Result<Option<Entry<V>>>> {
        let mut results = Vec::with_capacity(keys.len());
        let mut missing_indices = Vec::new();
        for (index, key) in keys.iter().enumerate() {
            let entry = self.copies.get(key).and_then(unwrap_copy);
            if entry.is_none() {
                missing_indices.push(index);
            }
            // For a key without a copy, this is a placeholder that the shared store's response replaces.
            results.push(Ok(entry));
        }

        if missing_indices.is_empty() {
            return results;
        }

        // As in `get`, take the leases before the query.
        let missing_keys: Vec<K> = missing_indices.iter().map(|index| keys[*index].clone()).collect();
        let leases: Vec<_> = missing_keys.iter().map(|key| self.lease_copy(key)).collect();
        let responses = self.shared.get_many(&missing_keys).await;

        for ((index, lease), response) in missing_indices.into_iter().zip(leases).zip(responses) {
            results[index] = self.finish_read(&keys[index], lease, response);
        }

        results
    }

    async fn lease(&self, key: &K, request: LeaseRequest) -> Result<LeaseResponse<Entry<V>>> {
        let leased = self.shared.lease(key, request).await?;
        if let LeaseResponse::Filled(_) = leased {
            // No lease is granted, since another caller has filled the entry. That entry is newer than the
            // copy.
            self.copies.memory.remove_now(key);
        }
        Ok(leased)
    }

    async fn fill(&self, key: &K, token: LeaseToken, fill: Fill<V>) -> Result<FillResponse> {
        let filled = self.shared.fill(key, token, fill).await;

        // Any copy is outdated now. The next reader creates a new one, under a lease of its own.
        self.copies.memory.remove_now(key);
        filled
    }

    async fn renew(&self, key: &K, token: LeaseToken, ttl: Duration) -> Result<bool> {
        self.shared.renew(key, token, ttl).await
    }

    async fn current_lease(&self, key: &K) -> Result<Option<LeaseToken>> {
        self.shared.current_lease(key).await
    }

    fn unreadable_entries(&self) -> u64 {
        self.shared.unreadable_entries()
    }

    fn namespace(&self) -> Option<Namespace> {
        self.shared.namespace()
    }

    async fn release(&self, key: &K, token: LeaseToken) -> Result<()> {
        self.shared.release(key, token).await
    }

    async fn invalidate(&self, key: &K, floor: Floor, keep: Duration, ack: Ack) -> Result<Acks> {
        let acks = self.shared.invalidate(key, floor, keep, ack).await;

        // Invalidate the copy after the shared store; otherwise a read in between would copy the old entry
        // again. Do this even if the shared store has failed.
        self.copies.memory.invalidate_now(key, floor, FLOOR_DURATION);
        acks
    }

    async fn put(&self, key: &K, fill: Fill<V>) -> Result<()> {
        let put = self.shared.put(key, fill).await;
        self.copies.memory.remove_now(key);
        put
    }

    async fn remove(&self, key: &K) -> Result<()> {
        let removed = self.shared.remove(key).await;
        self.copies.memory.remove_now(key);
        removed
    }

    async fn health(&self) -> Result<()> {
        self.shared.health().await
    }

    async fn close(&self) -> Result<()> {
        self.subscriber.abort();
        self.copies.disable();
        self.copies.clear();
        self.shared.close().await
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, T, C: Clock> Drop for Tiered<K, V, T, C> {
    fn drop(&mut self) {
        self.subscriber.abort();
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, T: fmt::Debug, C: Clock> fmt::Debug for Tiered<K, V, T, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Tiered")
            .field("shared", &self.shared)
            .field("ttl", &self.max_age)
            .finish_non_exhaustive()
    }
}
