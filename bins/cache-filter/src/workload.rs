//! The workload: reads of existing rows and of absent keys, and inserts.
//!
//! Each read passes the filter first, which *denies* the key if it is certainly absent. `Trace` records for
//! the current task what the filter answered and whether the store had an entry.
//!
//! `Existence` is what the workload knows about a key when it requests it. Answers are checked against that.

use std::sync::Arc;

use bench::{BoxError, Check, Class, Completion, Label, Measurement, Outcome, Rng, RunFacts, Unit, Workload};
use bytes::Bytes;
use cache::{Acks, Error, Result, Store, WriteError};
use filters::Answer;

use crate::{
    args::RowArgs,
    counters::{Existence, WorkerCounters},
    row::{ABSENT_KEY_COUNT, FIRST_ABSENT_KEY, FIRST_INSERTED_KEY, value},
    state::RunState,
    trace::{TRACE, Trace},
};

/// Reads through the filter and the cache, and inserts.
pub(crate) struct FilterWorkload<T: Store<u64, Bytes>> {
    pub(crate) state: Arc<RunState<T>>,
}

/// A read of one key, or an insert.
#[derive(Clone, Copy, Debug, Hash)]
pub(crate) enum Request {
    Present(u64),
    /// A row that the run has inserted, given by its position among those as a fraction of 2^64. Their number
    /// is known only when the operation runs.
    Inserted(u64),
    Absent(u64),
    Insert,
}

/// One operation: a single request, or a batch.
#[derive(Hash)]
pub(crate) enum Input {
    One(Request),
    Many(Vec<Request>),
}

/// What an operation returned. `settle` counts and classifies it.
pub(crate) enum Output {
    Read {
        key: u64,
        existence: Existence,
        /// Whether the store of the cache had an entry.
        hit: bool,
        /// What the filter answered; `None` if it gave no answer.
        answer: Option<Answer>,
        value: Result<Option<Bytes>>,
    },
    Insert(Result<Acks, WriteError>),
    Many {
        keys: Vec<(u64, Existence)>,
        answers: Vec<Option<Answer>>,
        values: Vec<Result<Option<Bytes>>>,
        inserts: Vec<Result<Acks, WriteError>>,
    },
}

/// The outcomes by which the report groups the operations.
const CLASSES: [Class; 9] = [
    Class::success("denied"),
    Class::success("hit"),
    Class::success("miss"),
    Class::success(NOT_DENIED_CLASS),
    Class::error("read failed"),
    Class::success("insert"),
    Class::error("insert failed"),
    Class::rejected("inserted, queued"),
    Class::success("batch"),
];
/// How many of `CLASSES` single operations can have: without inserts, and with them.
const CLASSES_OF_READS: usize = 5;
const CLASSES_WITHOUT_BATCHES: usize = 8;

/// The class of absent keys that the filter did not deny.
pub(crate) const NOT_DENIED_CLASS: &str = "in vain";

// Indexes into `CLASSES`.
const DENIED: u8 = 0;
const HIT: u8 = 1;
const MISS: u8 = 2;
const NOT_DENIED: u8 = 3;
const READ_FAILED: u8 = 4;
const INSERT: u8 = 5;
const INSERT_FAILED: u8 = 6;
const QUEUED: u8 = 7;
const BATCH: u8 = 8;

/// The share of reads of existing rows that request an inserted one, if the run inserts rows.
const INSERTED_SHARE: f64 = 0.2;

impl<T: Store<u64, Bytes>> RunState<T> {
    /// Selects the key for a request, and returns what is known of it now.
    fn resolve_key(&self, request: Request) -> (u64, Existence) {
        match request {
            Request::Present(key) => (key, Existence::Present),
            Request::Absent(key) => (key, Existence::Absent),
            Request::Inserted(fraction) => {
                // Scale the fraction to the number of inserts so far.
                let number = ((u128::from(fraction) * u128::from(self.inserts.started_count())) >> 64) as u64;
                let existence = if self.inserts.is_done(number) {
                    Existence::Present
                } else {
                    Existence::BeingWritten
                };

                (FIRST_INSERTED_KEY + number, existence)
            }
            // Inserts choose their key when they begin, so this one is never used.
            Request::Insert => (FIRST_INSERTED_KEY, Existence::BeingWritten),
        }
    }

    async fn read(&self, request: Request) -> Output {
        let (key, existence) = self.resolve_key(request);
        TRACE
            .scope(Trace::default(), async {
                let value = self.cache.get(&key).await;
                let (hit, answer) = Trace::read();

                Output::Read {
                    key,
                    existence,
                    hit,
                    answer,
                    value,
                }
            })
            .await
    }

    async fn run_batch(&self, requests: &[Request]) -> Output {
        let reads = requests
            .iter()
            .filter(|request| !matches!(request, Request::Insert));
        let keys: Vec<(u64, Existence)> = reads.map(|request| self.resolve_key(*request)).collect();
        let plain_keys: Vec<u64> = keys.iter().map(|(key, _)| *key).collect();

        let read = async {
            let values = self.cache.get_many(&plain_keys).await;
            (values, Trace::take_answers(plain_keys.len()))
        };

        let (values, answers) = TRACE.scope(Trace::default(), read).await;
        // All requests that are not reads are inserts. They run one by one.
        let mut inserts = Vec::with_capacity(requests.len() - keys.len());
        for _ in keys.len()..requests.len() {
            inserts.push(self.insert().await);
        }

        Output::Many {
            keys,
            answers,
            values,
            inserts,
        }
    }

    async fn insert(&self) -> Result<Acks, WriteError> {
        let number = self.inserts.start_next();
        let key = FIRST_INSERTED_KEY + number;
        let written = self.cache.write(&key, value(key, self.rows.size.payload)).await;

        // With these two errors, the database has the row. Only the invalidation of its cache entry has
        // failed, or is less durable than requested (`UnderReplicated`).
        if matches!(
            written,
            Ok(_) | Err(WriteError::NotInvalidated { .. } | WriteError::UnderReplicated { .. })
        ) {
            self.inserts.complete(number);
        }

        written
    }
}

impl<T: Store<u64, Bytes>> FilterWorkload<T> {
    fn failed_read(&self, error: &Error) -> Outcome {
        self.state.phase.count_failed_read();
        Outcome::Error(READ_FAILED, error.to_string().into())
    }
}

impl<T: Store<u64, Bytes>> Workload for FilterWorkload<T> {
    type Worker = Arc<WorkerCounters>;
    type Input = Input;
    type Output = Output;

    /// Only the classes that can occur in this run.
    fn classes(&self) -> &'static [Class] {
        let rows = &self.state.rows;
        if rows.size.batch > 1 {
            &CLASSES
        } else if rows.writes > 0.0 {
            &CLASSES[..CLASSES_WITHOUT_BATCHES]
        } else {
            &CLASSES[..CLASSES_OF_READS]
        }
    }

    fn class_labels(&self) -> Vec<Label> {
        vec![Label::new("absent_not_denied", "in vain").shown_as("absent, not denied")]
    }

    fn unit(&self) -> Unit {
        Unit::new("requests").in_batches_of(self.state.rows.size.batch)
    }

    async fn worker(&self, _id: usize) -> Result<Arc<WorkerCounters>, BoxError> {
        Ok(self.state.counters.add_worker())
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> Input {
        match self.state.rows.size.batch {
            1 => Input::One(choose_request(&self.state, rng)),
            batch => Input::Many((0..batch).map(|_| choose_request(&self.state, rng)).collect()),
        }
    }

    async fn op(&self, _: &mut Arc<WorkerCounters>, input: &Input) -> Output {
        match input {
            Input::One(Request::Insert) => Output::Insert(self.state.insert().await),
            Input::One(request) => self.state.read(*request).await,
            Input::Many(requests) => self.state.run_batch(requests).await,
        }
    }

    fn settle(&self, counts: &mut Arc<WorkerCounters>, _: Input, output: Output) -> Outcome {
        match output {
            Output::Read {
                key,
                existence,
                hit,
                answer,
                value,
            } => {
                counts.count_read(key, existence, answer, &value);

                match value {
                    Err(error) => self.failed_read(&error),
                    Ok(_) if answer == Some(Answer::Absent) => Outcome::Class(DENIED),
                    Ok(_) if existence == Existence::Absent => Outcome::Class(NOT_DENIED),
                    Ok(_) => Outcome::Class(if hit { HIT } else { MISS }),
                }
            }
            Output::Insert(written) => record_insert(counts, written),
            Output::Many {
                keys,
                answers,
                values,
                inserts,
            } => {
                // A batch has one outcome: that of its last request that did not succeed, or else `BATCH`.
                let mut outcome = Outcome::Class(BATCH);
                for (((key, existence), answer), value) in keys.into_iter().zip(answers).zip(values) {
                    counts.count_read(key, existence, answer, &value);
                    if let Err(error) = value {
                        outcome = self.failed_read(&error);
                    }
                }

                for written in inserts {
                    match record_insert(counts, written) {
                        Outcome::Class(INSERT) => {}
                        failed => outcome = failed,
                    }
                }

                outcome
            }
        }
    }

    fn begin_measurement(&self) {
        self.state.begin_measurement();
    }

    fn completed(&self) -> Option<Completion> {
        let state = &*self.state;
        state.phase.completion(&state.phase.stats(state.cache.stats()))
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        let state = &*self.state;
        // Take the totals before the check, which also reads.
        let total = state.counters.total();
        let stats = state.cache.stats();
        let mut snapshot = state.snapshot();
        let final_check = state.check(run.interrupted);

        let mut invariants = vec![total.no_row_denied(), total.no_wrong_value()];
        if !run.interrupted {
            // An interruption drops operations that the cache has counted and the workers have not.
            invariants.push(total.counts_match(&stats));
        }

        invariants.extend(final_check.invariants(run.interrupted));
        snapshot.rows = final_check.scan.map(|counts| counts.scanned);
        // `measures` and the report use this snapshot, so the reads of the check do not distort them.
        *state.snapshot.lock() = snapshot;
        invariants
    }

    fn measures(&self) -> Vec<Measurement> {
        let state = &*self.state;
        let mut measures = cachekit::measures(&state.snapshot.lock().stats);

        let Some(filter) = &state.filter else {
            return measures;
        };
        let total = state.measured_totals();
        measures.extend([
            Measurement::share(
                "false_positive_rate",
                "false-positive rate",
                total.false_positives,
                // The reads of absent keys for which the filter gave an answer.
                total.answered_absent,
            ),
            Measurement::count(
                "false_negatives",
                "false negatives",
                // The counts overlap, because `not_found` includes denied rows. So they are not added.
                total.false_negatives.max(total.not_found),
            ),
        ]);

        if let Ok(state) = binkit::wait_on(&state.handle, filter.inner.state()) {
            measures.push(Measurement::bytes(
                "filter_memory",
                "memory of the filter",
                state.size_bytes,
            ));
        }

        measures
    }
}

/// Draws a request, with the shares of inserts and of existing rows that the flags set.
fn choose_request<T: Store<u64, Bytes>>(state: &RunState<T>, rng: &mut Rng) -> Request {
    let RowArgs {
        present_share,
        writes,
        ..
    } = state.rows;

    if writes > 0.0 && rng.unit() < writes {
        Request::Insert
    } else if rng.unit() >= present_share {
        Request::Absent(FIRST_ABSENT_KEY + rng.below(ABSENT_KEY_COUNT))
    } else if writes > 0.0 && rng.unit() < INSERTED_SHARE {
        Request::Inserted(rng.next_u64())
    } else {
        Request::Present(state.keys.choose(rng))
    }
}

/// Returns the class of an insert, and counts it unless it has failed. `QUEUED` means that the database has
/// the row, but the invalidation of its cache entry is being retried, or is less durable than requested.
fn record_insert(counts: &WorkerCounters, written: Result<Acks, WriteError>) -> Outcome {
    match written {
        Ok(_) => {
            counts.count_insert();
            Outcome::Class(INSERT)
        }
        Err(WriteError::NotInvalidated { queued: true, .. } | WriteError::UnderReplicated { .. }) => {
            counts.count_insert();
            Outcome::Class(QUEUED)
        }
        Err(error) => Outcome::Error(INSERT_FAILED, error.to_string().into()),
    }
}
