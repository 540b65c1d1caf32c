//! Settings of a [`SimpleCache`].

use std::{hash::Hash, sync::Arc, time::Duration};

use backends::{Backend, Name, Result, Storage};
use clock::Clock;
use tokio::time::Instant;

use super::{
    Inner, Location, SimpleCache,
    expiry::Expiry,
    memory::{ExpiryClock, MemoryEntries, SharedStore},
    turns::Turns,
    watches::Watches,
};
use crate::{
    Codec, Key, Memory,
    builder::MAX_DURATION,
    flights::Flights,
    memory::{DEFAULT_CAPACITY, WeightLimit},
    open::choose_storage,
};

/// The default time to live on a server. It limits the harm of an invalidation that was lost with its
/// process.
#[cfg(feature = "redis")]
const SERVER_TTL: Duration = Duration::from_secs(3_600);

/// Configures a [`SimpleCache`]. [`build`](Self::build) creates it in memory, and
/// [`open_with`](Self::open_with) or, with the feature `json`, `open` on any [`Backend`].
///
/// ```
/// use std::time::Duration;
///
/// let pages: cache::SimpleCache<String, String> = cache::SimpleCache::builder()
///     .max_capacity(10_000)
///     .time_to_live(Duration::from_secs(300))
///     .time_to_idle(Duration::from_secs(60))
///     .build();
/// ```
#[must_use]
pub struct SimpleBuilder<K, V> {
    name: String,
    max_capacity: usize,
    weight_limit: Option<WeightLimit<K, V>>,
    expiry: Expiry<K, V>,
    local_copies: Option<Duration>,
    load_timeout: Duration,
    clock: Option<Box<dyn Clock>>,
}

impl<K, V> SimpleBuilder<K, V>
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
{
    pub(super) fn new() -> Self {
        Self {
            name: String::new(),
            max_capacity: DEFAULT_CAPACITY,
            weight_limit: None,
            expiry: Expiry::NEVER,
            local_copies: None,
            load_timeout: Duration::from_secs(30),
            clock: None,
        }
    }

    /// Names a cache from [`build`](Self::build) in metrics, as the label `name`. An opened cache has its own
    /// name there.
    pub fn name(self, name: &str) -> Self {
        Self {
            name: name.to_owned(),
            ..self
        }
    }

    /// Sets the maximum number of entries or copies in memory; 100,000 by default, and at most 2^31. With 0,
    /// nothing is kept in memory. Entries on Redis are limited by the `maxmemory` of the server.
    pub fn max_capacity(self, entries: u64) -> Self {
        Self {
            max_capacity: entries.min(1 << 31) as usize,
            ..self
        }
    }

    /// Also limits the total weight of the values or copies in memory. `weigh` returns the weight of a
    /// value, such as its length in bytes, and is called when the value is stored. A value that is heavier
    /// than `max` is not kept in memory.
    pub fn max_weight(self, max: u64, weigh: impl Fn(&K, &V) -> usize + Send + Sync + 'static) -> Self {
        Self {
            weight_limit: Some(WeightLimit::new(max, Box::new(weigh))),
            ..self
        }
    }

    /// Sets how long an entry is kept after it was stored, in whole milliseconds. By default, entries in
    /// memory do not expire, and entries on Redis expire after an hour.
    pub fn time_to_live(mut self, duration: Duration) -> Self {
        self.expiry.time_to_live = Some(duration);
        self
    }

    /// Gives each entry a lifetime of its own, which `lifetime` computes when the value is stored. If a
    /// [`time_to_live`](Self::time_to_live) is set, the shorter of the two applies.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// // An access token, and the seconds for which it is valid.
    /// let tokens = cache::SimpleCache::<u64, (String, u64)>::builder()
    ///     .expire_after(|_user, (_token, seconds)| Duration::from_secs(*seconds))
    ///     .build();
    /// ```
    pub fn expire_after(mut self, lifetime: impl Fn(&K, &V) -> Duration + Send + Sync + 'static) -> Self {
        self.expiry.expire_after = Some(Arc::new(lifetime));
        self
    }

    /// Sets how long an entry is kept after it was last stored or read, within its time to live. On Redis,
    /// not every read is recorded, so an entry may expire up to a fifth of this time earlier.
    pub fn time_to_idle(mut self, duration: Duration) -> Self {
        self.expiry.time_to_idle = Some(duration);
        self
    }

    /// Serves old values during an outage, for up to `duration` after their end. By default, none is served.
    /// Such reads are counted in [`Stats::stale_hits`](crate::Stats::stale_hits).
    ///
    /// - If a load fails, its callers get the value whose lifetime has ended, in place of the error. A value that
    ///   was invalidated or has been idle is never returned. On Redis, a call that is already running notices only
    ///   the invalidations of this cache and its clones.
    /// - If Redis fails, reads get the [local copy](Self::local_copies), without a load. It may have missed the
    ///   changes of other processes.
    ///
    /// All caches of one name need the same `duration`. One without it takes the old values for valid ones.
    pub fn stale_if_error(mut self, duration: Duration) -> Self {
        self.expiry.stale_if_error = duration.min(MAX_DURATION);
        self
    }

    /// Keeps copies of entries on Redis in the memory of this process, each for at most `max_age`. It has no
    /// effect on a cache in memory.
    ///
    /// A change in this process drops the copy at once, and a change in another process when its message
    /// arrives. While the connection for these messages is down, no copy is used.
    pub fn local_copies(self, max_age: Duration) -> Self {
        Self {
            local_copies: Some(max_age),
            ..self
        }
    }

    /// Sets how long a load runs alone; 30 seconds by default. One of the waiting callers then runs its own load
    /// beside it. The first that succeeds is cached, unless the key was invalidated.
    ///
    /// A caller in another process waits for half of this time, and for 3 seconds at most, before it does the
    /// same.
    pub fn load_timeout(self, timeout: Duration) -> Self {
        Self {
            load_timeout: timeout.min(MAX_DURATION),
            ..self
        }
    }

    /// Sets the clock by which the entries of a cache in memory expire. The default is the clock of Tokio,
    /// which tests can pause. A [`CoarseClock`](crate::CoarseClock) makes hits faster.
    pub fn clock(self, clock: impl Clock) -> Self {
        Self {
            clock: Some(Box::new(clock)),
            ..self
        }
    }

    /// Builds a cache in the memory of this process.
    #[must_use]
    pub fn build(mut self) -> SimpleCache<K, V> {
        // Without an expiry, no read needs the time.
        let clock = if self.expiry.is_never() {
            ExpiryClock::Stopped
        } else {
            ExpiryClock::Tokio(Instant::now())
        };

        let shared = self.create_store(clock);
        self.build_in_memory(shared, &self.name)
    }

    /// Opens the cache `name` on `backend`: in memory, or on Redis with values as JSON. Feature
    /// `json`, which `redis` includes.
    ///
    /// Caches of the same name and types have the same entries, so each kind of value needs a name of its
    /// own. In memory, the limits and the clock are those of the first one. On Redis, keys are named
    /// `NAME/cache:KEY`.
    ///
    /// Entries of a type with another path are misses. If a type keeps its path but changes its meaning, use
    /// [`open_with`](Self::open_with) and [`Json::named`](crate::Json::named).
    ///
    /// ```
    /// use cache::{Backend, SimpleCache};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> cache::Result<()> {
    /// let backend = Backend::open("memory:").await?; // or "redis://10.0.0.1"
    /// let roles: SimpleCache<u64, Vec<String>> = SimpleCache::builder().open(&backend, "roles").await?;
    /// roles.insert(7, vec!["admin".to_owned()]).await?;
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    ///
    /// [`Unsupported`](crate::ErrorKind::Unsupported) if no storage can hold entries,
    /// [`Invalid`](crate::ErrorKind::Invalid) for an invalid [`Name`], and
    /// [`Closed`](crate::ErrorKind::Closed) after [`Backend::close`]. On Redis,
    /// [`Config`](crate::ErrorKind::Config) if this process has a cache of this name with another type of keys.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    #[cfg(feature = "json")]
    pub async fn open(self, backend: &Backend, name: &str) -> Result<SimpleCache<K, V>>
    where
        K: Key,
        V: serde::Serialize + serde::de::DeserializeOwned,
    {
        self.open_with(backend, name, crate::Json::new()).await
    }

    /// Opens the cache `name` on `backend`, with a codec for the values on a server, such as
    /// [`Raw`](crate::Raw).
    ///
    /// # Errors
    ///
    /// [`Unsupported`](crate::ErrorKind::Unsupported) if no storage can hold entries,
    /// [`Invalid`](crate::ErrorKind::Invalid) for an invalid [`Name`], and
    /// [`Closed`](crate::ErrorKind::Closed) after [`Backend::close`]. On Redis,
    /// [`Config`](crate::ErrorKind::Config) for a name that this process uses with another type of keys.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn open_with(
        mut self,
        backend: &Backend,
        name: &str,
        codec: impl Codec<V>,
    ) -> Result<SimpleCache<K, V>>
    where
        K: Key,
    {
        let valid_name = Name::new(name)?;

        match choose_storage(backend)? {
            Storage::Memory => {
                // Values in memory are not encoded.
                drop(codec);

                // The backend keeps one store for each name, and creates it on first use or after `close`.
                let check_open =
                    |shared: Arc<SharedStore<K, V>>| std::future::ready(shared.memory.check_open("open"));
                // Unlike in `build`, the clock always runs: a later cache of this name may have an expiry.
                let create = || Ok(self.create_store(ExpiryClock::Tokio(Instant::now())));
                let shared = backend.in_memory(valid_name.as_str(), check_open, create).await?;

                Ok(self.build_in_memory(shared, name))
            }
            #[cfg(feature = "redis")]
            Storage::Redis(redis) => self.build_on_redis(redis, valid_name, codec),
            other => Err(other.not_compiled("cache")),
        }
    }

    /// Creates the store of a cache in memory. It takes the user's clock and weight limit out of the builder.
    fn create_store(&mut self, default_clock: ExpiryClock) -> Arc<SharedStore<K, V>> {
        let clock = self.clock.take().map_or(default_clock, ExpiryClock::Custom);
        let memory = Memory::with_clamped_capacity(self.max_capacity, clock, self.weight_limit.take());

        Arc::new(SharedStore {
            memory,
            flights: Flights::new(),
            watches: Watches::new(),
        })
    }

    fn build_in_memory(&self, shared: Arc<SharedStore<K, V>>, name: &str) -> SimpleCache<K, V> {
        // A store always has room for one entry. To keep nothing with a capacity of 0, entries expire at
        // once.
        let expiry = match self.max_capacity {
            0 => Expiry {
                time_to_live: Some(Duration::ZERO),
                ..Expiry::NEVER
            },
            _ => self.expiry.clone(),
        };

        self.build_with_location(Location::Memory(MemoryEntries::new(shared, expiry, name)))
    }

    #[cfg(feature = "redis")]
    fn build_on_redis(
        mut self,
        redis: &backends::Redis,
        name: Name<'_>,
        codec: impl Codec<V>,
    ) -> Result<SimpleCache<K, V>>
    where
        K: Key,
    {
        use super::redis::{CopyLimits, RedisEntries, Settings};

        if self.expiry.expire_after.is_none() {
            self.expiry.time_to_live.get_or_insert(SERVER_TTL);
        }

        let copies = match self.local_copies {
            Some(max_age) if self.max_capacity > 0 => Some(CopyLimits {
                capacity: self.max_capacity,
                max_age,
                weight: self.weight_limit.take(),
            }),
            _ => None,
        };

        let settings = Settings {
            name,
            expiry: self.expiry.clone(),
            load_timeout: self.load_timeout,
        };

        let entries = RedisEntries::open(redis.clone(), codec, settings, copies)?;
        Ok(self.build_with_location(Location::Redis(entries)))
    }

    fn build_with_location(&self, location: Location<K, V>) -> SimpleCache<K, V> {
        let inner = Inner {
            location,
            load_timeout: self.load_timeout,
            turns: Turns::new(),
        };
        SimpleCache {
            inner: Arc::new(inner),
        }
    }
}

impl<K: 'static, V: 'static> SimpleBuilder<K, Option<V>> {
    /// Sets how long a `None` is kept, which says that something was not found. By default, it is kept as long as
    /// other values, and never longer.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// let emails = cache::SimpleCache::<u64, Option<String>>::builder()
    ///     .negative_ttl(Duration::from_secs(5))
    ///     .build();
    /// ```
    pub fn negative_ttl(mut self, duration: Duration) -> Self {
        let lifetime = move |_: &K, value: &Option<V>| if value.is_none() { duration } else { Duration::MAX };
        self.expiry.negative_ttl = Some(Arc::new(lifetime));
        self
    }
}

backends::impl_debug!(<K, V> SimpleBuilder {
    max_capacity,
    time_to_live: expiry.time_to_live,
    time_to_idle: expiry.time_to_idle,
    local_copies,
    load_timeout
});
