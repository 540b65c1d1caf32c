//! [`SimpleCache`], a cache without a fixed source. With each read, the caller passes a *load*: a future that
//! fetches the value if it is missing.

use std::{borrow::Borrow, convert::Infallible, fmt, hash::Hash, sync::Arc, time::Duration};

use backends::Result;

pub use self::builder::SimpleBuilder;
#[cfg(feature = "redis")]
use self::redis::RedisEntries;
use self::{
    entries::{Entries, Lookup},
    load::ErrorSharing,
    memory::MemoryEntries,
    turns::Turns,
};
use crate::Stats;

mod builder;
mod entries;
mod expiry;
mod load;
mod memory;
#[cfg(feature = "redis")]
mod redis;
mod turns;
mod watches;

/// A cache of values by key: in memory, on Redis, or on Redis with copies in memory.
///
/// Concurrent misses of a key share one load. A load that began before an [`insert`](Self::insert) or an
/// [`invalidate`](Self::invalidate) of its key, in any process, cannot store its value afterwards. Write to
/// the database first, then call `invalidate`. Loads must see that write; for replicas that lag, use
/// [`Cache`](crate::Cache).
///
/// Clones share all state. The futures need a Tokio runtime with time enabled.
///
/// ```
/// use cache::SimpleCache;
///
/// async fn load_age(name: &str) -> std::io::Result<u32> {
///     Ok(37)
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), Box<dyn std::error::Error>> {
/// let ages: SimpleCache<String, u32> = SimpleCache::new(10_000);
/// assert_eq!(ages.try_get_with("ann", load_age("ann")).await?, 37);
/// assert_eq!(ages.get("ann").await, Some(37));
///
/// ages.invalidate("ann").await?;
/// assert_eq!(ages.get("ann").await, None);
/// # Ok(())
/// # }
/// ```
pub struct SimpleCache<K, V> {
    inner: Arc<Inner<K, V>>,
}

struct Inner<K, V> {
    location: Location<K, V>,
    load_timeout: Duration,
    turns: Turns<K>,
}

/// Where the entries are.
enum Location<K, V> {
    Memory(MemoryEntries<K, V>),
    #[cfg(feature = "redis")]
    Redis(RedisEntries<K, V>),
}

impl<K, V> SimpleCache<K, V>
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
{
    /// Creates a cache in memory, with at most `max_capacity` entries that do not expire.
    #[must_use]
    pub fn new(max_capacity: u64) -> Self {
        Self::builder().max_capacity(max_capacity).build()
    }

    /// Returns a builder, for entries that expire or are on a server.
    pub fn builder() -> SimpleBuilder<K, V> {
        SimpleBuilder::new()
    }

    /// Returns the value of `key`, if it is cached. If the server fails, this is a miss.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub async fn get<Q>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ToOwned<Owned = K> + ?Sized,
    {
        if let Some(value) = self.get_from_memory(key) {
            return Some(value);
        }

        match self.entries().get(&key.to_owned(), false).await {
            Lookup::Hit(value) => Some(value),
            Lookup::Miss(_) | Lookup::Leased(_) => None,
        }
    }

    /// Returns the value of `key`. After a miss, runs `load` and caches its value. To cache that something
    /// does not exist, let `V` be an `Option`, and set [`negative_ttl`](SimpleBuilder::negative_ttl).
    ///
    /// Concurrent callers wait for one load, also in other processes on the same server, and drop their own
    /// `load`. A further load of the key begins only after an invalidation, or when the running one exceeds the
    /// [`load_timeout`](SimpleBuilder::load_timeout). A call waits for two loads at most, apart from those that
    /// are dropped, and for one `load_timeout` more if they exceed it. If other processes load the key too, it
    /// waits for four at most. If the server fails, every call is a miss.
    ///
    /// `load` runs in the task of the caller, like any other future: it may borrow, it sees task-local
    /// values, and a timeout around this call ends it unless it blocks the thread. It may read the cache. If
    /// it would wait for its own result, the inner call runs its load without the cache.
    ///
    /// `load` must not read before it is polled, or its value may be older than an invalidation. So put a
    /// call that starts at once, such as `spawn_blocking`, into an `async` block.
    ///
    /// # Errors
    ///
    /// Returns the error of `load`, or that of the load that this call has waited for. Errors are not cached. A
    /// load with another type of errors counts as one of [`get_with`](Self::get_with).
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe: `load` is dropped, and one of the waiting callers runs its own.
    pub async fn try_get_with<Q, E>(
        &self,
        key: &Q,
        load: impl Future<Output = Result<V, E>>,
    ) -> Result<V, Arc<E>>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ToOwned<Owned = K> + ?Sized,
        E: Send + Sync + 'static,
    {
        if let Some(value) = self.get_from_memory(key) {
            return Ok(value);
        }

        let load = async { load.await.map_err(Arc::new) };
        // The box keeps the future of a hit small.
        Box::pin(load::get_or_load(
            &self.inner,
            key.to_owned(),
            load,
            ErrorSharing::BY_ARC,
        ))
        .await
    }

    /// Returns the value of `key` like [`try_get_with`](Self::try_get_with), for errors that cannot be shared.
    ///
    /// # Errors
    ///
    /// Returns the error of `load`, and no other. While the loads of a key fail, each caller therefore has to run
    /// its own. After a failure, one of the waiting callers loads for the others. If that fails too, they take
    /// turns, so that at most nine loads of the key run in this process. A caller that has waited for its turn for
    /// a whole [`load_timeout`](SimpleBuilder::load_timeout) runs its load anyway.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe: `load` is dropped, and one of the waiting callers runs its own.
    pub async fn get_with<Q, E>(&self, key: &Q, load: impl Future<Output = Result<V, E>>) -> Result<V, E>
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ToOwned<Owned = K> + ?Sized,
    {
        if let Some(value) = self.get_from_memory(key) {
            return Ok(value);
        }

        // The box keeps the future of a hit small.
        Box::pin(load::get_or_load(
            &self.inner,
            key.to_owned(),
            load,
            ErrorSharing::NONE,
        ))
        .await
    }

    /// Returns the value of `key`, and after a miss runs a `load` that cannot fail.
    /// [`try_get_with`](Self::try_get_with) has the details.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe, like `try_get_with`.
    pub async fn get_or_insert_with<Q>(&self, key: &Q, load: impl Future<Output = V>) -> V
    where
        K: Borrow<Q>,
        Q: Eq + Hash + ToOwned<Owned = K> + ?Sized,
    {
        let Ok(value) = self
            .get_with(key, async { Ok::<V, Infallible>(load.await) })
            .await;
        value
    }

    /// Stores `value`, in place of the entry of `key` and of the result of a running load.
    ///
    /// Of two concurrent calls, the later one wins, which need not be the later write to a database. After
    /// such a write, use [`invalidate`](Self::invalidate).
    ///
    /// # Errors
    ///
    /// In memory, none before `close`. On Redis, the errors of the connection, and [`Invalid`](crate::ErrorKind::Invalid) for
    /// a value that is larger than 8 MiB or cannot be encoded. The old entry is then invalidated.
    ///
    /// # Cancel safety
    ///
    /// Once it was polled, the call continues to its end even if the future is dropped.
    pub async fn insert(&self, key: K, value: V) -> Result<()> {
        self.entries().insert(key, value).await
    }

    /// Removes the entry of `key`, and keeps running loads from storing their values.
    ///
    /// # Errors
    ///
    /// In memory, none before `close`. On Redis, the errors of the connection. Up to 1,024 failed invalidations are retried
    /// in the background, and this process does not use their entries in the meantime. Other processes may
    /// still read them.
    ///
    /// # Cancel safety
    ///
    /// Once it was polled, the call continues to its end even if the future is dropped.
    pub async fn invalidate<Q>(&self, key: &Q) -> Result<()>
    where
        K: Borrow<Q>,
        Q: ToOwned<Owned = K> + ?Sized,
    {
        self.entries().invalidate(key.to_owned()).await
    }

    /// Removes all entries, and keeps running loads from storing their values. On Redis, this scans the keys
    /// of the servers.
    ///
    /// # Errors
    ///
    /// In memory, none before `close`. On Redis, the errors of the connection. Some entries remain then; repeat the call.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have removed a part of the entries.
    pub async fn invalidate_all(&self) -> Result<()> {
        self.entries().invalidate_all().await
    }

    /// Returns the number of entries, including those that are kept for
    /// [`stale_if_error`](SimpleBuilder::stale_if_error). In memory, this drops all expired values. On Redis, it
    /// scans the keys of the servers, and also counts those that are being loaded. Cancel-safe.
    ///
    /// # Errors
    ///
    /// In memory, none before `close`. On Redis, the errors of the connection.
    pub async fn entry_count(&self) -> Result<u64> {
        self.entries().count().await
    }

    /// Returns why the last refused value was not cached: it is too large, JSON cannot restore it, another
    /// program stores another type under its key, or the server refuses the commands.
    #[must_use]
    pub fn last_rejection(&self) -> Option<String> {
        self.entries().rejections().last()
    }

    /// Checks that the server responds, and that values are cached. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Returns an error if the server cannot serve requests now, or refuses the keys of this cache. After ten
    /// [rejections](Self::last_rejection) without a hit in between, it returns their reason, until the next hit
    /// or for ten seconds.
    pub async fn health(&self) -> Result<()> {
        self.entries().health().await
    }

    /// Closes this cache and its clones, and frees the values in memory. Call it at shutdown to learn whether an
    /// invalidation was lost.
    ///
    /// Afterwards, every read is a miss that runs its load and caches nothing, and all other async methods return
    /// [`Closed`](crate::ErrorKind::Closed). The [`Backend`](crate::Backend) stays open, and entries on Redis
    /// remain for other caches. In memory, open caches of the same name share their entries and are closed too.
    ///
    /// # Errors
    ///
    /// [`Conflict`](crate::ErrorKind::Conflict) if failed invalidations were still waiting for a retry. Other
    /// processes may read those entries until they expire. The cache is closed even then.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe. You can call it more than once.
    pub async fn close(&self) -> Result<()> {
        self.entries().close().await
    }

    /// Returns the counters of this cache and its clones.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.entries().counters().read()
    }

    /// Returns the value of `key` if it is in the memory of this process, without an allocation.
    #[inline]
    fn get_from_memory<Q: Eq + Hash + ?Sized>(&self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        match &self.inner.location {
            Location::Memory(memory) => memory.get_from_memory(key),
            #[cfg(feature = "redis")]
            Location::Redis(redis) => redis.get_from_memory(key),
        }
    }

    fn entries(&self) -> &dyn Entries<K, V> {
        self.inner.entries()
    }
}

impl<K, V> Inner<K, V>
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
    V: Clone + Send + Sync + 'static,
{
    fn entries(&self) -> &dyn Entries<K, V> {
        match &self.location {
            Location::Memory(memory) => memory,
            #[cfg(feature = "redis")]
            Location::Redis(redis) => redis.entries(),
        }
    }
}

impl<K, V> Clone for SimpleCache<K, V> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
        }
    }
}

impl<K, V> fmt::Debug for SimpleCache<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let location = match self.inner.location {
            Location::Memory(_) => "memory",
            #[cfg(feature = "redis")]
            Location::Redis(_) => "redis",
        };

        f.debug_struct("SimpleCache")
            .field("location", &location)
            .finish_non_exhaustive()
    }
}
