//! The counters of a cache for the measured phase alone. The cache's own include the warm-up.

use std::sync::{
    OnceLock,
    atomic::{AtomicU64, Ordering},
};

use bench::{Completion, Measurement};
use cache::{Cache, MemoryStats, Source, Stats, Store};

use crate::{TimedSource, TimedStore};

/// Reads the counters of the entries in memory; `None` if all entries are on a server.
pub type ReadMemoryStats = Box<dyn Fn() -> Option<MemoryStats> + Send + Sync>;

/// Subtracts what was counted before [`begin`](Self::begin).
pub struct MeasuredPhase {
    read_memory_stats: ReadMemoryStats,
    start: OnceLock<(Stats, Option<MemoryStats>)>,
    /// The cache counts a failed read as a miss too.
    failed_reads: AtomicU64,
}

/// Subtracts the named counters of `$start` from those of `$now`.
macro_rules! subtract {
    ($now:ident - $start:ident: $($counter:ident)*) => {
        $($now.$counter = $now.$counter.saturating_sub($start.$counter);)*
    };
}

impl MeasuredPhase {
    /// Creates the counters, whose phase has not begun.
    #[must_use]
    pub const fn new(read_memory_stats: ReadMemoryStats) -> Self {
        Self {
            read_memory_stats,
            start: OnceLock::new(),
            failed_reads: AtomicU64::new(0),
        }
    }

    /// Ends the warm-up, also for the times of the store and the database.
    pub fn begin<V, S, T>(&self, cache: &Cache<u64, V, TimedSource<S>, TimedStore<T>>)
    where
        V: Clone + Send + Sync + 'static,
        S: Source<u64, V>,
        T: Store<u64, V>,
    {
        cache.store().reset_times();
        cache.source().reset_times();
        self.failed_reads.store(0, Ordering::Relaxed);
        self.start
            .get_or_init(|| (cache.stats(), (self.read_memory_stats)()));
    }

    /// Counts a read that returned an error.
    pub fn count_failed_read(&self) {
        self.failed_reads.fetch_add(1, Ordering::Relaxed);
    }

    /// The part of `total`, the counters of the cache, that belongs to the phase.
    #[must_use]
    pub fn stats(&self, mut total: Stats) -> Stats {
        if let Some((start, _)) = self.start.get() {
            subtract!(total - start:
                hits stale_hits negative_hits filtered filter_errors misses coalesced loads failed_loads
                refreshes refreshes_skipped refused_revoked refused_older refused_tie rejected writes
                invalidations invalidations_queued invalidations_dropped under_replicated store_errors
            );
        }
        total
    }

    /// The present entries in memory, and their counters in the phase.
    #[must_use]
    pub fn memory_stats(&self) -> Option<MemoryStats> {
        let mut total = (self.read_memory_stats)()?;
        if let Some((_, Some(start))) = self.start.get() {
            subtract!(total - start: hits misses evicted expired);
        }
        Some(total)
    }

    /// The completed work if the store or the filter had errors, given the `stats` of the phase.
    ///
    /// The cache hides such an error from its caller and asks the database. A run in which that is the rule
    /// has measured the database, so each error counts as a failed request.
    #[must_use]
    pub fn completion(&self, stats: &Stats) -> Option<Completion> {
        let answered = requests(stats).saturating_sub(self.failed_reads.load(Ordering::Relaxed));
        let failed = answered.min(stats.store_errors + stats.filter_errors);
        (failed > 0).then(|| Completion::new("requests", answered - failed).with_failed(failed))
    }
}

impl std::fmt::Debug for MeasuredPhase {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("MeasuredPhase")
            .field("start", &self.start)
            .finish_non_exhaustive()
    }
}

/// The measures that both binaries have, from the `stats` of the measured phase.
#[must_use]
pub fn measures(stats: &Stats) -> Vec<Measurement> {
    let database_calls = stats.loads + stats.failed_loads + stats.writes;
    vec![
        Measurement::share("hit_rate", "hit rate", stats.hits, stats.hits + stats.misses),
        Measurement::share(
            "database_calls",
            "database calls",
            database_calls,
            requests(stats),
        ),
        Measurement::count("store_errors", "store errors", stats.store_errors),
    ]
}

const fn requests(stats: &Stats) -> u64 {
    stats.filtered + stats.hits + stats.misses + stats.writes
}
