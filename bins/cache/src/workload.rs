//! The workload: reads and writes through the cache, singly or in batches.
//!
//! Each read first notes `min_version`, the version of the row's last confirmed write, and is *stale* if it
//! returns a lower one. After the run, a final check looks for stale entries in the store. Staleness fails
//! the run only if the protocol and the injected faults do not permit it; see `missing_guarantees`.

use std::{
    cell::Cell,
    hint::black_box,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};

use bench::{
    BoxError, Class, ClassKind, Invariant, Keys, Measurement, Outcome, Rng, RunFacts, Unit, Workload,
};
use binkit::wait_on;
use cache::{Acks, Cache, DynStore, Result, Store, WriteError};
use cachekit::TimedStore;
use tokio::runtime::Handle;

use crate::{
    args::RowArgs,
    check::{self, FinalCheck},
    database::Database,
    faults::Faults,
    row::Value,
    version_tracker::VersionTracker,
};

tokio::task_local! {
    /// Whether the store had the entry that this operation requested.
    static HIT: Cell<bool>;
}

/// Marks the read that runs in this task as a hit. The store calls it when it finds an entry.
pub(crate) fn record_hit() {
    // A background refresh belongs to no operation.
    let _ = HIT.try_with(|hit| hit.set(true));
}

/// Reads and writes of keys drawn from a distribution.
pub(crate) struct CacheWorkload<T: Store<u64, Value>>(pub(crate) Arc<RunState<T>>);

/// The state of a run, which the report also uses.
pub(crate) struct RunState<T: Store<u64, Value>> {
    pub(crate) cache: Cache<u64, Value, Database, TimedStore<T>>,
    /// For `--backend tiered`: the store on Redis, without the copies in memory.
    pub(crate) behind: Option<Arc<dyn DynStore<u64, Value>>>,
    pub(crate) keys: Keys,
    /// The composition of the operations.
    pub(crate) rows: RowArgs,
    pub(crate) versions: VersionTracker,
    pub(crate) faults: Faults,
    /// Whether the run uses no server that could fail.
    pub(crate) in_memory: bool,
    /// Whether the run has started the server itself, so that it knows of every failover.
    pub(crate) has_private_server: bool,
    /// Whether replicas replace their masters during the run, so that only acknowledged writes are confirmed.
    pub(crate) fails_over: bool,
    /// The handle of the runtime that runs the connections.
    pub(crate) handle: Handle,
    /// The number of writes so far, which identifies the next one.
    pub(crate) sequence: AtomicU64,
    pub(crate) checked: parking_lot::Mutex<FinalCheck>,
}

#[derive(Hash)]
pub(crate) enum Input {
    Read(u64),
    Write(u64),
    Batch { reads: Vec<u64>, writes: Vec<u64> },
}

pub(crate) enum Output {
    Read {
        hit: bool,
        min_version: u64,
        value: Result<Option<Value>>,
    },
    Write(Result<Acks, WriteError>),
    Batch {
        min_version: Vec<u64>,
        values: Vec<Result<Option<Value>>>,
        writes: Vec<Result<Acks, WriteError>>,
    },
}

/// The outcomes of an operation. A run uses a prefix of them; see `IN_MEMORY` and `SINGLE`.
///
/// With "written", the row is in the database, but its invalidation is queued for a retry, has fewer
/// acknowledgements than requested ("under"), or is lost.
const CLASSES: [Class; 9] = [
    Class {
        name: "hit",
        kind: ClassKind::Success,
    },
    Class {
        name: "miss",
        kind: ClassKind::Success,
    },
    Class {
        name: "write",
        kind: ClassKind::Success,
    },
    Class {
        name: "read failed",
        kind: ClassKind::Error,
    },
    Class {
        name: "write failed",
        kind: ClassKind::Error,
    },
    Class {
        name: "written, queued",
        kind: ClassKind::Rejected,
    },
    Class {
        name: "written, under",
        kind: ClassKind::Rejected,
    },
    Class {
        name: "written, lost",
        kind: ClassKind::Error,
    },
    Class {
        name: "batch",
        kind: ClassKind::Success,
    },
];
/// How many of `CLASSES` single operations can have: in memory, and with a server.
const IN_MEMORY: usize = 5;
const SINGLE: usize = 8;

// Indexes into `CLASSES`.
const HIT_CLASS: u8 = 0;
const MISS: u8 = 1;
const WRITE: u8 = 2;
const READ_FAILED: u8 = 3;
const WRITE_FAILED: u8 = 4;
const QUEUED: u8 = 5;
const UNDER_ACKNOWLEDGED: u8 = 6;
const INVALIDATION_LOST: u8 = 7;
const BATCH: u8 = 8;

impl<T: Store<u64, Value>> RunState<T> {
    async fn read(&self, key: u64) -> Output {
        let min_version = self.versions.min_version(key);
        HIT.scope(Cell::new(false), async {
            let value = self.cache.get(&key).await;
            Output::Read {
                hit: HIT.with(Cell::get),
                min_version,
                value,
            }
        })
        .await
    }

    async fn write(&self, key: u64) -> Result<Acks, WriteError> {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        let (value, receipt) = Value::new_write(key, sequence, self.rows.size.payload);
        self.versions.begin_write(key);

        let written = self.cache.write(&key, value).await;
        // A write is confirmed if no later read may return an older version.
        let is_confirmed = match &written {
            Ok(_) => true,
            // A failover may undo this invalidation.
            Err(WriteError::Under { .. }) => !self.fails_over,
            // While an invalidation is queued, this process no longer uses the entry.
            Err(WriteError::NotInvalidated { queued, .. }) => *queued && !self.fails_over,
            Err(_) => false,
        };

        if is_confirmed {
            self.versions.confirm(key, receipt.version());
        }
        written
    }

    /// Checks the result of a read; returns the message of a failure.
    fn check_read(&self, key: u64, min_version: u64, value: Result<Option<Value>>) -> Option<Box<str>> {
        match value {
            Ok(value) => {
                self.versions.check(key, min_version, value.as_ref());
                None
            }
            Err(error) => Some(error.to_string().into()),
        }
    }

    /// Everything that permits stale entries in this run, in words.
    pub(crate) fn missing_guarantees(&self) -> Vec<String> {
        let stats = self.cache.stats();
        // The risk of a failover counts only if one may have happened. For a private server, that is known; a
        // restart does no harm, since it leaves the server empty. For another server, any error may be one.
        let failed = if self.has_private_server {
            self.faults.failed_over()
        } else {
            stats.store_errors > 0
        };

        let gaps = self.cache.stale_risks().into_iter();
        let gaps = gaps
            .filter(|gap| failed || *gap != cache::StaleRisk::Failover)
            .map(|gap| gap.to_string());
        let lost = self.cache.store().lost();
        let lost = (lost > 0).then(|| format!("{lost} invalidations were lost on purpose"));
        let dropped = stats.invalidations_dropped;
        let dropped = (dropped > 0).then(|| format!("{dropped} invalidations did not fit into the queue"));

        gaps.chain(lost).chain(dropped).collect()
    }

    /// Ends all faults, and compares the entries of the store with the rows of the database.
    fn check(&self) -> FinalCheck {
        self.faults.end();
        self.cache.store().recover();

        wait_on(&self.handle, async {
            if let Err(error) = self.faults.ended().await {
                return FinalCheck {
                    failed: Some(error),
                    ..FinalCheck::default()
                };
            }

            let rows = self.keys.count();
            // After failovers, an entry may lack unconfirmed writes. Otherwise, no stale entry is excused.
            let min_version = |key| {
                if self.fails_over {
                    self.versions.min_version(key)
                } else {
                    u64::MAX
                }
            };

            check::check(
                &self.cache,
                self.behind.as_ref(),
                self.versions.written_keys(),
                rows,
                min_version,
            )
            .await
        })
    }
}

impl<T: Store<u64, Value>> Workload for CacheWorkload<T> {
    type Worker = ();
    type Input = Input;
    type Output = Output;

    fn classes(&self) -> &'static [Class] {
        match self.0.rows.size.batch {
            1 if self.0.in_memory => &CLASSES[..IN_MEMORY],
            1 => &CLASSES[..SINGLE],
            _ => &CLASSES,
        }
    }

    fn unit(&self) -> Unit {
        Unit::new("requests").in_batches_of(self.0.rows.size.batch)
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> Input {
        let RunState {
            keys, rows, versions, ..
        } = &*self.0;

        let mut draw_request = || {
            let writes = rng.unit() < rows.writes;
            let key = keys.choose(rng);

            // Prefetch the version into the CPU cache, so that the timed operation does not wait for it.
            black_box(versions.min_version(key));
            // The absent rows follow the existing ones, with the same distribution.
            let absent = !writes && rows.absent > 0.0 && rng.unit() < rows.absent;
            (writes, if absent { keys.count() + key } else { key })
        };

        if rows.size.batch == 1 {
            return match draw_request() {
                (true, key) => Input::Write(key),
                (false, key) => Input::Read(key),
            };
        }

        let mut reads = Vec::with_capacity(rows.size.batch);
        let mut writes = Vec::new();
        for _ in 0..rows.size.batch {
            let (is_write, key) = draw_request();
            if is_write {
                writes.push(key);
            } else {
                reads.push(key);
            }
        }

        Input::Batch { reads, writes }
    }

    async fn op(&self, (): &mut (), input: &Input) -> Output {
        let shared = &*self.0;
        match input {
            Input::Read(key) => shared.read(*key).await,
            Input::Write(key) => Output::Write(shared.write(*key).await),
            Input::Batch { reads, writes } => {
                let min_version = reads
                    .iter()
                    .map(|key| shared.versions.min_version(*key))
                    .collect();
                let values = shared.cache.get_many(reads).await;

                let mut written = Vec::with_capacity(writes.len());
                for key in writes {
                    written.push(shared.write(*key).await);
                }

                Output::Batch {
                    min_version,
                    values,
                    writes: written,
                }
            }
        }
    }

    fn settle(&self, (): &mut (), input: Input, output: Output) -> Outcome {
        let shared = &*self.0;
        match (input, output) {
            (
                Input::Read(key),
                Output::Read {
                    hit,
                    min_version,
                    value,
                },
            ) => match shared.check_read(key, min_version, value) {
                Some(message) => Outcome::Error(READ_FAILED, message),
                None => Outcome::Class(if hit { HIT_CLASS } else { MISS }),
            },
            (
                Input::Batch { reads, .. },
                Output::Batch {
                    min_version,
                    values,
                    writes,
                },
            ) => {
                let mut failed = None;
                for ((key, min_version), value) in reads.into_iter().zip(min_version).zip(values) {
                    failed = shared.check_read(key, min_version, value).or(failed);
                }

                if let Some(message) = failed {
                    return Outcome::Error(READ_FAILED, message);
                }

                let written = writes.into_iter().map(write_outcome);
                written
                    .into_iter()
                    .find(|outcome| *outcome != Outcome::Class(WRITE))
                    .unwrap_or(Outcome::Class(BATCH))
            }
            (_, Output::Write(written)) => write_outcome(written),
            _ => unreachable!("an operation gives back what its input asked for"),
        }
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        let shared = &*self.0;
        let checked = shared.check();
        let has_guarantees = shared.missing_guarantees().is_empty();

        let mut invariants = vec![shared.versions.no_wrong_values()];
        if has_guarantees {
            invariants.push(shared.versions.no_stale_reads());
            // Put this first, since the report begins with it.
            invariants.insert(0, checked.none_stale());
        }

        // After an interruption, writes and their invalidations may still be in progress.
        if !run.interrupted || checked.failed.is_none() {
            invariants.push(checked.complete());
        }

        *shared.checked.lock() = checked;
        invariants
    }

    fn measures(&self) -> Vec<Measurement> {
        let shared = &*self.0;
        let stats = shared.cache.stats();

        vec![
            Measurement::share("hit_rate", "hit rate", stats.hits, stats.hits + stats.misses),
            Measurement::count("stale_entries", "stale entries left", shared.checked.lock().stale),
            Measurement::count("stale_reads", "stale reads", shared.versions.stale_reads()),
        ]
    }
}

fn write_outcome(written: Result<Acks, WriteError>) -> Outcome {
    match written {
        Ok(_) => Outcome::Class(WRITE),
        Err(WriteError::NotInvalidated { queued: true, .. }) => Outcome::Class(QUEUED),
        Err(WriteError::Under { .. }) => Outcome::Class(UNDER_ACKNOWLEDGED),
        Err(error @ WriteError::NotInvalidated { queued: false, .. }) => {
            Outcome::Error(INVALIDATION_LOST, error.to_string().into())
        }
        Err(error) => Outcome::Error(WRITE_FAILED, error.to_string().into()),
    }
}
