//! [`Cache`] and its read path, up to the point where a read hits or misses. `load.rs` handles misses, and
//! `write.rs` handles writes.
//!
//! A *row* lives in the database (the source), and an *entry* is its cached copy in the store. An optional
//! membership *filter* in front of both rules out keys that definitely have no row.

use std::{
    borrow::Cow,
    fmt,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use backends::{Error, ErrorKind, Result};
use tokio::{sync::Semaphore, task::JoinSet};

use crate::{
    Ack, Acks, Key, Protocol, Reads, Source, StaleRisk, Stats, Store, WriteError,
    backend::Entry,
    builder::{Builder, Settings},
    cooldown::Cooldowns,
    deadlock,
    filter::OptionalFilter,
    flights::Flights,
    freshness,
    invalidation_queue::InvalidationQueue,
    lease_wait::{ForeignLeases, OfferedLeases},
    load::run_to_completion,
    rejections::Rejections,
    rng::{SeededRng, fraction},
    stats::Counters,
};

/// A read-through cache in front of a database. It loads rows from the source `S`, and caches them in the store
/// `T`.
///
/// Clones share all state. The futures need a Tokio runtime with time enabled.
///
/// ```
/// use cache::{Cache, Memory, Reads, Result, Row, Source, Version};
///
/// #[derive(Debug)]
/// struct Greetings;
///
/// impl Source<String, String> for Greetings {
///     fn reads(&self) -> Reads {
///         Reads::Latest
///     }
///
///     async fn load(&self, name: &String) -> Result<Row<String>> {
///         Ok(Row::new(format!("hello, {name}"), Version::MAX))
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<()> {
/// let cache = Cache::builder(Greetings, Memory::builder().max_capacity(10_000).build()?).build()?;
/// assert_eq!(cache.get(&"ann".to_owned()).await?.as_deref(), Some("hello, ann"));
/// assert_eq!(cache.stats().misses, 1);
/// # Ok(())
/// # }
/// ```
///
/// To share entries between processes, get the store from `cache::open`. `Tiered` adds local copies in front
/// of Redis. For read-only rows, `ReadOnly` makes a source from a function.
///
/// # Defaults
///
/// An entry stays fresh for a minute, and a missing row is cached for five seconds. Leases and floors last
/// three seconds.
pub struct Cache<K: Key, V, S, T> {
    pub(crate) inner: Arc<Inner<K, V, S, T>>,
}

/// The state that the clones of a cache share.
pub(crate) struct Inner<K: Key, V, S, T> {
    /// Identifies the cache in logs; empty if it has no name.
    pub(crate) name: Arc<str>,
    /// Keeps this cache in the `registry`, which prevents caches of other rows from using the same keys. The
    /// registry identifies the source and the store by their addresses, so this field is dropped before them.
    pub(crate) registration: Arc<()>,
    pub(crate) source: S,
    pub(crate) store: T,
    pub(crate) settings: Settings,
    /// The loads in progress.
    pub(crate) flights: Flights<K, V>,
    /// The leases that other processes hold, and that loads in this process are waiting for.
    pub(crate) foreign_leases: ForeignLeases,
    pub(crate) offered_leases: OfferedLeases,
    /// The keys whose refreshes are backing off after a failure.
    pub(crate) cooldowns: Cooldowns<K>,
    /// Why values were not cached.
    pub(crate) rejections: Rejections,
    pub(crate) filter: OptionalFilter,
    /// Failed invalidations that are queued for a retry. The entries of their keys must not be served.
    pub(crate) retry_queue: InvalidationQueue<K>,
    pub(crate) log: crate::write::InvalidationLog,
    /// Limits the number of refreshes in the background.
    pub(crate) refresh_permits: Arc<Semaphore>,
    pub(crate) counters: Counters,
    pub(crate) rng: SeededRng,
    /// Whether this cache or its store was closed.
    pub(crate) closed: AtomicBool,
}

impl<S, T> Cache<String, (), S, T> {
    /// Returns a builder for a cache that loads rows from `source` and caches them in `store`.
    pub const fn builder(source: S, store: T) -> Builder<S, T> {
        Builder::new(source, store)
    }
}

#[expect(
    clippy::manual_async_fn,
    reason = "an explicit `Send` bound is proved here once; at a caller's `spawn`, the compiler cannot prove it for `dyn` stores"
)]
impl<K: Key, V: Clone + Send + Sync + 'static, S: Source<K, V>, T: Store<K, V>> Cache<K, V, S, T> {
    /// Returns the value of `key`, or `None` if there is no row.
    ///
    /// On a miss, this loads the row from the database. Concurrent reads of the key share one load, even across
    /// processes that use the same store. No matter how often the key is written, a read waits for at most two
    /// loads, or four if other processes are also loading it. Failed loads are not cached. If the store is down,
    /// every read is a miss.
    ///
    /// A load starts in your task, but moves to a background task as soon as a call to the source or the store
    /// returns `Pending`. Your source must therefore not use task-local values. It must not block the thread
    /// either, or a timeout around this call will fire late. Use [`spawn_blocking`](tokio::task::spawn_blocking)
    /// for a blocking driver.
    ///
    /// # Limits
    ///
    /// - If loads wait for each other through a spawned task or thread, the cache cannot detect the cycle,
    ///   and they wait until the `load_timeout`. The same applies to a cycle that spans processes.
    /// - On Redis, a slow load is not cached if it overlapped an earlier load that failed or was dropped.
    /// - Other processes stop waiting and load the row themselves after `Builder::load_timeout`, or once two
    ///   loads in a row have failed.
    /// - Concurrent calls share one `GET` of a large Redis value, but calls of `get_many` do not.
    ///
    /// # Errors
    ///
    /// - The database's error if the load fails. Every read that has waited for that load gets a clone of it.
    /// - [`Unavailable`](ErrorKind::Unavailable) if this read waited for a load that panicked.
    /// - [`Timeout`](ErrorKind::Timeout) if the load exceeds [`Builder::load_timeout`].
    /// - [`Invalid`](ErrorKind::Invalid) if the load reads from the cache and would deadlock by waiting for its own
    ///   result. The error lists the keys in the cycle.
    /// - [`Closed`](ErrorKind::Closed) after [`close`](Self::close).
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe. The load continues in the background, and its result is cached.
    pub fn get(&self, key: &K) -> impl Future<Output = Result<Option<V>>> + Send {
        async move {
            if !self.inner.filter.is_disabled() && self.inner.filter_denies(key).await {
                // The filter rules out the key, so there is no row.
                return self.inner.check_open("get").map(|()| None);
            }

            // A database may accept several spellings of a key. All of them use one entry, so that a write
            // under any spelling invalidates it.
            let canonical = self.inner.source.canonical_key(key);
            let key = canonical.as_ref().unwrap_or(key);

            if self.inner.retry_queue.contains(key) {
                // An invalidation of this key is still queued for a retry, so skip the store, whose entry may be
                // stale. A skipped store cannot report that it is closed, so check that here.
                self.inner.check_open("get")?;
            } else {
                match self.inner.store.get(key).await {
                    Ok(Some(entry)) => return Ok(self.inner.serve(key, entry)),
                    Ok(None) => {}
                    // A store error counts as a miss, unless the store is closed.
                    Err(error) => self.inner.record_store_error(error)?,
                }
            }

            self.inner.counters.misses.increment();
            self.inner.load(key).await
        }
    }

    /// Returns the values of `keys`, in order. This queries the store once, and loads missing rows concurrently.
    ///
    /// # Errors
    ///
    /// Each key has its own result, which can fail for the same reasons as [`get`](Self::get).
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe, like [`get`](Self::get).
    pub fn get_many(&self, keys: &[K]) -> impl Future<Output = Vec<Result<Option<V>>>> + Send {
        async move {
            if self.inner.filter.is_disabled() {
                return self.get_many_unfiltered(keys).await;
            }

            // If the filter fails, no key is ruled out.
            let answers = self.inner.filter.which_are_absent(keys).await;
            let absent_flags = answers.unwrap_or_else(|_| {
                self.inner.counters.filter_errors.increment();
                vec![false; keys.len()]
            });

            let allowed = keys.iter().zip(&absent_flags).filter(|(_, absent)| !**absent);
            let allowed: Vec<K> = allowed.map(|(key, _)| key.clone()).collect();

            // There is one value for each allowed key, so the fallback below is not expected to be used.
            let mut values = self.get_many_unfiltered(&allowed).await.into_iter();

            // Put the keys that the filter ruled out back in their original positions.
            let mut results = Vec::with_capacity(keys.len());
            for is_absent in absent_flags {
                let result = if is_absent {
                    self.inner.counters.filtered.increment();
                    self.inner.check_open("get_many").map(|()| None)
                } else {
                    values
                        .next()
                        .unwrap_or_else(|| Err(self.inner.closed_error("get_many", RUNTIME_ENDED)))
                };
                results.push(result);
            }

            results
        }
    }

    /// Reads all `keys` from the store, and loads the ones that are missing.
    async fn get_many_unfiltered(&self, keys: &[K]) -> Vec<Result<Option<V>>> {
        if self.inner.is_closed() {
            return keys
                .iter()
                .map(|_| Err(self.inner.closed_error("get_many", CLOSED)))
                .collect();
        }

        // The entry of a key in the retry queue may be stale. Check the queue both before and after the query,
        // because the invalidation may be delivered in between, and the response may predate it.
        let keys = &*self.inner.canonical_keys(keys);
        let was_queued: Vec<bool> = keys
            .iter()
            .map(|key| self.inner.retry_queue.contains(key))
            .collect();
        let entries = self.inner.store.get_many(keys).await;

        let mut values = Vec::with_capacity(keys.len());
        let mut missing = Vec::new();
        for (index, (key, entry)) in keys.iter().zip(entries).enumerate() {
            let may_be_stale = was_queued[index] || self.inner.retry_queue.contains(key);
            let entry = if may_be_stale {
                Ok(None)
            } else {
                // A store error counts as a miss, unless the store is closed.
                entry.or_else(|error| self.inner.record_store_error(error).map(|()| None))
            };

            let value = match entry {
                Ok(Some(entry)) => Ok(self.inner.serve(key, entry)),
                Ok(None) => {
                    missing.push(index);

                    // The load replaces this, unless the runtime shuts down first.
                    Err(self.inner.closed_error("get_many", RUNTIME_ENDED))
                }
                Err(closed) => Err(closed),
            };
            values.push(value);
        }

        self.load_missing(keys, missing, &mut values).await;
        values
    }

    /// Loads the keys at the indices `missing`, a limited number at a time, and writes the results to the
    /// same indices of `values`.
    async fn load_missing(&self, keys: &[K], missing: Vec<usize>, values: &mut [Result<Option<V>>]) {
        let mut missing = missing.into_iter();
        let mut loads = JoinSet::new();

        loop {
            let free_slots = self.inner.settings.max_batch_loads - loads.len();
            for index in missing.by_ref().take(free_slots) {
                let inner = Arc::clone(&self.inner);
                let key = keys[index].clone();
                inner.counters.misses.increment();

                let load = async move { (index, inner.load(&key).await) };
                // If the caller is itself a load, deadlock detection must carry over to the new task.
                loads.spawn(deadlock::inherit(Box::pin(load)));
            }

            match loads.join_next().await {
                None => return,
                Some(Ok((index, value))) => values[index] = value,
                Some(Err(error)) => match error.try_into_panic() {
                    Ok(panic) => std::panic::resume_unwind(panic),
                    // Tasks are cancelled only when the runtime shuts down.
                    Err(_) => return,
                },
            }
        }
    }

    /// Writes the row of `key`, then invalidates its entry.
    ///
    /// # Errors
    ///
    /// The [`WriteError`] tells you whether the row was written, and how long readers may still see the old value.
    /// After [`close`](Self::close), this returns [`WriteError::Closed`] without changing the database.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the write and the invalidation still run to completion.
    pub fn write(&self, key: &K, value: V) -> impl Future<Output = Result<Acks, WriteError>> + Send {
        async move { self.write_or_delete(key, Some(value)).await }
    }

    /// Deletes the row of `key`, then invalidates its entry.
    ///
    /// # Errors
    ///
    /// The [`WriteError`] tells you whether the row was deleted.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the deletion and the invalidation still run to completion.
    pub fn delete(&self, key: &K) -> impl Future<Output = Result<Acks, WriteError>> + Send {
        async move { self.write_or_delete(key, None).await }
    }

    async fn write_or_delete(&self, key: &K, value: Option<V>) -> Result<Acks, WriteError> {
        let inner = Arc::clone(&self.inner);
        let key = key.clone();

        // A caller that is dropped between the write and the invalidation would leave a stale entry.
        let written =
            run_to_completion(Box::pin(async move { inner.write(&key, value.as_ref()).await })).await;
        // The result is missing only if the runtime shut down during the write.
        written.unwrap_or_else(|| {
            Err(WriteError::Source(
                self.inner.closed_error("write", RUNTIME_ENDED),
            ))
        })
    }

    /// Invalidates the entry for `key`, and adds the key to the cache's membership filter, if it has one. Call this
    /// after another program has written the row.
    ///
    /// `floor` is the highest version of the row that is now stale. Pass `Floor::UNKNOWN` if you do not know the
    /// version.
    ///
    /// # Errors
    ///
    /// Returns [`WriteError::NotInvalidated`] if the store fails, [`WriteError::UnderReplicated`] if too few replicas or
    /// disks acknowledge the invalidation, [`WriteError::NotInFilter`] if the filter fails, and
    /// [`WriteError::Closed`] if the cache is closed.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may or may not have invalidated the entry.
    pub fn invalidate(
        &self,
        key: &K,
        floor: crate::Floor,
    ) -> impl Future<Output = Result<Acks, WriteError>> + Send {
        async move { self.inner.invalidate_row(key, floor).await }
    }

    /// Returns a snapshot of the cache's counters.
    #[must_use]
    pub fn stats(&self) -> Stats {
        self.inner.counters.read()
    }

    /// Returns the most recent reason why a value could not be cached.
    ///
    /// The value may be too large or may not survive a round trip through its codec, another program may store a
    /// different type under the same key, or the server may be rejecting the commands. Such a row is loaded on
    /// every read, and counted in [`Stats::rejected`] or [`Stats::store_errors`].
    #[must_use]
    pub fn last_rejection(&self) -> Option<String> {
        self.inner.rejections.last()
    }

    /// Returns the number of failed invalidations that are queued for a retry.
    #[must_use]
    pub fn pending(&self) -> usize {
        self.inner.retry_queue.len()
    }

    /// Returns the ways in which this configuration can leave a stale entry in the cache until it expires.
    ///
    /// The result omits two risks that apply to every configuration. A process can die between a write and its
    /// invalidation. The store can also fail over to a replica that had not acknowledged the invalidation.
    ///
    /// This is how often a simulation with 1,000,000 schedules of readers, writers, evictions and faults ends
    /// with a stale entry, using leases and floors. `docs/guarantees.md` has the command.
    ///
    /// | if | schedules with a stale entry |
    /// |---|---|
    /// | loads read the latest row | 0 |
    /// | two writes may have the same version | 0 |
    /// | loads may lag, and nothing is evicted | 0 |
    /// | loads may lag, and entries are evicted and expire, which this method reports | 0.79 % |
    #[must_use]
    pub fn stale_risks(&self) -> Vec<StaleRisk> {
        let Settings { protocol, ack, .. } = self.inner.settings;
        let mut risks = Vec::new();
        if protocol != Protocol::Lease {
            risks.push(StaleRisk::Protocol(protocol));
        }

        if self.inner.source.reads() == Reads::MayLag {
            risks.push(StaleRisk::ReplicaLag);
        }

        let waits_for_no_replica =
            matches!(ack, Ack::None | Ack::Replicas(0) | Ack::Fsync { replicas: 0, .. });
        if waits_for_no_replica && self.inner.store.capability().replicas {
            risks.push(StaleRisk::Failover);
        }
        risks
    }

    /// Returns the store that holds the entries.
    pub fn store(&self) -> &T {
        &self.inner.store
    }

    /// Returns the source that rows are loaded from.
    pub fn source(&self) -> &S {
        &self.inner.source
    }

    /// Checks that the store responds and that values are being cached. Cancel-safe.
    ///
    /// # Errors
    ///
    /// Fails if the store is unavailable. It also fails if ten values could not be cached and there was no cache
    /// hit in between. The error then contains the reason from [`last_rejection`](Self::last_rejection). The check
    /// passes again after the next hit, or ten seconds after the last rejected value.
    pub fn health(&self) -> impl Future<Output = Result<()>> + Send {
        self.inner.health()
    }

    /// Closes the cache and its store, which also closes every other cache that uses this store. Later calls fail
    /// without touching the database:
    ///
    /// | | after `close` |
    /// |---|---|
    /// | [`get`](Self::get), [`get_many`](Self::get_many), [`health`](Self::health) | [`Closed`](ErrorKind::Closed) |
    /// | [`write`](Self::write), [`delete`](Self::delete), [`invalidate`](Self::invalidate) | [`WriteError::Closed`]: nothing was written or invalidated |
    /// | a running read | finishes its load, but does not cache the row |
    /// | a running write | finishes. If the database already has the row, the result is [`WriteError::NotInvalidated`] with `queued: false`, and the old entry remains until it expires |
    /// | queued invalidations | are no longer delivered |
    ///
    /// If you close the store instead of the cache, the cache only detects this when its next call to the store
    /// fails. A write can therefore still change the database, and then fail to invalidate the entry.
    ///
    /// # Errors
    ///
    /// Returns [`Conflict`](ErrorKind::Conflict) if invalidations were still queued, or the store's error if it
    /// fails to close.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe.
    pub fn close(&self) -> impl Future<Output = Result<()>> + Send {
        async move {
            self.inner.closed.store(true, Ordering::Release);
            self.inner.store.close().await?;

            match self.inner.retry_queue.len() {
                0 => Ok(()),
                queued => {
                    let message = format!(
                        "{queued} invalidations were not delivered before the cache closed; the old entries stay until they expire"
                    );
                    Err(Error::new(
                        ErrorKind::Conflict,
                        self.inner.backend(),
                        "close",
                        message,
                    ))
                }
            }
        }
    }
}

impl<K: Key, V: Clone + Send + Sync + 'static, S: Source<K, V>, T: Store<K, V>> Inner<K, V, S, T> {
    /// Counts a hit and returns the value of `entry`. Starts a background refresh if one is due.
    #[inline]
    fn serve(self: &Arc<Self>, key: &K, entry: Entry<V>) -> Option<V> {
        self.counters.hits.increment();
        // The entry is a cached "not found" result.
        if entry.value.is_none() {
            self.counters.negative_hits.increment();
        }

        // `fresh_ms` is how much longer the entry is fresh.
        if entry.fresh_ms <= 0 {
            self.counters.stale_hits.increment();
        }

        // A stale entry is always refreshed. A fresh one may be refreshed early, with a probability that grows as
        // it gets closer to becoming stale.
        let random = || fraction(self.rng.next());
        if freshness::should_refresh(entry.fresh_ms, entry.load_ms, self.settings.early_refresh, random) {
            self.refresh(key, entry.fresh_until);
        }
        entry.value
    }

    pub(crate) async fn health(&self) -> Result<()> {
        self.store.health().await?;
        self.rejections.health(&self.counters)
    }

    /// Returns the keys under which the rows of `keys` are cached.
    fn canonical_keys<'a>(&self, keys: &'a [K]) -> Cow<'a, [K]> {
        let mut canonical = Cow::Borrowed(keys);
        for (index, key) in keys.iter().enumerate() {
            if let Some(canonical_key) = self.source.canonical_key(key) {
                canonical.to_mut()[index] = canonical_key;
            }
        }

        canonical
    }

    /// Returns whether the filter rules out `key`, and counts the read as filtered if so. If the filter fails, the
    /// key is assumed to exist.
    async fn filter_denies(&self, key: &K) -> bool {
        // `None` means that the filter cannot answer without waiting.
        let is_absent = match self.filter.is_absent_now(key) {
            Some(is_absent) => is_absent,
            None => match self.filter.which_are_absent(std::slice::from_ref(key)).await {
                Ok(flags) => flags == [true],
                Err(_) => {
                    self.counters.filter_errors.increment();
                    return false;
                }
            },
        };

        if is_absent {
            self.counters.filtered.increment();
        }
        is_absent
    }

    /// Counts a store error, and ignores it unless the store is closed.
    fn record_store_error(&self, error: Error) -> Result<()> {
        if self.close_if_store_closed(&error) {
            return Err(error);
        }
        self.counters.store_errors.increment();
        Ok(())
    }

    pub(crate) fn backend(&self) -> &'static str {
        self.store.capability().backend
    }

    /// Creates an error of the kind [`Closed`](ErrorKind::Closed).
    pub(crate) fn closed_error(&self, op: &'static str, message: &'static str) -> Error {
        Error::new(ErrorKind::Closed, self.backend(), op, message)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.closed.load(Ordering::Acquire)
    }

    pub(crate) fn check_open(&self, op: &'static str) -> Result<()> {
        if self.is_closed() {
            Err(self.closed_error(op, CLOSED))
        } else {
            Ok(())
        }
    }

    /// Returns whether `error` says that the store is closed. If so, it marks this cache as closed, too.
    pub(crate) fn close_if_store_closed(&self, error: &Error) -> bool {
        let is_store_closed = error.kind() == ErrorKind::Closed;
        if is_store_closed {
            self.closed.store(true, Ordering::Release);
        }
        is_store_closed
    }
}

const CLOSED: &str = "the cache was closed";
pub(crate) const RUNTIME_ENDED: &str = "the runtime has shut down";

impl<K: Key, V, S, T> Clone for Cache<K, V, S, T> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
        }
    }
}

impl<K: Key, V, S: fmt::Debug, T: fmt::Debug> fmt::Debug for Cache<K, V, S, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Cache")
            .field("source", &self.inner.source)
            .field("store", &self.inner.store)
            .finish_non_exhaustive()
    }
}
