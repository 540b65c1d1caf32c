//! The counters of a cache, and [`Stats`], a snapshot of them.
//!
//! A *load* reads a row from the database, and a *fill* stores it in the cache. A fill needs the key's
//! *lease*, which an invalidation revokes.

use std::{
    cell::Cell,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use crate::{backend::Refusal, rng::SeededRng, telemetry};

/// Declares the public snapshot [`Stats`] and the live `Counters`, with the same fields. A field's label in the
/// metric is its name, unless another follows it.
macro_rules! counters {
    ($($(#[$doc:meta])* $name:ident $(= $label:literal)?,)*) => {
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
                telemetry::describe_events();

                let stripes = Arc::new(Stripes([const { AtomicU64::new(0) }; CELLS]));
                let mut columns = 0..;
                let mut counter = |event| StripedCounter {
                    stripes: Arc::clone(&stripes),
                    column: columns.next().unwrap_or_default(),
                    metric: telemetry::event_counter(backend, cache, event),
                };
                Self { $($name: counter([$($label,)? stringify!($name)][0]),)* }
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
    rejected = "not_kept",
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
    under_replicated = "invalidations_under",
    /// Failed calls to the store. A failed read counts as a miss.
    store_errors,
}

const STRIPES: usize = 64;
/// The stripes below this one each belong to one thread. Further threads share the others.
const FIRST_SHARED: usize = 56;
/// A stripe has room for this many counters.
const COLUMNS: usize = 32;
const CELLS: usize = STRIPES * COLUMNS;
const _: () = assert!(size_of::<Stats>() <= size_of::<[u64; COLUMNS]>());

/// A counter for many threads. It is the sum of several *stripes*, each in cache lines of its own, and a
/// thread always increments the same one. It also increments its metric.
#[derive(Debug)]
pub(crate) struct StripedCounter {
    stripes: Arc<Stripes>,
    /// The place of this counter in each stripe.
    column: usize,
    metric: telemetry::Counter,
}

/// The stripes of all counters of a cache, one after the other.
#[derive(Debug)]
#[repr(align(64))]
struct Stripes([AtomicU64; CELLS]);

/// A thread's claim to a stripe, in all caches.
struct Claim(usize);

/// Has a bit for each stripe that belongs to a thread.
static OWNED: AtomicU64 = AtomicU64::new(0);

thread_local! {
    static CLAIM: Claim = Claim::new();
    /// The stripe of `CLAIM` while that exists. This is quicker to read, because it needs no initialization.
    static STRIPE: Cell<usize> = const { Cell::new(FIRST_SHARED) };
}

impl Claim {
    fn new() -> Self {
        let is_won = |stripe: &usize| OWNED.fetch_or(1 << stripe, Ordering::Acquire) & (1 << stripe) == 0;
        let shared = || FIRST_SHARED + SeededRng::new().next() as usize % (STRIPES - FIRST_SHARED);
        STRIPE.set((0..FIRST_SHARED).find(is_won).unwrap_or_else(shared));
        Self(STRIPE.get())
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        // The next owner continues from this thread's counts.
        STRIPE.set(FIRST_SHARED);
        OWNED.fetch_and(!(1 << self.0), Ordering::Release);
    }
}

impl StripedCounter {
    #[inline]
    pub(crate) fn increment(&self) {
        let stripe = STRIPE.get();
        if stripe < FIRST_SHARED {
            // No other thread writes here. An atomic addition would cost as much as the lock of a shard.
            let cell = self.cell(stripe);
            cell.store(cell.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
        } else {
            self.increment_atomically();
        }

        self.metric.add(1);
    }

    pub(crate) fn sum(&self) -> u64 {
        (0..STRIPES)
            .map(|stripe| self.cell(stripe).load(Ordering::Relaxed))
            .sum()
    }

    #[cold]
    fn increment_atomically(&self) {
        // A thread that is ending may have given up its claim.
        let stripe = CLAIM.try_with(|claim| claim.0).unwrap_or(FIRST_SHARED);
        self.cell(stripe).fetch_add(1, Ordering::Relaxed);
    }

    #[inline]
    fn cell(&self, stripe: usize) -> &AtomicU64 {
        // The remainder changes nothing, but spares the bounds check.
        &self.stripes.0[(stripe * COLUMNS + self.column) % CELLS]
    }
}

impl Counters {
    #[inline]
    pub(crate) fn count_load(&self, is_ok: bool) {
        if is_ok { &self.loads } else { &self.failed_loads }.increment();
    }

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
