//! [`Store`], the interface that every backend of a cache implements, and the types of its requests and
//! responses.
//!
//! A key has up to three things: its *content* (the cached row), a *lease* (the right to fill it, which an
//! invalidation revokes), and a *floor* (the version that a fill must exceed after an invalidation).

use std::{fmt, sync::Arc, time::Duration};

use backends::{Ack, BoxFuture, Result};

use crate::{
    Floor, Version,
    backend::{FillResponse, LeaseResponse, LeaseToken},
};

// `contract!` declares the trait as it is written, and a macro of the same name. `DynStore` below uses that
// macro to repeat the methods: `declared` with boxed futures, `boxed` to implement these, and `forwarded` to
// call them through an `Arc`.
backends::contract! {
    /// The storage backend of a cache. It holds the entries, and grants the leases that allow a load to cache its
    /// row.
    ///
    /// # Contract
    ///
    /// Each call is one atomic step on one key, as defined by [`slot`](crate::slot). A store may drop any key at
    /// any time, for example when it is full or restarts, but it must drop the key's cached row, lease and
    /// [floor](crate::Floor) together. Once [`invalidate`](Self::invalidate) returns, the store must not serve a
    /// row that was cached before the call, or accept a [`fill`](Self::fill) whose lease was granted before the
    /// call.
    ///
    /// Test your implementation with `cache::conformance`, which requires the `conformance` feature.
    pub trait Store<K, V>: fmt::Debug + Send + Sync + 'static {
        /// Returns the capabilities of this backend.
        fn capability(&self) -> Capability;

        /// Returns the entry of `key`, fresh or stale.
        ///
        /// # Errors
        ///
        /// Returns connection errors, or [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close). An
        /// entry that cannot be decoded is treated as missing, and counted in the store's statistics.
        ///
        /// # Cancel safety
        ///
        /// Cancel-safe.
        fn get(&self, key: &K) -> impl Future<Output = Result<Option<Entry<V>>>> + Send;

        /// Returns the entries of `keys`, in order. Over a network, this takes one round trip for each
        /// server.
        ///
        /// # Errors
        ///
        /// Each key has its own result, which can fail for the same reasons as [`get`](Self::get).
        ///
        /// # Cancel safety
        ///
        /// Cancel-safe.
        fn get_many(&self, keys: &[K]) -> impl Future<Output = Vec<Result<Option<Entry<V>>>>> + Send;

        /// Requests a lease on `key`, which is the exclusive right to cache its row after loading it.
        ///
        /// # Errors
        ///
        /// Returns connection errors, or [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close).
        ///
        /// # Cancel safety
        ///
        /// If you drop the future, the lease may still be granted. It stays unused until it expires.
        fn lease(&self, key: &K, request: LeaseRequest) -> impl Future<Output = Result<LeaseResponse<Entry<V>>>> + Send;

        /// Stores a loaded row, if the lease identified by `token` is still valid.
        ///
        /// # Errors
        ///
        /// Returns connection errors, [`Closed`](crate::ErrorKind::Closed) if the store is closed, or
        /// [`Invalid`](crate::ErrorKind::Invalid) if the value exceeds the size limit.
        ///
        /// # Cancel safety
        ///
        /// A dropped call has stored either the whole entry or nothing.
        fn fill(&self, key: &K, token: LeaseToken, fill: Fill<V>) -> impl Future<Output = Result<FillResponse>> + Send;

        /// Extends the lease identified by `token` to at least `ttl` from now. Returns whether the lease was still
        /// valid. A revoked or expired lease cannot be extended.
        ///
        /// # Errors
        ///
        /// Returns connection errors, or [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close).
        ///
        /// # Cancel safety
        ///
        /// A dropped call may or may not have taken effect.
        fn renew(&self, key: &K, token: LeaseToken, ttl: Duration) -> impl Future<Output = Result<bool>> + Send;

        /// Returns the token of the current lease on `key`, no matter who holds it. The lease may have expired.
        ///
        /// A caller that has waited too long for the holder loads the row itself, and fills the entry with this
        /// token. This is as safe as holding the lease: if the token is valid both before and after a load, no
        /// invalidation happened in between.
        ///
        /// # Errors
        ///
        /// Returns connection errors, or [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close).
        ///
        /// # Cancel safety
        ///
        /// Cancel-safe.
        fn current_lease(&self, key: &K) -> impl Future<Output = Result<Option<LeaseToken>>> + Send;

        /// Returns how many times this store could not decode an entry that it had filled itself, so that the cache
        /// can report values that are never cached. A store that does not encode its values returns 0.
        fn unreadable_entries(&self) -> u64;

        /// Returns where the entries are, so that [`Builder::build`](crate::Builder::build) can refuse two caches that
        /// would read each other's entries. Returns `None` if no other store in this process can reach them.
        fn namespace(&self) -> Option<Namespace>;

        /// Releases a lease. It is not an error if the lease is no longer valid.
        ///
        /// # Errors
        ///
        /// Returns connection errors, or [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close).
        ///
        /// # Cancel safety
        ///
        /// A dropped call may or may not have released the lease. If not, it expires.
        fn release(&self, key: &K, token: LeaseToken) -> impl Future<Output = Result<()>> + Send;

        /// Removes the cached value of `key` and revokes its lease. For the duration `keep`, the store rejects
        /// loaded rows whose version is at or below `floor`.
        ///
        /// Returns the acknowledgements that the invalidation received from replicas and disks. The call succeeds
        /// even if there are too few of them, so the caller must compare the result with `ack`.
        ///
        /// # Errors
        ///
        /// Returns connection errors, [`Closed`](crate::ErrorKind::Closed) if the store is closed, or
        /// [`Unsupported`](crate::ErrorKind::Unsupported) if the backend cannot provide `ack`.
        ///
        /// # Cancel safety
        ///
        /// A dropped call may or may not have taken effect.
        fn invalidate(
            &self,
            key: &K,
            floor: Floor,
            keep: Duration,
            ack: Ack,
        ) -> impl Future<Output = Result<Acks>> + Send;

        /// Stores a row unconditionally, without checking for a lease or a recent invalidation. This is for the
        /// [protocols](crate::Protocol) that do not use leases.
        ///
        /// # Errors
        ///
        /// Returns connection errors, [`Closed`](crate::ErrorKind::Closed) if the store is closed, or
        /// [`Invalid`](crate::ErrorKind::Invalid) if the value exceeds the size limit.
        ///
        /// # Cancel safety
        ///
        /// A dropped call has stored either the whole entry or nothing.
        fn put(&self, key: &K, fill: Fill<V>) -> impl Future<Output = Result<()>> + Send;

        /// Removes everything that is stored for `key`, including the record of a recent invalidation (its floor).
        /// This is for the [protocols](crate::Protocol) that do not use leases, and for tests that simulate an
        /// eviction.
        ///
        /// # Errors
        ///
        /// Returns connection errors, or [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close).
        ///
        /// # Cancel safety
        ///
        /// A dropped call may or may not have taken effect.
        fn remove(&self, key: &K) -> impl Future<Output = Result<()>> + Send;

        /// Checks that the backend responds. Cancel-safe.
        ///
        /// # Errors
        ///
        /// Returns an error if the backend cannot serve requests now.
        fn health(&self) -> impl Future<Output = Result<()>> + Send;

        /// Closes the store. Later calls fail with [`Closed`](crate::ErrorKind::Closed). Closing twice is not
        /// an error. Cancel-safe.
        ///
        /// # Errors
        ///
        /// Returns an error if pending work could not be finished within the drain deadline.
        fn close(&self) -> impl Future<Output = Result<()>> + Send;
    }
}

/// An object-safe version of [`Store`], for a backend that is chosen at run time. Every `Store` implements
/// it, and an `Arc<dyn DynStore>` implements `Store`.
pub trait DynStore<K, V>: fmt::Debug + Send + Sync + 'static {
    Store!(declared [where K: 'a, V: 'a]);
}

impl<K: Sync, V: Send, S: Store<K, V>> DynStore<K, V> for S {
    Store!(boxed [where K: 'a, V: 'a]);
}

impl<K: Send + Sync + 'static, V: Send + 'static> Store<K, V> for Arc<dyn DynStore<K, V>> {
    Store!(forwarded);
}

/// Lets several caches share a store.
impl<K: Send + Sync + 'static, V: Send + 'static, S: Store<K, V>> Store<K, V> for Arc<S> {
    Store!(forwarded);
}

/// A cached row as returned by a store, with its version and remaining lifetime.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Entry<V> {
    /// The value, or `None` if the row is known to be absent.
    pub value: Option<V>,
    /// The version of the row.
    pub version: Version,
    /// The time until the entry becomes stale, in milliseconds. Zero or less if it is stale.
    pub fresh_ms: i64,
    /// The time until the entry expires, in milliseconds.
    pub expires_ms: u64,
    /// The time at which the entry becomes stale, in milliseconds on the clock of the store. To refresh this entry,
    /// pass this value as [`LeaseRequest::seen`].
    pub fresh_until: u64,
    /// How long it took to load the row, in milliseconds.
    pub load_ms: u32,
}

/// A request for a lease, which is the exclusive right to cache a row after loading it. See [`Store::lease`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaseRequest {
    /// The token that identifies the lease.
    pub token: LeaseToken,
    /// The duration of the lease.
    pub ttl: Duration,
    /// To refresh an entry that you have read, set this to that entry's [`fresh_until`](Entry::fresh_until). After
    /// a miss, set it to `None`.
    pub seen: Option<u64>,
}

/// A loaded row, and how long to keep it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fill<V> {
    /// The value, or `None` for an absent row.
    pub value: Option<V>,
    /// The version of the row.
    pub version: Version,
    /// How long the entry is fresh.
    pub fresh: Duration,
    /// How long the entry is kept in total, including the time during which it is stale. This is at least as long
    /// as `fresh`.
    pub keep: Duration,
    /// How long it took to load the row.
    pub load_time: Duration,
}

/// The acknowledgements that an invalidation received from replicas and disks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct Acks {
    /// The number of replicas that have the invalidation: in memory for [`Ack::Replicas`], or on disk for
    /// [`Ack::Fsync`].
    pub replicas: u32,
    /// Whether the primary has written the invalidation to disk. This is only meaningful if you requested it with
    /// [`Ack::Fsync`].
    pub fsynced: bool,
}

impl Acks {
    /// Creates a value from the number of replicas that acknowledged, and whether the primary has synced to disk.
    #[must_use]
    pub const fn new(replicas: u32, fsynced: bool) -> Self {
        Self { replicas, fsynced }
    }

    /// Returns whether these acknowledgements meet the durability level `want`.
    #[must_use]
    pub const fn satisfy(self, want: Ack) -> bool {
        want.is_satisfied(self.replicas, self.fsynced)
    }
}

/// Identifies the entries of a store that other stores can reach too. See [`Store::namespace`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Namespace {
    /// Identifies the server, the format and the prefix of the entries. Two namespaces overlap if the path of one
    /// starts with that of the other.
    pub path: String,
    /// Identifies the server if the store uses the default prefix, which two caches may share by mistake. It is `None`
    /// if the user has named the store.
    pub default_server: Option<String>,
}

backends::capability! {
    /// Describes what a store supports.
    pub struct Capability {
        /// The name of the backend in errors and metrics.
        pub backend: &'static str,
        /// Whether several processes share the entries and leases.
        pub shared: bool = false,
        /// The maximum number of entries, or `None` if the only limit is the available memory or the server's
        /// configuration.
        pub max_entries: Option<usize> = None,
        /// Whether [`Ack::Replicas`] is supported.
        pub replicas: bool = false,
        /// Whether [`Ack::Fsync`] is supported.
        pub fsync: bool = false,
    }
}

impl Capability {
    /// Returns whether `ack` is supported.
    #[must_use]
    pub const fn supports(&self, ack: Ack) -> bool {
        match ack {
            Ack::None => true,
            Ack::Replicas(_) => self.replicas,
            Ack::Fsync { .. } => self.fsync,
        }
    }
}

/// A store that reports invalidations from all processes, so that each process can keep local copies.
pub trait InvalidationSource<K>: Send + Sync + 'static {
    /// Subscribes to the invalidations. The first event reports whether the subscription is active.
    ///
    /// # Errors
    ///
    /// [`Closed`](crate::ErrorKind::Closed), or another error if the backend cannot publish invalidations.
    fn listen(&self) -> Result<Box<dyn InvalidationStream<K>>>;
}

/// A subscription to invalidations.
pub trait InvalidationStream<K>: Send {
    /// Waits for the next event, in order. Returns `None` if no further event can arrive. Cancel-safe.
    ///
    /// A subscriber that reads too slowly receives [`Lost`](InvalidationEvent::Lost).
    fn next(&mut self) -> BoxFuture<'_, Option<InvalidationEvent<K>>>;
}

/// An event from an [`InvalidationStream`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum InvalidationEvent<K> {
    /// The subscription is active: from now on, every invalidation is reported.
    Subscribed,
    /// An entry was invalidated.
    Invalidated {
        /// The key of the entry.
        key: K,
        /// The highest version of the row that is now stale.
        floor: Floor,
    },
    /// The subscription was interrupted or fell behind, so you may miss invalidations. Do not use any local copy
    /// until the next [`Subscribed`](Self::Subscribed).
    Lost,
}
