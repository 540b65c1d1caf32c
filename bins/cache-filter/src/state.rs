//! The state that the workload, the rebuilds, the final check and the report share.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use bench::{Fact, Keys};
use bytes::Bytes;
use cache::{Cache, MemoryStats, Stats, Store};
use cachekit::{Bits, MeasuredPhase, TimedStore};
use tokio::runtime::Handle;

use crate::{
    args::RowArgs,
    counters::{Counters, Totals},
    database::Database,
    filter,
    hasher::AnyHasher,
    rebuild::Rebuilds,
};

/// The state of a run, which the report also uses.
pub(crate) struct RunState<T: Store<u64, Bytes>> {
    pub(crate) cache: Cache<u64, Bytes, Database, TimedStore<T>>,
    pub(crate) filter: Option<Arc<filter::TimedFilter>>,
    pub(crate) hasher: AnyHasher,
    /// Chooses among the keys of the initial rows.
    pub(crate) keys: Keys,
    /// The flags for the rows, and for the mix of reads and inserts.
    pub(crate) rows: RowArgs,
    pub(crate) counters: Counters,
    /// The totals of `counters` at the end of the warm-up.
    pub(crate) warmup_totals: parking_lot::Mutex<Totals>,
    pub(crate) phase: MeasuredPhase,
    pub(crate) inserts: Inserts,
    pub(crate) rebuilds: Arc<Rebuilds>,
    /// Whether the run uses no server that a check would have to query.
    pub(crate) is_all_in_memory: bool,
    /// The handle of the runtime that runs the connections.
    pub(crate) handle: Handle,
    /// Set once the workload has ended.
    pub(crate) snapshot: parking_lot::Mutex<Snapshot>,
}

/// The rows that the run inserts, numbered from 0. The key of a row is `FIRST_INSERTED_KEY` plus its number.
pub(crate) struct Inserts {
    started: AtomicU64,
    /// One bit for each row, which is set once its write has completed. `end()` is the capacity.
    done: Bits,
}

impl Inserts {
    /// Creates the state for `capacity` rows; further inserts start again with the first.
    pub(crate) fn new(capacity: u64) -> Self {
        Self {
            started: AtomicU64::new(0),
            done: Bits::new(capacity),
        }
    }

    /// Returns the number of the next row to insert.
    pub(crate) fn start_next(&self) -> u64 {
        self.started.fetch_add(1, Ordering::AcqRel) % self.done.end()
    }

    /// Records that the database has the row.
    pub(crate) fn complete(&self, number: u64) {
        self.done.set(number);
    }

    /// The number of rows whose insert has begun.
    pub(crate) fn started_count(&self) -> u64 {
        self.started.load(Ordering::Acquire).min(self.done.end())
    }

    pub(crate) fn is_done(&self, number: u64) -> bool {
        self.done.has(number)
    }
}

/// The statistics at the end of the run, before the final check adds its own reads to them.
#[derive(Clone, Debug, Default)]
pub(crate) struct Snapshot {
    /// Without the warm-up.
    pub(crate) stats: Stats,
    pub(crate) memory_stats: Option<MemoryStats>,
    /// The times of the calls to filter, store and database.
    pub(crate) stages: Vec<Fact>,
    /// The typical time of a query of the filter, in nanoseconds.
    pub(crate) query_ns: Option<f64>,
    /// The typical time of a miss, in nanoseconds.
    pub(crate) miss_ns: Option<f64>,
    /// The number of rows in the database at the end, if they were counted.
    pub(crate) rows: Option<u64>,
}

impl<T: Store<u64, Bytes>> RunState<T> {
    /// Ends the warm-up for all that feeds a figure.
    pub(crate) fn begin_measurement(&self) {
        self.phase.begin(&self.cache);
        self.cache.source().inner.reset_absent_loads();
        *self.warmup_totals.lock() = self.counters.total();

        if let Some(filter) = &self.filter {
            filter.reset_times();
        }
    }

    /// The totals of the workers, without the warm-up.
    pub(crate) fn measured_totals(&self) -> Totals {
        self.counters.total().since(&self.warmup_totals.lock())
    }

    pub(crate) fn snapshot(&self) -> Snapshot {
        let mut stages: Vec<Fact> = self.filter.iter().flat_map(|filter| filter.facts()).collect();
        stages.extend(self.cache.store().facts());
        stages.extend(self.cache.source().facts());

        Snapshot {
            stats: self.phase.stats(self.cache.stats()),
            memory_stats: self.phase.memory_stats(),
            stages,
            query_ns: self
                .filter
                .as_ref()
                .and_then(|filter| filter.queries.typical_ns()),
            miss_ns: self.typical_miss_ns(),
            rows: None,
        }
    }

    /// A miss reads the store, takes a lease (the right to fill the entry), loads the row, and fills the
    /// entry. The lease is timed as a fill, so fills count twice.
    fn typical_miss_ns(&self) -> Option<f64> {
        let store = self.cache.store();
        let load = self.cache.source().loads.typical_ns()?;
        Some(store.reads.typical_ns()? + 2.0 * store.fills.typical_ns()? + load)
    }
}
