//! The builder of a [`RedisStore`].

use std::{
    marker::PhantomData,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64},
    },
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use backends::{__private::redis::Coalescer, Error, ErrorKind, Redis, Result, Scheme};

use super::{
    RedisStore, lease_read::LeaseReads, own_fills::OwnFills, same_key::SameKeyReads, script::Script,
};
use crate::{Codec, Raw};

/// Builds a [`RedisStore`].
pub struct RedisBuilder<C = Raw> {
    codec: C,
    prefix: Vec<u8>,
    /// Whether the user has set the prefix. Caches with the default prefix are checked more strictly, so that
    /// they do not read each other's entries.
    is_named: bool,
    /// Whether invalidations are published.
    publishes: bool,
    max_value: usize,
    ack_timeout: Duration,
    is_fsync_trusted: bool,
    clock: Option<Box<dyn Fn() -> u64 + Send + Sync>>,
    overrides_server_clock: bool,
}

impl RedisBuilder<Raw> {
    pub(super) fn new() -> Self {
        Self {
            codec: Raw,
            prefix: b"cache".to_vec(),
            is_named: false,
            publishes: true,
            max_value: 8 << 20,
            ack_timeout: Duration::from_secs(1),
            is_fsync_trusted: false,
            clock: None,
            overrides_server_clock: false,
        }
    }
}

impl<C> RedisBuilder<C> {
    /// Sets the key prefix. The default is `cache`. Keys are named `prefix:key`, and invalidations are published on
    /// the channel `prefix:invalidated`.
    ///
    /// Caches on the same servers need different prefixes. A prefix must not start with another prefix followed by
    /// a colon, so you cannot use both `users` and `users:old`. If the prefix contains a hash tag (`{...}`), all
    /// keys of the cache go to the same cluster slot.
    #[must_use]
    pub fn prefix(self, prefix: impl AsRef<[u8]>) -> Self {
        Self {
            prefix: prefix.as_ref().to_vec(),
            is_named: true,
            ..self
        }
    }

    /// Sets the codec for values. The default is [`Raw`].
    #[must_use]
    pub fn codec<D>(self, codec: D) -> RedisBuilder<D> {
        RedisBuilder {
            codec,
            prefix: self.prefix,
            is_named: self.is_named,
            publishes: self.publishes,
            max_value: self.max_value,
            ack_timeout: self.ack_timeout,
            is_fsync_trusted: self.is_fsync_trusted,
            clock: self.clock,
            overrides_server_clock: self.overrides_server_clock,
        }
    }

    /// Sets the maximum size of a value in bytes. The default is 8 MiB. Larger values are rejected with
    /// [`Invalid`](ErrorKind::Invalid).
    #[must_use]
    pub fn max_value(self, bytes: usize) -> Self {
        Self {
            max_value: bytes,
            ..self
        }
    }

    /// Sets whether invalidations are published to other processes. This is on by default.
    ///
    /// On a cluster, every node receives every message. If you turn publishing off, other processes cannot keep
    /// local copies, and you cannot use this store with [`Tiered`](crate::Tiered).
    #[must_use]
    pub fn publish_invalidations(self, publishes: bool) -> Self {
        Self { publishes, ..self }
    }

    /// Sets how long to wait for replicas or disks to acknowledge an invalidation. The default is 1 s. If you wait
    /// for the disk with `appendfsync everysec`, use 2 s, because a sync can take longer than the default.
    #[must_use]
    pub fn ack_timeout(self, timeout: Duration) -> Self {
        Self {
            ack_timeout: timeout,
            ..self
        }
    }

    /// Trusts the servers when they report that a write is on disk, skipping the check in
    /// [`build_with_fsync`](Self::build_with_fsync). Use this if the check is inconclusive for your servers, or you
    /// do not need it.
    #[must_use]
    pub fn trust_fsync(self) -> Self {
        Self {
            is_fsync_trusted: true,
            ..self
        }
    }

    /// Sets the client's clock, which returns milliseconds since the Unix epoch. The default is the system clock.
    /// See [Clocks](super#clocks).
    #[must_use]
    pub fn clock(self, now: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self {
            clock: Some(Box::new(now)),
            overrides_server_clock: false,
            ..self
        }
    }

    /// Replaces both the client's and the server's clock, for tests. `now` returns milliseconds, and must never
    /// return 0. Requires the `conformance` feature.
    #[cfg(feature = "conformance")]
    #[must_use]
    pub fn time(self, now: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self {
            overrides_server_clock: true,
            ..self.clock(now)
        }
    }

    /// Builds a store on `redis`, after a probe has verified that the server waits for its disk before it
    /// confirms a write. [`Ack::Fsync`](crate::Ack::Fsync) is available only after this probe, or after
    /// [`trust_fsync`](Self::trust_fsync).
    ///
    /// The probe takes about 3 s with `appendfsync everysec`, and one round trip with `always`. On a cluster, it
    /// checks every current primary, but not replicas, even if they are promoted later.
    ///
    /// # Errors
    ///
    /// Returns connection errors, or [`Unsupported`](ErrorKind::Unsupported) if the probe is inconclusive or the
    /// server:
    ///
    /// - confirms a write before it is on disk, as Valkey 9 does,
    /// - has no append-only file, or never syncs it, or
    /// - is older than 7.2.
    ///
    /// # Cancel safety
    ///
    /// Cancel-safe. Any keys that the probe has written expire on their own.
    pub async fn build_with_fsync<K, V>(self, redis: Redis) -> Result<RedisStore<K, V, C>>
    where
        C: Codec<V>,
    {
        if !self.is_fsync_trusted {
            redis
                .require_fsync("build_with_fsync", "RedisBuilder::trust_fsync")
                .await?;
        }
        // Servers that have passed the probe count as trusted, which enables `Ack::Fsync`.
        Ok(self.trust_fsync().build(redis))
    }

    /// Builds a store on `redis`.
    ///
    /// To use [`Ack::Fsync`](crate::Ack::Fsync), call [`trust_fsync`](Self::trust_fsync) first, or use
    /// [`build_with_fsync`](Self::build_with_fsync) instead. Otherwise, requesting `Ack::Fsync` fails with
    /// [`Unsupported`](ErrorKind::Unsupported).
    #[must_use]
    pub fn build<K, V>(self, redis: Redis) -> RedisStore<K, V, C>
    where
        C: Codec<V>,
    {
        let is_cluster = redis.backend() == Scheme::RedisCluster.as_str();

        RedisStore {
            coalescer: Coalescer::default(),
            lease_reads: LeaseReads::default(),
            own_fills: OwnFills::new(),
            same_key_reads: Arc::new(SameKeyReads::new()),
            // On a cluster, the keys of an `MGET` would have to be in one slot.
            uses_mget: Arc::new(AtomicBool::new(!is_cluster)),
            redis,
            codec: self.codec,
            channel: [&*self.prefix, b":invalidated"].concat().into(),
            prefix: [&*self.prefix, b":"].concat().into(),
            is_named: self.is_named,
            publishes_invalidations: self.publishes,
            publishes_puts: false,
            max_value_len: self.max_value,
            ack_timeout: self.ack_timeout,
            supports_fsync: self.is_fsync_trusted,
            clock: self.clock.unwrap_or_else(|| Box::new(system_time_ms)),
            overrides_server_clock: self.overrides_server_clock,
            script_hashes: Script::ALL.map(Script::hash),
            undecodable: AtomicU64::new(0),
            types: PhantomData,
        }
    }
}

#[expect(
    clippy::disallowed_methods,
    reason = "entries expire by the time of the server, so a monotonic clock cannot be used"
)]
fn system_time_ms() -> u64 {
    let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

backends::impl_debug!(<C> RedisBuilder { publishes, max_value, ack_timeout, is_fsync_trusted });

/// Returns the error for a store whose servers were not probed.
#[cold]
pub(super) fn fsync_unverified(backend: &'static str) -> Error {
    let message = "Ack::Fsync requires a check that the servers sync writes to disk: build the store with \
                   RedisBuilder::build_with_fsync";
    Error::new(ErrorKind::Unsupported, backend, "invalidate", message)
}
