//! The entries of a [`SimpleCache`](super::SimpleCache) on Redis, with or without copies in memory.
//!
//! They are kept by a [`Cache`] without a source. It provides the *leases* (the right to fill an entry, which
//! an invalidation revokes), and retries failed invalidations.

use std::{
    borrow::Borrow, convert::Infallible, future::pending, hash::Hash, ops::Range, sync::Arc, time::Duration,
};

use backends::{Error, ErrorKind, Name, Redis, Result};
use tokio::time::Instant;

pub(super) use self::lead::lead;
use super::{
    SimpleBuilder,
    entries::{BoxLease, Entries, Leading, Lease, Lookup},
    expiry::{Expiry, Lifetimes},
    watches::Watches,
};
use crate::{
    Cache, Codec, Floor, Key, Reads, RedisStore, Row, Source, Store, Tiered, Version, WriteError,
    backend::{BoxFuture, Entry, Fill},
    builder::MAX_DURATION,
    cache::{Inner, RUNTIME_ENDED},
    flights::{Arrival, Leader, Role},
    load::{self, LeaseOutcome, run_to_completion},
    memory::millis_rounded_down,
    redis::ReadLease,
    rejections::Rejections,
    stats::Counters,
    tiered::LocalCopies,
};

mod lead;

/// The usual duration of a lease, which is how long a dead process delays the others.
const LEASE: Duration = Duration::from_secs(3);
/// The shortest time that a store measures.
const MIN_DURATION: Duration = Duration::from_millis(1);

pub(super) struct RedisEntries<K, V> {
    server: Box<dyn ServerEntries<K, V>>,
    copies: Option<Arc<LocalCopies<K, V>>>,
    /// See [`Expiry::stale_ms`].
    stale_ms: i64,
}

impl<K: Key, V: Clone + Send + Sync + 'static> RedisEntries<K, V> {
    /// Opens the entries. This takes the weight limit out of `settings`.
    pub(super) fn open(
        redis: Redis,
        name: Name<'_>,
        codec: impl Codec<V>,
        settings: &mut SimpleBuilder<K, V>,
    ) -> Result<Self> {
        let stale_ms = settings.expiry.stale_ms();

        // The portable form of a name has no slash, so these keys are apart from those of all other names and
        // patterns.
        let builder = RedisStore::<K, V>::builder().prefix(format!("{}/cache", name.portable()));
        // Each `put` is published, so that other processes drop their copies of the replaced value.
        let store = builder.codec(codec).build::<K, V>(redis).publishing_puts();

        let Some(max_age) = settings.local_copies.filter(|_| settings.max_capacity > 0) else {
            return Ok(Self {
                server: Box::new(Server::new(store, None, name, settings)?),
                copies: None,
                stale_ms,
            });
        };

        // An entry expires if it is not read for `time_to_idle`, and the server does not notice reads of a
        // copy. So a copy must end much sooner, which sends the next read to the server.
        let idle = settings.expiry.time_to_idle;
        let max_age = idle.map_or(max_age, |idle| max_age.min(idle / 10));
        let tiered = Tiered::builder(store, settings.max_capacity, max_age)
            .weight_limit(settings.weight_limit.take())
            .stale_if_error(settings.expiry.stale_if_error)
            .build()?;
        let copies = Some(tiered.copies());

        Ok(Self {
            server: Box::new(Server::new(tiered, copies.clone(), name, settings)?),
            copies,
            stale_ms,
        })
    }
}

impl<K: Clone + Eq + Hash, V: Clone> RedisEntries<K, V> {
    /// Returns the value of the copy of `key`, and counts the hit.
    #[inline]
    pub(super) fn get_from_memory<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let copies = self.copies.as_ref()?;
        // A failed invalidation waits for its retry, and may be for this key, whose copy would then be stale.
        // The caller goes on to `Server::read`, which checks the key itself.
        if self.server.has_queued_invalidations() {
            return None;
        }

        let value = copies.value(key, self.stale_ms)?;
        self.server.counters().hits.increment();
        Some(value)
    }

    /// Returns the value of `key` from its copy or from the server.
    pub(super) async fn get<Q: Eq + Hash + ToOwned<Owned = K> + ?Sized>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        if let Some(value) = self.get_from_memory(key) {
            return Some(value);
        }

        match self.server.get(&key.to_owned(), false).await {
            Lookup::Hit(value) => Some(value),
            Lookup::Miss(_) | Lookup::Leased(_) => None,
        }
    }

    pub(super) fn entries(&self) -> &dyn Entries<K, V> {
        &*self.server
    }
}

/// Hides the types of the codec and the store.
pub(super) trait ServerEntries<K: Clone + Eq + Hash, V: Clone>: Entries<K, V> {
    fn has_queued_invalidations(&self) -> bool;

    /// Requests the lease for the key of a flight.
    fn lease<'a>(&'a self, leader: &'a Leader<K, V>) -> BoxFuture<'a, LeaseOutcome<BoxLease<'a, V>, V>>;
}

/// A [`RedisStore`], or a [`Tiered`] store around one.
trait ServerStore<K, V>: Store<K, V> {
    type Codec: Codec<V>;

    fn redis(&self) -> &RedisStore<K, V, Self::Codec>;

    /// Reads like [`Store::get`]. If the key does not exist, the read may take `lease`.
    fn read(
        &self,
        key: &K,
        lease: Option<ReadLease<'_>>,
    ) -> impl Future<Output = Result<Option<Entry<V>>>> + Send;
}

impl<K: Key, V: Send + Sync + 'static, C: Codec<V>> ServerStore<K, V> for RedisStore<K, V, C> {
    type Codec = C;

    fn redis(&self) -> &Self {
        self
    }

    async fn read(&self, key: &K, lease: Option<ReadLease<'_>>) -> Result<Option<Entry<V>>> {
        self.get_or_lease(key, lease).await
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, C: Codec<V>> ServerStore<K, V>
    for Tiered<K, V, RedisStore<K, V, C>>
{
    type Codec = C;

    fn redis(&self) -> &RedisStore<K, V, C> {
        self.shared()
    }

    async fn read(&self, key: &K, lease: Option<ReadLease<'_>>) -> Result<Option<Entry<V>>> {
        self.get_by(key, || self.shared().get_or_lease(key, lease)).await
    }
}

/// Entries in the store `T`.
struct Server<K: Key, V, T> {
    cache: Arc<Inner<K, V, NoSource, T>>,
    copies: Option<Arc<LocalCopies<K, V>>>,
    expiry: Expiry<K, V>,
    watches: Arc<Watches<K>>,
}

impl<K: Key, V: Clone + Send + Sync + 'static, T: ServerStore<K, V>> Server<K, V, T> {
    fn new(
        store: T,
        copies: Option<Arc<LocalCopies<K, V>>>,
        name: Name<'_>,
        settings: &SimpleBuilder<K, V>,
    ) -> Result<Self> {
        // The lease of a dead process has to end before the others give up, or all of them would load at once.
        let lease = (settings.load_timeout / 2).clamp(MIN_DURATION, LEASE);
        // `floor` sets how long the cache refuses old versions of a row after an invalidation. These values
        // have no versions, so it can be short. For the same reason, invalidations below pass
        // `Floor::UNKNOWN`.
        let Cache { inner: cache } = Cache::builder(NoSource, store)
            .name(name.as_str())
            .lease(lease)
            .load_timeout(settings.load_timeout.max(MIN_DURATION))
            .floor(MIN_DURATION)
            .build()?;

        Ok(Self {
            cache,
            copies,
            expiry: settings.expiry.clone(),
            watches: Arc::new(Watches::new()),
        })
    }

    fn redis(&self) -> &RedisStore<K, V, T::Codec> {
        self.cache.store.redis()
    }

    async fn read<'a>(&'a self, key: &'a K, will_load: bool) -> Result<Lookup<'a, V>> {
        // An invalidation has not reached the server yet, so its entry cannot be trusted.
        if self.cache.retry_queue.contains(key) {
            return Ok(Lookup::Miss(None));
        }

        // A caller that will wait for the load of another one has no use for the lease.
        let takes_lease = will_load && !self.cache.flights.is_loading(key);
        let mut lease = takes_lease.then(|| self.cache.lease_for_read(key));

        let request = lease.as_mut().map(load::Lease::for_read);
        let Some(entry) = self.cache.store.read(key, request).await? else {
            return Ok(match lease.filter(load::Lease::is_granted) {
                Some(lease) => Lookup::Leased(self.boxed_lease(lease, key)),
                None => Lookup::Miss(None),
            });
        };

        // Only a copy that stands in for a failed server has expired. It keeps the reads off the database.
        if entry.expires_ms == 0 {
            // `fresh_ms` already includes the time in which an old value may be served.
            if entry.fresh_ms < 0 {
                self.cache.counters.store_errors.increment();
                return Ok(Lookup::Miss(None));
            }

            self.cache.counters.stale_hits.increment();
            return Ok(entry.value.map_or(Lookup::Miss(None), Lookup::Hit));
        }

        if let Some(idle) = self.expiry.time_to_idle
            && needs_touch(&entry, idle)
        {
            let touched = self.redis().touch(key, idle).await;
            // The value is valid anyway, so the failure is only counted.
            if touched.is_err() {
                self.cache.counters.store_errors.increment();
            }
        }

        Ok(match entry.value {
            Some(value) if entry.fresh_ms > self.expiry.stale_ms() => Lookup::Hit(value),
            stale => Lookup::Miss(stale),
        })
    }

    fn boxed_lease<'a>(&'a self, lease: load::Lease<'a, K, V, NoSource, T>, key: &'a K) -> BoxLease<'a, V> {
        Box::new(ServerLease {
            lease,
            key,
            expiry: &self.expiry,
        })
    }

    /// Runs a change to its end. A caller that is dropped halfway would leave a stale entry.
    async fn run_change(
        &self,
        op: &'static str,
        work: impl Future<Output = Result<()>> + Send + 'static,
    ) -> Result<()> {
        run_to_completion(Box::pin(work))
            .await
            .unwrap_or_else(|| Err(self.cache.closed_error(op, RUNTIME_ENDED)))
    }
}

impl<K, V> Expiry<K, V> {
    /// Returns the [`fresh_ms`](Entry::fresh_ms) up to which an entry has outlived its lifetime, and is kept only for
    /// failed loads.
    fn stale_ms(&self) -> i64 {
        millis_rounded_down(self.stale_if_error).cast_signed()
    }

    /// Returns the entry for `value`. The server never postpones its expiry beyond `fresh`.
    fn to_fill(&self, key: &K, value: V) -> Fill<V> {
        let Lifetimes { keep_ms, limit_ms } = self.lifetimes(key, &value);
        Fill {
            value: Some(value),
            // Values have no versions. The highest one is never refused as too old, so the lease alone
            // decides.
            version: Version::MAX,
            fresh: Duration::from_millis(limit_ms),
            keep: Duration::from_millis(keep_ms),
            load_time: Duration::ZERO,
        }
    }
}

/// Returns whether a read should *touch* `entry`: postpone its expiry by `idle`, which costs a write.
fn needs_touch<V>(entry: &Entry<V>, idle: Duration) -> bool {
    // `expires_ms` is the time until the entry expires. If nine tenths of `idle` remain, it was touched
    // recently, and another write is not worth it.
    let was_touched_recently = Duration::from_millis(entry.expires_ms) >= idle - idle / 10;
    // `fresh_ms` is what remains of the time to live, which no touch extends.
    let can_be_extended = entry.expires_ms.cast_signed() < entry.fresh_ms;

    !was_touched_recently && can_be_extended
}

impl<K: Key, V: Clone + Send + Sync + 'static, T: ServerStore<K, V>> ServerEntries<K, V> for Server<K, V, T> {
    fn has_queued_invalidations(&self) -> bool {
        self.cache.retry_queue.len() > 0
    }

    fn lease<'a>(&'a self, leader: &'a Leader<K, V>) -> BoxFuture<'a, LeaseOutcome<BoxLease<'a, V>, V>> {
        Box::pin(async move {
            match self.cache.acquire_lease(leader, self.expiry.stale_ms()).await {
                LeaseOutcome::Granted(lease) => LeaseOutcome::Granted(self.boxed_lease(lease, leader.key())),
                LeaseOutcome::Filled(value, step) => LeaseOutcome::Filled(value, step),
                LeaseOutcome::NotGranted => LeaseOutcome::NotGranted,
            }
        })
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, T: ServerStore<K, V>> Entries<K, V> for Server<K, V, T> {
    fn watches(&self) -> Option<&Watches<K>> {
        (self.expiry.stale_ms() > 0).then_some(&self.watches)
    }

    fn counters(&self) -> &Counters {
        &self.cache.counters
    }

    fn rejections(&self) -> &Rejections {
        &self.cache.rejections
    }

    fn get<'a>(&'a self, key: &'a K, will_load: bool) -> BoxFuture<'a, Lookup<'a, V>> {
        Box::pin(async move {
            let counters = &self.cache.counters;
            let lookup = self.read(key, will_load).await.unwrap_or_else(|_| {
                counters.store_errors.increment();
                Lookup::Miss(None)
            });

            match lookup {
                Lookup::Hit(_) => counters.hits.increment(),
                Lookup::Miss(_) | Lookup::Leased(_) => counters.misses.increment(),
            }
            lookup
        })
    }

    fn join(&self, key: &K, arrival: &mut Arrival, period: &Range<Instant>) -> Role<Leading<'_, K, V>, V> {
        match self.cache.flights.join(key, arrival, Some(period)) {
            Role::Leader(leader) => Role::Leader(Leading::Redis(self, leader)),
            Role::Follower(follower) => Role::Follower(follower),
        }
    }

    fn begin_detached(&self, key: &K) -> Leading<'_, K, V> {
        Leading::Redis(self, self.cache.flights.begin_detached(key))
    }

    fn insert(&self, key: K, value: V) -> BoxFuture<'_, Result<()>> {
        let cache = Arc::clone(&self.cache);
        let watches = Arc::clone(&self.watches);
        let fill = self.expiry.to_fill(&key, value);

        Box::pin(self.run_change("insert", async move {
            // A flight is a load in progress. Later reads must not join one that began before this change.
            cache.flights.detach(&key);
            let stored = cache.store.put(&key, fill).await;

            if let Err(error) = &stored {
                cache.record_fill_error(error);

                // The old value must not stay. If this invalidation fails as well, it is queued for a retry,
                // and the caller gets the error of the `put`.
                drop(cache.invalidate(&key, Floor::UNKNOWN).await);
            }

            watches.changed(&key);
            stored
        }))
    }

    fn invalidate(&self, key: K) -> BoxFuture<'_, Result<()>> {
        let cache = Arc::clone(&self.cache);
        let watches = Arc::clone(&self.watches);

        Box::pin(self.run_change("invalidate", async move {
            let invalidated = cache.invalidate(&key, Floor::UNKNOWN).await;
            watches.changed(&key);

            match invalidated {
                Ok(_) => Ok(()),
                Err(WriteError::Closed(error) | WriteError::NotInvalidated { error, .. }) => Err(error),
                Err(other) => Err(Error::transient(other)),
            }
        }))
    }

    fn invalidate_all(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            self.cache.flights.detach_all();
            let cleared = self.redis().clear().await;

            // `clear` publishes a message that drops the copies of all processes. It arrives only a moment
            // later, so this process drops its own now.
            if let Some(copies) = &self.copies {
                copies.clear();
            }
            self.watches.changed_all();
            cleared.map(|_| ())
        })
    }

    fn count(&self) -> BoxFuture<'_, Result<u64>> {
        Box::pin(self.redis().count_entries())
    }

    fn health(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.cache.health())
    }

    fn close(&self) -> BoxFuture<'_, Result<()>> {
        let inner = Arc::clone(&self.cache);
        Box::pin(async move { Cache { inner }.close().await })
    }
}

struct ServerLease<'a, K: Key, V: Clone + Send + Sync + 'static, T: Store<K, V>> {
    lease: load::Lease<'a, K, V, NoSource, T>,
    key: &'a K,
    expiry: &'a Expiry<K, V>,
}

impl<K: Key, V: Clone + Send + Sync + 'static, T: Store<K, V>> Lease<V> for ServerLease<'_, K, V, T> {
    fn keep_valid(&self) -> BoxFuture<'_, Infallible> {
        // `renew_during` renews while a load runs. This load never ends; the caller drops the future instead.
        // A load that hangs blocks no other, because those that have waited too long share its lease.
        Box::pin(self.lease.renew_during(pending(), Instant::now() + MAX_DURATION))
    }

    fn fill(&mut self, value: V) -> BoxFuture<'_, bool> {
        Box::pin(async move {
            match self.lease.fill(self.expiry.to_fill(self.key, value)).await {
                Err(error) if error.kind() == ErrorKind::Invalid && self.expiry.stale_ms() > 0 => {
                    // `stale_if_error` must not go back to an older value. If this fails, that value expires.
                    drop(self.lease.discard_old_entry().await);
                    false
                }
                filled => filled.unwrap_or(false),
            }
        })
    }

    fn offer(&mut self) {
        self.lease.offer();
    }
}

/// The source of a cache whose callers bring their own loads.
#[derive(Debug)]
struct NoSource;

impl<K: Sync, V: Sync> Source<K, V> for NoSource {
    fn reads(&self) -> Reads {
        Reads::Latest
    }

    async fn load(&self, _: &K) -> Result<Row<V>> {
        Err(Error::new(
            ErrorKind::Unsupported,
            "source",
            "load",
            "cannot load the row: this cache has no source",
        ))
    }

    fn table(&self) -> Option<String> {
        // Keys of different types may have the same encoding. Naming the type as the table lets the cache
        // detect two caches that would read each other's entries.
        Some(std::any::type_name::<K>().to_owned())
    }
}
