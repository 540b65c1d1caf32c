//! The counters of a cache, and [`Stats`], a snapshot of them.
//!
//! A *load* reads a row from the database, and a *fill* stores it in the cache. A fill needs the key's
//! *lease*, which an invalidation revokes.

use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

use crate::backend::Refusal;

/// Declares the public snapshot [`Stats`] and the live `Counters`, with the same fields.
macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A snapshot of a cache's counters, which start at zero when the cache is built.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        #[non_exhaustive]
        pub struct Stats {
            $($(#[$doc])* pub $name: u64,)*
        }

        #[derive(Debug)]
        pub(crate) struct Counters {
            $(pub(crate) $name: StripedCounter,)*
        }

        impl Counters {
            pub(crate) fn new(backend: &'static str, cache: &str) -> Self {
                #[cfg(feature = "metrics")]
                backends::__private::telemetry::describe_counter(METRIC, "Reads, loads and invalidations of a cache, by outcome.");

                Self { $($name: StripedCounter::new(backend, cache, stringify!($name)),)* }
            }

            pub(crate) fn read(&self) -> Stats {
                Stats { $($name: self.$name.sum(),)* }
            }
        }
    };
}

counters! {
    /// Reads that the store served, with a fresh or a stale entry.
    hits,
    /// Reads that returned a stale value, either during a refresh or because the load or the store failed.
    stale_hits,
    /// Hits on a cached "not found" result.
    negative_hits,
    /// Reads that skipped the store and the database, because the filter ruled out the key.
    filtered,
    /// Failed calls to the filter. The key is assumed to exist in that case.
    filter_errors,
    /// Reads that the store could not serve.
    misses,
    /// Misses that waited for the load of another caller.
    coalesced,
    /// Successful loads.
    loads,
    /// Failed loads.
    failed_loads,
    /// Background loads that refresh an entry, before or after it becomes stale. These also count as loads.
    refreshes,
    /// Refreshes that were skipped because too many were running.
    refreshes_skipped,
    /// Loaded rows that were not cached because the key was invalidated during the load, or because the load's
    /// [lease](crate::slot) expired or was evicted.
    refused_revoked,
    /// Loaded rows that were not cached because a newer version is known. This happens when a replica lags.
    refused_older,
    /// Loaded rows that were not cached because the cache could not tell from their version whether they were read
    /// before or after the last write.
    refused_tie,
    /// Values that were not cached because they were too large or did not survive a round trip through their codec.
    /// This also counts loads that replaced an entry of a different type. See
    /// [`Cache::last_rejection`](crate::Cache::last_rejection).
    #[doc(alias = "rejected")]
    not_kept,
    /// Writes that the database confirmed.
    writes,
    /// Invalidations that the store confirmed.
    invalidations,
    /// Invalidations that were queued for a retry.
    invalidations_queued,
    /// Invalidations that were dropped because the queue was full or the cache was closed. The old entry
    /// remains until it expires.
    invalidations_dropped,
    /// Invalidations that were less durable than requested.
    #[doc(alias = "under_replicated")]
    invalidations_under,
    /// Failed calls to the store. A failed read counts as a miss.
    store_errors,
}

#[cfg(feature = "metrics")]
const METRIC: &str = "patterns.cache.events";

const STRIPES: usize = 8;

/// A counter for many threads. It is the sum of several *stripes*, each in a cache line of its own, and a
/// thread always increments the same one. With the feature `metrics`, it also increments the metric
/// `patterns.cache.events`, with the labels of [`backends::telemetry`] and its own name as the outcome.
#[derive(Debug)]
pub(crate) struct StripedCounter {
    stripes: [Stripe; STRIPES],
    #[cfg(feature = "metrics")]
    metric: backends::__private::telemetry::Counter,
}

#[derive(Debug, Default)]
#[repr(align(64))]
struct Stripe(AtomicU64);

thread_local! {
    // Threads get the stripes in turn, when they first count something.
    static THREAD_STRIPE: usize = {
        static THREAD_COUNT: AtomicUsize = AtomicUsize::new(0);
        THREAD_COUNT.fetch_add(1, Relaxed) % STRIPES
    };
}

impl StripedCounter {
    #[cfg_attr(
        not(feature = "metrics"),
        expect(unused_variables, reason = "labels of a metric")
    )]
    fn new(backend: &'static str, cache: &str, event: &'static str) -> Self {
        Self {
            stripes: Default::default(),
            #[cfg(feature = "metrics")]
            metric: {
                use backends::{
                    __private::telemetry::Counter,
                    telemetry::{BACKEND, NAME, OUTCOME},
                };
                Counter::new(METRIC, &[(BACKEND, backend), (OUTCOME, event), (NAME, cache)])
            },
        }
    }

    #[inline]
    pub(crate) fn increment(&self) {
        // A thread that is ending may have lost its thread-local value, and then uses stripe 0.
        let stripe = THREAD_STRIPE.try_with(|stripe| *stripe).unwrap_or_default();
        self.stripes[stripe].0.fetch_add(1, Relaxed);
        #[cfg(feature = "metrics")]
        self.metric.add(1);
    }

    pub(crate) fn sum(&self) -> u64 {
        self.stripes.iter().map(|stripe| stripe.0.load(Relaxed)).sum()
    }
}

impl Counters {
    pub(crate) fn count_refusal(&self, refusal: Refusal) {
        match refusal {
            Refusal::Revoked => self.refused_revoked.increment(),
            Refusal::Older => self.refused_older.increment(),
            Refusal::Tie => self.refused_tie.increment(),
        }
    }
}

impl Stats {
    /// Returns the fraction of reads that were hits, or zero if there have been no reads.
    #[must_use]
    pub fn hit_rate(&self) -> f64 {
        let reads = self.hits + self.misses;
        if reads == 0 {
            0.0
        } else {
            self.hits as f64 / reads as f64
        }
    }
}
