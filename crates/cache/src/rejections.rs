//! Tells why a cache does not cache: in its counters, in the log, and in `health`.
//!
//! A *rejection* is a loaded value that no later read can use. Reads still succeed, so only the database would
//! notice.

use std::{
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

use backends::{__private::outage::Throttle, Error, ErrorKind, Result};
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::stats::Counters;

/// The number of rejections without a hit in between at which a cache is unhealthy. A single value that is
/// too large, among others that are served, does not make it so.
const UNHEALTHY_STREAK: u64 = 10;
/// How long a rejection counts for `health`. Without this limit, a process that gets no requests while it
/// is unhealthy would never recover.
const PERIOD: Duration = Duration::from_secs(10);

const UNREADABLE: &str = "replacing an entry that was written for another type or by another codec; \
                          programs that share JSON values must use the same struct fields, and the same \
                          name and version in Json::named";

#[derive(Debug)]
pub(crate) struct Rejections {
    cache_name: String,
    warnings: Throttle,
    started: Instant,
    /// The store's count of unreadable entries at the last fill.
    unreadable: AtomicU64,
    last: Mutex<Option<Rejection>>,
}

#[derive(Debug)]
struct Rejection {
    error: Error,
    time: Instant,
    /// The number of hits so far.
    hits: u64,
    /// The number of rejections since the last hit, including this one.
    streak: u64,
}

impl Rejections {
    pub(crate) fn new(cache_name: &str) -> Self {
        Self {
            cache_name: cache_name.to_owned(),
            warnings: Throttle::default(),
            started: Instant::now(),
            unreadable: AtomicU64::new(0),
            last: Mutex::new(None),
        }
    }

    /// Records why a value was not cached. `Invalid` means that the store rejects this value; any other error
    /// is a failure of the store.
    #[cold]
    pub(crate) fn record(&self, counters: &Counters, error: &Error) {
        match error.kind() {
            ErrorKind::Invalid => counters.rejected.increment(),
            // The connection reports an outage itself, and knows when it has ended.
            ErrorKind::Unavailable | ErrorKind::Timeout | ErrorKind::Closed => {
                return counters.store_errors.increment();
            }
            _ => counters.store_errors.increment(),
        }

        let time = Instant::now();
        let hits = counters.hits.sum();
        let mut last = self.last.lock();

        let earlier_streak = last
            .as_ref()
            .filter(|last| last.hits == hits)
            .map_or(0, |last| last.streak);
        *last = Some(Rejection {
            error: error.clone(),
            time,
            hits,
            streak: earlier_streak + 1,
        });
        drop(last);

        if self.warnings.is_due(self.started.elapsed()) {
            tracing::warn!(cache = &*self.cache_name, %error, "a row cannot be cached, so each read loads it from the database");
        }
    }

    /// Records a rejection if the store's count of `unreadable` entries has grown since the last call.
    #[inline]
    pub(crate) fn record_unreadable(&self, counters: &Counters, unreadable: u64) {
        if unreadable > self.unreadable.load(Relaxed) {
            self.unreadable.fetch_max(unreadable, Relaxed);
            self.record(
                counters,
                &Error::new(ErrorKind::Invalid, "cache", "decode", UNREADABLE),
            );
        }
    }

    /// Returns the reason for the last rejection.
    pub(crate) fn last(&self) -> Option<String> {
        self.last.lock().as_ref().map(|last| last.error.to_string())
    }

    /// Fails if values are being rejected, and none is served.
    pub(crate) fn health(&self, counters: &Counters) -> Result<()> {
        let last = self.last.lock();
        let Some(last) = last.as_ref() else {
            return Ok(());
        };

        if last.streak < UNHEALTHY_STREAK || last.hits != counters.hits.sum() || last.time.elapsed() >= PERIOD
        {
            return Ok(());
        }

        let Rejection { error, streak, .. } = last;
        let message =
            format!("caching is failing: {streak} values were not cached, with no hit in between: {error}");
        Err(Error::new(error.kind(), error.backend(), "health", message))
    }
}
