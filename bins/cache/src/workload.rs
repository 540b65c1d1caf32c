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
    BoxError, Check, Class, Completion, Keys, Label, Measurement, Outcome, Rng, RunFacts, Unit, Workload,
};
use binkit::wait_on;
use cache::{Acks, Cache, DynStore, Reads, Result, Source, Stats, Store, WriteError};
use cachekit::{MeasuredPhase, TimedStore};
use tokio::runtime::Handle;

use crate::{
    args::WorkloadArgs,
    check::{self, FinalCheck},
    database::Database,
    faults::Faults,
    row::Value,
    version_tracker::VersionTracker,
};

tokio::task_local! {
    /// Whether the store had the entry that this operation requested.
    static WAS_HIT: Cell<bool>;
}

/// Marks the read that runs in this task as a hit. The store calls it when it finds an entry.
pub(crate) fn record_hit() {
    // This fails outside `RunState::read`, as in a background refresh or a batch, where no hit is recorded.
    let _ = WAS_HIT.try_with(|hit| hit.set(true));
}

/// Reads and writes of keys drawn from a distribution.
pub(crate) struct CacheWorkload<T: Store<u64, Value>> {
    pub(crate) state: Arc<RunState<T>>,
    /// Whether single requests go to the database directly.
    pub(crate) bypasses_cache: bool,
}

/// The state of a run, which the report also uses.
pub(crate) struct RunState<T: Store<u64, Value>> {
    pub(crate) cache: Cache<u64, Value, Database, TimedStore<T>>,
    /// For `--backend tiered`: the store on Redis, without the copies in memory.
    pub(crate) shared_store: Option<Arc<dyn DynStore<u64, Value>>>,
    pub(crate) keys: Keys,
    /// The composition of the operations.
    pub(crate) args: WorkloadArgs,
    pub(crate) versions: VersionTracker,
    pub(crate) faults: Faults,
    pub(crate) phase: MeasuredPhase,
    /// `--no-cache`.
    pub(crate) is_uncached: bool,
    /// Whether the run uses no server that could fail.
    pub(crate) is_in_memory: bool,
    /// Whether the run has started the server itself, so that it knows of every failover.
    pub(crate) has_private_server: bool,
    /// Whether replicas replace their masters during the run, so that only acknowledged writes are confirmed.
    pub(crate) fails_over: bool,
    /// The flags of the faults that make calls fail.
    pub(crate) injected_faults: Option<String>,
    /// The handle of the runtime that runs the connections.
    pub(crate) runtime: Handle,
    /// The number of writes so far, which identifies the next one.
    pub(crate) sequence: AtomicU64,
    pub(crate) final_check: parking_lot::Mutex<FinalCheck>,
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
    Batch(BatchOutput),
}

/// `min_versions` and `values` have an element for each key that was read.
pub(crate) struct BatchOutput {
    min_versions: Vec<u64>,
    values: Vec<Result<Option<Value>>>,
    writes: Vec<Result<Acks, WriteError>>,
}

/// A read or a write of one key.
enum Request {
    Read(u64),
    Write(u64),
}

/// The outcomes of an operation. A run uses only the first ones, as far as they can occur in it.
///
/// With "written", the row is in the database, but its invalidation is queued for a retry, has fewer
/// acknowledgements than requested ("under"), or is lost.
const CLASSES: [Class; 9] = [
    Class::success("hit"),
    Class::success("miss"),
    Class::success("write"),
    Class::error("read failed"),
    Class::error("write failed"),
    Class::rejected("written, queued"),
    Class::rejected("written, under"),
    Class::error("written, lost"),
    Class::success("batch"),
];
/// How many of `CLASSES` can occur without batches: in memory, where no invalidation fails, and with a
/// server.
const CLASSES_IN_MEMORY: usize = 5;
const CLASSES_WITHOUT_BATCHES: usize = 8;

// Indexes into `CLASSES`.
const HIT: u8 = 0;
const MISS: u8 = 1;
const WRITE: u8 = 2;
const READ_FAILED: u8 = 3;
const WRITE_FAILED: u8 = 4;
const QUEUED: u8 = 5;
const UNDER_ACKNOWLEDGED: u8 = 6;
const INVALIDATION_LOST: u8 = 7;
const BATCH: u8 = 8;

impl<T: Store<u64, Value>> RunState<T> {
    /// The counters of the cache, without the warm-up.
    pub(crate) fn stats(&self) -> Stats {
        self.phase.stats(self.cache.stats())
    }

    async fn read(&self, key: u64) -> Output {
        let min_version = self.versions.min_version(key);
        WAS_HIT
            .scope(Cell::new(false), async {
                let value = self.cache.get(&key).await;
                Output::Read {
                    hit: WAS_HIT.with(Cell::get),
                    min_version,
                    value,
                }
            })
            .await
    }

    async fn write(&self, key: u64) -> Result<Acks, WriteError> {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        // `assigned_version` learns which version the database gives this write.
        let (value, assigned_version) = Value::new_write(key, sequence, self.args.size.payload);
        self.versions.begin_write(key);

        let written = self.cache.write(&key, value).await;
        // A write is confirmed if no later read may return an older version.
        let is_confirmed = match &written {
            Ok(_) => true,
            // Too few replicas have acknowledged the invalidation, so a failover may undo it.
            Err(WriteError::UnderReplicated { .. }) => !self.fails_over,
            // While an invalidation is queued, this process no longer uses the entry.
            Err(WriteError::NotInvalidated { queued, .. }) => *queued && !self.fails_over,
            Err(_) => false,
        };

        if is_confirmed {
            self.versions.confirm(key, assigned_version.version());
        }
        written
    }

    async fn read_database(&self, key: u64) -> Output {
        let min_version = self.versions.min_version(key);
        let row = self.cache.source().inner.load(&key).await;
        Output::Read {
            hit: false,
            min_version,
            value: row.map(|row| row.value),
        }
    }

    async fn write_database(&self, key: u64) -> Output {
        let sequence = self.sequence.fetch_add(1, Ordering::Relaxed);
        let (value, assigned_version) = Value::new_write(key, sequence, self.args.size.payload);

        let written = self.cache.source().inner.store(&key, Some(&value)).await;
        if written.is_ok() {
            self.versions.confirm(key, assigned_version.version());
        }
        Output::Write(
            written
                .map(|_| Acks::default())
                .map_err(|error| WriteError::Source(error.error)),
        )
    }

    async fn run_batch(&self, reads: &[u64], writes: &[u64]) -> BatchOutput {
        let min_versions = reads.iter().map(|key| self.versions.min_version(*key)).collect();
        let values = self.cache.get_many(reads).await;

        let mut results = Vec::with_capacity(writes.len());
        for key in writes {
            results.push(self.write(*key).await);
        }

        BatchOutput {
            min_versions,
            values,
            writes: results,
        }
    }

    /// Checks every read of a batch. The outcome is that of its last failed read, or else of its first write
    /// that did not fully succeed.
    fn check_batch(&self, reads: Vec<u64>, output: BatchOutput) -> Outcome {
        let mut last_error = None;
        for ((key, min_version), value) in reads.into_iter().zip(output.min_versions).zip(output.values) {
            if let Some(message) = self.check_read(key, min_version, value) {
                last_error = Some(message);
            }
        }

        if let Some(message) = last_error {
            return Outcome::Error(READ_FAILED, message);
        }

        for written in output.writes {
            let outcome = write_outcome(written);
            if outcome != Outcome::Class(WRITE) {
                return outcome;
            }
        }
        Outcome::Class(BATCH)
    }

    #[inline]
    fn draw_request(&self, rng: &mut Rng) -> Request {
        let is_write = rng.unit() < self.args.writes;
        let key = self.keys.choose(rng);

        // Prefetch the version into the CPU cache, so that the timed operation does not wait for it.
        black_box(self.versions.min_version(key));
        if is_write {
            return Request::Write(key);
        }

        // The keys of absent rows follow the existing ones, with the same distribution.
        let is_absent = self.args.absent > 0.0 && rng.unit() < self.args.absent;
        Request::Read(if is_absent { self.keys.count() + key } else { key })
    }

    /// Checks the result of a read; returns the message of a failure.
    fn check_read(&self, key: u64, min_version: u64, value: Result<Option<Value>>) -> Option<Box<str>> {
        match value {
            Ok(value) => {
                self.versions.check_read(key, min_version, value.as_ref());
                None
            }
            Err(error) => {
                self.phase.count_failed_read();
                Some(error.to_string().into())
            }
        }
    }

    /// Everything that permits stale entries in this run, in words.
    pub(crate) fn missing_guarantees(&self) -> Vec<String> {
        let stats = self.cache.stats();
        // The risk of a failover counts only if one may have happened. For a private server, that is known; a
        // restart does no harm, since it leaves the server empty. For another server, any error may be one.
        let may_have_failed_over = if self.has_private_server {
            self.faults.has_failed_over()
        } else {
            stats.store_errors > 0
        };

        let mut reasons = Vec::new();
        for risk in self.cache.stale_risks() {
            if risk != cache::StaleRisk::Failover || may_have_failed_over {
                reasons.push(risk.to_string());
            }
        }

        if self.is_uncached && self.cache.source().reads() == Reads::MayLag {
            reasons.push("reads go to a replica that may lag".to_owned());
        }

        let lost = self.cache.store().lost();
        if lost > 0 {
            reasons.push(format!("{lost} invalidations were lost on purpose"));
        }

        let dropped = stats.invalidations_dropped;
        if dropped > 0 {
            reasons.push(format!("{dropped} invalidations did not fit into the queue"));
        }

        reasons
    }

    /// Ends all faults, and compares the entries of the store with the rows of the database.
    fn run_final_check(&self) -> FinalCheck {
        self.faults.stop();
        // The store stops losing invalidations on purpose.
        self.cache.store().recover();

        wait_on(&self.runtime, async {
            if let Err(error) = self.faults.wait_until_stopped().await {
                return FinalCheck {
                    error: Some(error),
                    ..FinalCheck::default()
                };
            }

            let rows = self.keys.count();
            // The check excuses an outdated entry whose version is at least `min_version`. After failovers,
            // an entry may lack the unconfirmed writes. Otherwise, `u64::MAX` excuses none.
            let min_version = |key| {
                if self.fails_over {
                    self.versions.min_version(key)
                } else {
                    u64::MAX
                }
            };

            check::check(
                &self.cache,
                self.shared_store.as_ref(),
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
        match self.state.args.size.batch {
            1 if self.state.is_in_memory => &CLASSES[..CLASSES_IN_MEMORY],
            1 => &CLASSES[..CLASSES_WITHOUT_BATCHES],
            _ => &CLASSES,
        }
    }

    fn class_labels(&self) -> Vec<Label> {
        vec![
            Label::new("invalidation_queued", "written, queued").shown_as("written, invalidation queued"),
            Label::new("under_acknowledged", "written, under").shown_as("written, too few acks"),
            Label::new("invalidation_lost", "written, lost").shown_as("written, invalidation lost"),
        ]
    }

    fn unit(&self) -> Unit {
        Unit::new("requests").in_batches_of(self.state.args.size.batch)
    }

    fn injected_faults(&self) -> Option<String> {
        self.state.injected_faults.clone()
    }

    async fn worker(&self, _id: usize) -> Result<(), BoxError> {
        Ok(())
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> Input {
        let batch = self.state.args.size.batch;
        if batch == 1 {
            return match self.state.draw_request(rng) {
                Request::Read(key) => Input::Read(key),
                Request::Write(key) => Input::Write(key),
            };
        }

        let mut reads = Vec::with_capacity(batch);
        let mut writes = Vec::new();
        for _ in 0..batch {
            match self.state.draw_request(rng) {
                Request::Read(key) => reads.push(key),
                Request::Write(key) => writes.push(key),
            }
        }

        Input::Batch { reads, writes }
    }

    async fn op(&self, (): &mut (), input: &Input) -> Output {
        let state = &*self.state;
        match input {
            Input::Read(key) if self.bypasses_cache => state.read_database(*key).await,
            Input::Write(key) if self.bypasses_cache => state.write_database(*key).await,
            Input::Read(key) => state.read(*key).await,
            Input::Write(key) => Output::Write(state.write(*key).await),
            Input::Batch { reads, writes } => Output::Batch(state.run_batch(reads, writes).await),
        }
    }

    /// Checks and classifies the result of an operation.
    fn settle(&self, (): &mut (), input: Input, output: Output) -> Outcome {
        match (input, output) {
            (
                Input::Read(key),
                Output::Read {
                    hit,
                    min_version,
                    value,
                },
            ) => match self.state.check_read(key, min_version, value) {
                Some(message) => Outcome::Error(READ_FAILED, message),
                None => Outcome::Class(if hit { HIT } else { MISS }),
            },
            (Input::Batch { reads, .. }, Output::Batch(output)) => self.state.check_batch(reads, output),
            (_, Output::Write(written)) => write_outcome(written),
            _ => unreachable!("an output has the kind of its input"),
        }
    }

    fn begin_measurement(&self) {
        self.state.phase.begin(&self.state.cache);
    }

    fn completed(&self) -> Option<Completion> {
        self.state.phase.completion(&self.state.stats())
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        let state = &*self.state;
        let final_check = state.run_final_check();
        let has_guarantees = state.missing_guarantees().is_empty();

        let mut invariants = vec![state.versions.no_wrong_values()];
        if has_guarantees {
            invariants.push(state.versions.no_stale_reads());
            // Put this first, since the report begins with it.
            invariants.insert(0, final_check.no_stale_entries());
        }

        // After an interruption, writes and their invalidations may still be in progress. A check that could
        // not be completed is then no failure.
        if !run.interrupted || final_check.error.is_none() {
            invariants.push(final_check.completion());
        }

        *state.final_check.lock() = final_check;
        invariants
    }

    fn measures(&self) -> Vec<Measurement> {
        let state = &*self.state;
        let mut measures = if state.is_uncached {
            vec![Measurement::share("database_calls", "database calls", 1, 1)]
        } else {
            cachekit::measures(&state.stats())
        };

        measures.extend([
            Measurement::count(
                "stale_entries",
                "stale entries left",
                state.final_check.lock().stale,
            ),
            Measurement::count("stale_reads", "stale reads", state.versions.stale_reads()),
        ]);
        measures
    }
}

fn write_outcome(written: Result<Acks, WriteError>) -> Outcome {
    match written {
        Ok(_) => Outcome::Class(WRITE),
        Err(WriteError::NotInvalidated { queued: true, .. }) => Outcome::Class(QUEUED),
        Err(WriteError::UnderReplicated { .. }) => Outcome::Class(UNDER_ACKNOWLEDGED),
        Err(error @ WriteError::NotInvalidated { queued: false, .. }) => {
            Outcome::Error(INVALIDATION_LOST, error.to_string().into())
        }
        Err(error) => Outcome::Error(WRITE_FAILED, error.to_string().into()),
    }
}
