//! The builder of a [`HostedBloom`] filter on Redis.
//!
//! A writer *announces* (adds) a key before it writes the row to the database. The servers remember announced
//! keys for some time, while their writes are *in doubt*, so that a rebuild of the filter keeps these keys.

use std::{
    hash::{BuildHasher, RandomState},
    sync::{Arc, atomic::AtomicBool},
    time::Duration,
};

use arc_swap::ArcSwap;
use backends::{Ack, Error, ErrorKind, Redis, Result};

use super::{
    HostedBloom,
    head::{CachedHead, FilterSettings, Head, SegmentKeys},
    script::Scripts,
    stats::Counters,
};
use crate::{Xxh3, fingerprint};

/// The maximum number of segments. A cluster has no use for more.
const MAX_SEGMENTS: u16 = 4_096;
const MIN_LEASE_MS: u32 = 10;

/// Builds a [`HostedBloom`] filter.
#[derive(Clone, Debug)]
pub struct HostedBuilder {
    prefix: Option<String>,
    segments: u16,
    hasher: Option<u64>,
    in_doubt: Duration,
    max_unsettled: u64,
    lease: Duration,
    ack: Ack,
    ack_timeout: Duration,
    is_fsync_trusted: bool,
}

impl HostedBuilder {
    pub(super) fn new() -> Self {
        Self {
            prefix: None,
            segments: 64,
            hasher: None,
            in_doubt: Duration::from_mins(1),
            max_unsettled: 8_000_000,
            lease: Duration::from_secs(15),
            ack: Ack::None,
            ack_timeout: Duration::from_secs(1),
            is_fsync_trusted: false,
        }
    }

    /// Sets the prefix of the filter's Redis keys, which have names such as `{prefix:0}:head`. This is required.
    /// Handles with the same prefix share one filter, so give the filter of each table its own.
    #[must_use]
    pub fn prefix(self, prefix: impl Into<String>) -> Self {
        Self {
            prefix: Some(prefix.into()),
            ..self
        }
    }

    /// Sets how many segments the filter is split into. The default is 64. Each segment holds at most 512 MiB, and
    /// is stored in one hash slot on a cluster. All users of a filter must use the same number, which cannot be
    /// changed later.
    #[must_use]
    pub fn segments(self, segments: u16) -> Self {
        Self { segments, ..self }
    }

    /// Sets the [`fingerprint`] of the hasher that you use for the keys. The default is the fingerprint of [`Xxh3`]
    /// without a seed. All users of a filter must use the same hasher.
    ///
    /// Set this whenever you use another hasher or a seed. Only then can the filter refuse a process or a cache that
    /// uses a different one.
    #[must_use]
    pub fn hasher(self, fingerprint: u64) -> Self {
        Self {
            hasher: Some(fingerprint),
            ..self
        }
    }

    /// Sets how long the servers remember keys that were added with [`announce`](crate::Membership::announce). A
    /// rebuild copies these keys to the new filter, because its database scan may not see their rows yet. The
    /// default is 60 s.
    ///
    /// Keys are remembered for at least this time, and at most twice as long. After you announce a key, your
    /// database write must finish and become visible to scans within this time. All users of a filter must use the
    /// same value, and you cannot change it later.
    #[must_use]
    pub fn in_doubt(self, in_doubt: Duration) -> Self {
        Self { in_doubt, ..self }
    }

    /// Sets the approximate maximum number of recently added keys that the servers remember, so that a rebuild can
    /// copy them to the new filter (see [`in_doubt`](Self::in_doubt)). The default is 8 million, and each key takes
    /// 8 bytes. While the limit is reached, [`announce`](crate::Membership::announce) fails with
    /// [`Overloaded`](ErrorKind::Overloaded).
    ///
    /// You can add up to `max / 2` keys in each `in_doubt` period. This limit is divided evenly among the filter's
    /// [segments](Self::segments). If a single `announce` call has more keys for one segment than that segment's
    /// limit, the call fails with [`Invalid`](ErrorKind::Invalid).
    #[must_use]
    pub fn max_unsettled(self, max: u64) -> Self {
        Self {
            max_unsettled: max,
            ..self
        }
    }

    /// Sets how long other processes must wait before they can take over from a rebuild that has crashed. The
    /// default is 15 s.
    #[must_use]
    pub fn lease(self, lease: Duration) -> Self {
        Self { lease, ..self }
    }

    /// Sets whether [`announce`](crate::Membership::announce) waits for replicas or disks to acknowledge the keys
    /// that it adds. See [`Ack`].
    ///
    /// By default it does not wait. Waiting protects the writes that are running during a
    /// [crash or a failover](super#data-loss-on-servers), so give all writers the same `Ack`. Either way, a server
    /// that restarts or is replaced makes the filter answer `Maybe` until the next rebuild.
    #[must_use]
    pub fn ack(self, ack: Ack) -> Self {
        Self { ack, ..self }
    }

    /// Sets how long [`announce`](crate::Membership::announce) waits for replicas or disks to acknowledge the keys
    /// that it adds. The default is 1 s. If you wait for the disk with `appendfsync everysec`, use 2 s, because a
    /// sync can take longer than the default.
    #[must_use]
    pub fn ack_timeout(self, timeout: Duration) -> Self {
        Self {
            ack_timeout: timeout,
            ..self
        }
    }

    /// Trusts the servers when they report that a write is on disk, and skips the probe in
    /// [`build_with_fsync`](Self::build_with_fsync). Use this if the probe is inconclusive for your servers,
    /// or if you do not need the check.
    #[must_use]
    pub fn trust_fsync(self) -> Self {
        Self {
            is_fsync_trusted: true,
            ..self
        }
    }

    /// Builds the filter on `redis`, after a probe has verified that the server waits for its disk before it
    /// confirms a write. [`Ack::Fsync`] is available only after this probe, or after
    /// [`trust_fsync`](Self::trust_fsync).
    ///
    /// The probe takes about 3 s with `appendfsync everysec`, and one round trip with `always`. On a cluster, it
    /// checks every current primary, but not replicas, even if they are promoted later.
    ///
    /// # Errors
    ///
    /// - [`Config`](ErrorKind::Config) for invalid settings, as in [`build`](Self::build).
    /// - [`Unsupported`](ErrorKind::Unsupported) if a server confirms writes before they are on disk (as
    ///   Valkey 9 does), has no append-only file, never syncs it, or is older than 7.2, or if the probe is
    ///   inconclusive.
    /// - Any connection error.
    ///
    /// # Cancel safety
    ///
    /// This method is cancel safe, because the probe's keys expire.
    pub async fn build_with_fsync(self, redis: Redis) -> Result<HostedBloom> {
        if !self.is_fsync_trusted {
            redis
                .require_fsync("build_with_fsync", "HostedBuilder::trust_fsync")
                .await?;
        }
        // The servers are verified now, so `build` may accept `Ack::Fsync`.
        self.trust_fsync().build(redis)
    }

    /// Builds the filter on `redis`. This sends no commands.
    ///
    /// # Errors
    ///
    /// [`Unsupported`](ErrorKind::Unsupported) if you set [`Ack::Fsync`] without
    /// [`trust_fsync`](Self::trust_fsync). Use [`build_with_fsync`](Self::build_with_fsync) in that case.
    ///
    /// [`Config`](ErrorKind::Config) if the prefix is missing or contains braces, the number of segments is not
    /// between 1 and 4096, or a duration or limit is out of range.
    pub fn build(self, redis: Redis) -> Result<HostedBloom> {
        let invalid = |message: &str| Err(Error::new(ErrorKind::Config, redis.backend(), "build", message));
        if matches!(self.ack, Ack::Fsync { .. }) && !self.is_fsync_trusted {
            return Err(fsync_unverified(redis.backend()));
        }

        let Some(prefix) = &self.prefix else {
            return invalid(
                "a hosted filter needs its own prefix: set HostedBuilder::prefix (up to 0.1.12, the default was \"filter\")",
            );
        };

        if prefix.contains(['{', '}']) {
            return invalid(
                "the prefix must not contain braces, because they would put all segments into one cluster slot",
            );
        }

        if !(1..=MAX_SEGMENTS).contains(&self.segments) {
            return invalid("segments must be from 1 to 4096");
        }

        let Some(in_doubt_ms) = positive_millis(self.in_doubt) else {
            return invalid("in_doubt must be from 1 ms to 49 days");
        };

        let Some(lease_ms) = positive_millis(self.lease).filter(|millis| *millis >= MIN_LEASE_MS) else {
            return invalid("a lease must last from 10 ms to 49 days");
        };

        if self.max_unsettled == 0 {
            return invalid("max_unsettled must be at least 1");
        }

        let settings = FilterSettings {
            segments: self.segments,
            in_doubt_ms,
            hasher: self.hasher.unwrap_or_else(|| fingerprint(&Xxh3::default())),
        };

        let segment_keys: Box<[_]> = (0..self.segments)
            .map(|segment| SegmentKeys::new(prefix, segment))
            .collect();

        let window_bytes = self.max_window_bytes();

        Ok(HostedBloom {
            empty_head: CachedHead::new(Head::empty(settings), &segment_keys[0]),
            // A *head* is the record of a segment that names its tables. None is cached yet.
            heads: ArcSwap::new(Arc::new(vec![None; segment_keys.len()])),
            scripts: Scripts::new(),
            // A random number, which identifies this handle in the lock for rebuilds.
            id: RandomState::new().hash_one(prefix),
            is_rebuilding: AtomicBool::new(false),
            counters: Counters::default(),
            is_hasher_configured: self.hasher.is_some(),
            ack: self.ack,
            ack_timeout: self.ack_timeout,
            redis,
            settings,
            segment_keys,
            window_bytes,
            lease_ms,
        })
    }

    /// Returns the maximum size of a *window*. Each segment has two of these strings, each with the hashes
    /// that were announced in one period of time. All windows together hold `max_unsettled` hashes.
    fn max_window_bytes(&self) -> u64 {
        const HASH_BYTES: u64 = 8;
        const HEADER_BYTES: u64 = 8;
        const MAX_STRING_BYTES: u64 = 512 << 20;

        let windows = 2 * u64::from(self.segments);
        let mean_hashes = self.max_unsettled.div_ceil(windows);

        // Allow a sixteenth more, because hashes are distributed unevenly.
        let max_hashes = mean_hashes.saturating_add(mean_hashes / 16);
        let bytes = max_hashes.saturating_mul(HASH_BYTES).saturating_add(HEADER_BYTES);
        bytes.min(MAX_STRING_BYTES)
    }
}

/// Returns `duration` in milliseconds, or `None` if that is 0 or does not fit.
fn positive_millis(duration: Duration) -> Option<u32> {
    let millis = u32::try_from(duration.as_millis()).ok()?;
    (millis > 0).then_some(millis)
}

/// Returns the error for a filter whose servers were not probed.
#[cold]
pub(super) fn fsync_unverified(backend: &'static str) -> Error {
    let message = "Ack::Fsync requires a check that the servers sync writes to disk: build the filter with \
                   HostedBuilder::build_with_fsync";
    Error::new(ErrorKind::Unsupported, backend, "build", message)
}
