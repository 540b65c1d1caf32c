//! The builder of a [`Cache`], with its settings and their validation.
//!
//! A *load* reads a row from the source, and a *fill* stores it as an entry. A fill needs the key's *lease*,
//! which an invalidation revokes. An invalidation also leaves a *floor*: a version that fills must exceed.

use std::{
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use backends::{Error, ErrorKind, Result};
use tokio::sync::Semaphore;

use crate::{
    Ack, Cache, Key, Protocol, Source, Store,
    cache::Inner,
    cooldown::Cooldowns,
    filter::OptionalFilter,
    flights::Flights,
    invalidation_queue::InvalidationQueue,
    lease_wait::{ForeignLeases, OfferedLeases},
    registry::{self, SourceId},
    rejections::Rejections,
    rng::SeededRng,
    stats::Counters,
};

/// Configures a [`Cache`]. [`build`](Self::build) validates the settings.
///
/// ```
/// use std::time::Duration;
///
/// use cache::{Cache, Memory, ReadOnly, Reads, Row, Version};
///
/// let squares = ReadOnly::new(Reads::Latest, async |n: u64| Ok(Row::new(n * n, Version::MAX)));
/// let cache = Cache::builder(squares, Memory::builder().build()?)
///     .time_to_live(Duration::from_secs(300))
///     .stale_for(Duration::from_secs(30))
///     .build()?;
/// # Ok::<(), cache::Error>(())
/// ```
#[derive(Clone, Debug)]
#[must_use]
pub struct Builder<S, T> {
    name: Option<Arc<str>>,
    table: Option<String>,
    source: S,
    store: T,
    settings: Settings,
    seed: Option<u64>,
    filter: OptionalFilter,
}

/// The settings of a cache. The method of [`Builder`] with the same name documents each.
#[derive(Clone, Debug)]
pub(crate) struct Settings {
    pub(crate) protocol: Protocol,
    pub(crate) ttl: Duration,
    pub(crate) stale_for: Duration,
    pub(crate) negative_ttl: Option<Duration>,
    pub(crate) jitter: f64,
    pub(crate) early_refresh: f64,
    pub(crate) lease: Duration,
    load_timeout: Option<Duration>,
    pub(crate) floor: Duration,
    pub(crate) ack: Ack,
    pub(crate) max_refreshes: usize,
    pub(crate) max_batch_loads: usize,
    pub(crate) max_pending: usize,
}

impl<S, T> Builder<S, T> {
    pub(crate) const fn new(source: S, store: T) -> Self {
        let settings = Settings {
            protocol: Protocol::Lease,
            ttl: Duration::from_secs(60),
            stale_for: Duration::ZERO,
            negative_ttl: Some(Duration::from_secs(5)),
            jitter: 0.1,
            early_refresh: 1.0,
            lease: Duration::from_secs(3),
            load_timeout: None,
            floor: Duration::from_secs(3),
            ack: Ack::None,
            max_refreshes: 64,
            max_batch_loads: 64,
            max_pending: 1024,
        };

        Self {
            name: None,
            table: None,
            source,
            store,
            settings,
            seed: None,
            filter: OptionalFilter::NONE,
        }
    }

    /// Names the cache in metrics, as the label `name`, and in logs.
    pub fn name(self, name: &str) -> Self {
        Self {
            name: Some(name.into()),
            ..self
        }
    }

    /// Declares which rows the source provides. Caches of this process that declare the same `table` may
    /// share their entries, whatever their sources are; see [`build`](Self::build).
    pub fn table(self, table: &str) -> Self {
        Self {
            table: Some(table.to_owned()),
            ..self
        }
    }

    /// Sets how reads and writes are coordinated; [`Protocol::Lease`] by default.
    pub const fn protocol(mut self, protocol: Protocol) -> Self {
        self.settings.protocol = protocol;
        self
    }

    /// Sets how long an entry is fresh; a minute by default.
    pub const fn time_to_live(mut self, duration: Duration) -> Self {
        self.settings.ttl = duration;
        self
    }

    /// Sets how long a stale entry is still served while it is refreshed in the background. By default stale
    /// entries are not served. Unlike [`stale_if_error`](crate::SimpleBuilder::stale_if_error), this does not wait
    /// for a load to fail, so it also applies while the database is healthy.
    ///
    /// Only [`Protocol::Lease`] refreshes entries before they expire. A stale entry is old, but no write
    /// through this cache has changed its row: an invalidation removes the entry.
    pub const fn stale_for(mut self, stale_for: Duration) -> Self {
        self.settings.stale_for = stale_for;
        self
    }

    /// Sets how long the absence of a row is cached; five seconds by default. With `None`, it is not cached.
    pub const fn negative_ttl(mut self, ttl: Option<Duration>) -> Self {
        self.settings.negative_ttl = ttl;
        self
    }

    /// Shortens each lifetime randomly by up to this fraction, so that entries that were filled together do
    /// not expire together. The default is a tenth.
    pub const fn jitter(mut self, fraction: f64) -> Self {
        self.settings.jitter = fraction;
        self
    }

    /// Sets how early an entry may be refreshed before it becomes stale (the beta of XFetch). At 1, the
    /// default, this happens about one load time before its end. At 0, it never happens.
    pub const fn early_refresh(mut self, beta: f64) -> Self {
        self.settings.early_refresh = beta;
        self
    }

    /// Sets how long a lease lasts, and how long other processes wait for its holder before they load the row
    /// themselves; three seconds by default. During a load the lease is renewed, until the
    /// [`load_timeout`](Self::load_timeout). The lease of a dead process expires.
    pub const fn lease(mut self, lease: Duration) -> Self {
        self.settings.lease = lease;
        self
    }

    /// Sets how long a load may take. It is then dropped, all reads that wait for it fail with
    /// [`Timeout`](ErrorKind::Timeout), and the next read loads again. The default is a hundred times the
    /// [`lease`](Self::lease), which is five minutes.
    ///
    /// A load is dropped at an `await`. One that blocks its thread cannot be interrupted.
    pub const fn load_timeout(mut self, timeout: Duration) -> Self {
        self.settings.load_timeout = Some(timeout);
        self
    }

    /// Sets how long an invalidation refuses fills that are not newer than the write; three seconds by
    /// default. Choose a time that is longer than the lag of the database's replicas.
    ///
    /// If two writes may have the same version ([`Floor::at`](crate::Floor::at)), a row is not cached for
    /// this time after a write.
    pub const fn floor(mut self, floor: Duration) -> Self {
        self.settings.floor = floor;
        self
    }

    /// Sets how durable an invalidation must be; [`Ack::None`] by default. Retries of queued invalidations do
    /// not wait for replicas or disks.
    pub const fn ack(mut self, ack: Ack) -> Self {
        self.settings.ack = ack;
        self
    }

    /// Sets how many entries may be refreshed in the background at the same time; 64 by default.
    pub const fn max_refreshes(mut self, refreshes: usize) -> Self {
        self.settings.max_refreshes = refreshes;
        self
    }

    /// Sets how many rows a [`get_many`](Cache::get_many) may load at the same time; 64 by default.
    pub const fn max_batch_loads(mut self, loads: usize) -> Self {
        self.settings.max_batch_loads = loads;
        self
    }

    /// Sets how many failed invalidations are queued for a retry; 1,024 by default.
    pub const fn max_pending(mut self, pending: usize) -> Self {
        self.settings.max_pending = pending;
        self
    }

    /// Makes random choices (jitter, early refreshes, names of leases) the same in every run, for tests. Two
    /// caches on one store must not have the same seed.
    pub const fn seed(mut self, seed: u64) -> Self {
        self.seed = Some(seed);
        self
    }

    /// Checks `filter` before every read. `hasher` must be the hasher that the filter was built with.
    ///
    /// If the filter denies a key, the row is absent, and neither the store nor the database is queried. Each
    /// write first adds its key to the filter, then writes to the database, then invalidates the entry. If
    /// the filter cannot add the key, nothing is written. The filter must therefore know all existing rows,
    /// by a rebuild or by announcements, including rows that other programs write. If the filter fails, every
    /// key is treated as possibly present. [`Cache::close`] does not close the filter.
    #[cfg(feature = "filters")]
    pub fn filter(self, filter: Arc<dyn filters::DynMembership>, hasher: impl filters::KeyHasher) -> Self {
        Self {
            filter: OptionalFilter::new(filter, hasher),
            ..self
        }
    }

    /// Builds the cache.
    ///
    /// Two caches of this process may share their entries only if they have the same rows:
    ///
    /// | the entries are | the second cache needs |
    /// |---|---|
    /// | under a name, from [`open`](crate::open()) or `RedisBuilder::prefix` | a source of the same type, with the same [`Source::table`] |
    /// | on Redis without a prefix | also a table that is not `None`, a clone of the same `Arc`, or a source without fields |
    ///
    /// It is also enough that both declare the same [`table`](Self::table). On Redis, a name must not begin
    /// with that of a cache of text keys and a colon.
    ///
    /// # Errors
    ///
    /// [`Config`](ErrorKind::Config) for invalid times or fractions, for a filter with another hasher, and if
    /// another cache of this process stores other rows under the same keys on the same server.
    /// [`Unsupported`](ErrorKind::Unsupported) for an [`Ack`] that the store cannot provide.
    pub fn build<K: Key, V: Clone + Send + Sync + 'static>(self) -> Result<Cache<K, V, S, T>>
    where
        S: Source<K, V>,
        T: Store<K, V>,
    {
        let capability = self.store.capability();
        let fail = |kind, message: &str| Err(Error::new(kind, capability.backend, "build", message));

        if let Some(message) = self.settings.validation_error() {
            return fail(ErrorKind::Config, message);
        }

        if !capability.supports(self.settings.ack) {
            let hint = match self.settings.ack {
                Ack::Fsync { .. } => "; use a RedisStore from RedisBuilder::build_with_fsync",
                _ => "",
            };
            let message = format!("this store cannot give {:?}{hint}", self.settings.ack);
            return fail(ErrorKind::Unsupported, &message);
        }

        self.filter.check_hasher()?;

        let name = self.name.unwrap_or_default();
        let rng = self.seed.map_or_else(SeededRng::new, SeededRng::seeded);

        let inner = Arc::new(Inner {
            source: self.source,
            store: self.store,
            refresh_permits: Arc::new(Semaphore::new(
                self.settings.max_refreshes.min(Semaphore::MAX_PERMITS),
            )),
            retry_queue: InvalidationQueue::new(self.settings.max_pending),
            settings: self.settings,
            flights: Flights::new(),
            foreign_leases: ForeignLeases::default(),
            offered_leases: OfferedLeases::default(),
            cooldowns: Cooldowns::new(),
            rejections: Rejections::new(&name),
            registration: Arc::new(()),
            filter: self.filter,
            counters: Counters::new(capability.backend, &name),
            name,
            rng,
            closed: AtomicBool::new(false),
        });

        // Refuse a cache that would share its keys with a cache of other rows. The registry identifies a
        // source by its address, which is final only now that the source is in the `Arc`.
        // `registration` holds the reservation for as long as the cache exists.
        let source_id = SourceId::of(&inner.source, self.table);
        let namespace = inner.store.namespace();
        let default_server = inner.store.unnamed();
        let is_registered = registry::register(&inner.registration, namespace, default_server, source_id);
        if !is_registered {
            return fail(ErrorKind::Config, NAME_CONFLICT);
        }

        Ok(Cache { inner })
    }
}

/// The message for a cache whose keys overlap those of another one.
const NAME_CONFLICT: &str = "another cache would read the rows of this one: it has another source and the same name, or one name \
                      is the other with a colon and more. Give each its own name in cache::open or RedisBuilder::prefix, \
                      or, if they have the same rows, the same Builder::table";

/// The longest time for a lease, a floor or a load.
pub(crate) const MAX_DURATION: Duration = Duration::from_secs(365 * 86_400);

impl Settings {
    /// Returns how long a load may take.
    pub(crate) fn load_timeout(&self) -> Duration {
        self.load_timeout.unwrap_or(self.lease * 100).min(MAX_DURATION)
    }

    /// Returns a description of the first invalid setting.
    fn validation_error(&self) -> Option<&'static str> {
        let min = Duration::from_millis(1);

        if self.ttl < min || self.negative_ttl.is_some_and(|ttl| ttl < min) {
            Some("a lifetime must be at least a millisecond")
        } else if !(0.0..1.0).contains(&self.jitter) {
            Some("the jitter must be at least 0, and below 1")
        } else if !self.early_refresh.is_finite() || self.early_refresh < 0.0 {
            Some("early_refresh must be a number, at least 0")
        } else if self.lease < min || self.floor < min {
            Some("leases and floors must last at least a millisecond")
        } else if self.lease > MAX_DURATION || self.floor > MAX_DURATION {
            Some("leases and floors must last at most a year")
        } else if self.load_timeout() < min {
            Some("the timeout of loads must be at least a millisecond")
        } else if self.max_batch_loads == 0 {
            Some("a batch must load at least one row at once")
        } else {
            None
        }
    }
}
