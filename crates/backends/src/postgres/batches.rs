//! Lets concurrent calls share statements, several of which are in flight. Internal to the crates of this
//! workspace: it may change with any release.
//!
//! With one batch in flight, a call to a distant server waits for that one and then for its own: two round
//! trips. With a statement for each call, the pool limits the calls per round trip. So batches start at even
//! intervals, which are a fraction of their duration. If they started whenever there was room, they would all
//! leave together, and the next call would again wait for a whole round trip.
//!
//! A job whose *key* is in a running batch is held back until that has ended. So the jobs of a key keep their
//! order, and two batches of a queue never compete for its row.

use std::{
    collections::{HashSet, VecDeque},
    hash::{BuildHasher, Hash, RandomState},
    mem,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

use tokio::{
    sync::Notify,
    task::JoinSet,
    time::{Instant, sleep_until},
};
use tokio_postgres::error::SqlState;

use super::kit::{code_of, is_rejected};
use crate::{
    __private::queue::{Full, Queue, Worker},
    Error, ErrorKind,
};

/// The least interval between batches that overlap. On a server nearby, fewer and larger ones are cheaper.
const MIN_INTERVAL: Duration = Duration::from_millis(1);
/// A batch that takes longer is stalled, and says nothing about the distance of the server.
const MAX_DURATION: Duration = Duration::from_millis(600);
/// While this many jobs are held back, further ones stay in the queue.
const MAX_HELD: usize = 4_096;
/// A batch of this many bytes gets no further job.
const TARGET_BYTES: usize = 1 << 20;

/// Executes the batches of a [`BatchQueue`].
pub trait Executor: Send + Sync + 'static {
    /// A queued call, including the channel for its result.
    type Job: Send + 'static;

    /// The maximum number of jobs in a batch.
    const MAX_BATCH: usize;

    /// The maximum number of batches in flight. The default is 12, which leaves 4 of the 16 connections in a
    /// default pool free for other calls.
    const MAX_IN_FLIGHT: u32 = 12;

    /// Returns the key of the row that `job` changes, if any. A job waits while a running batch contains the
    /// same key, so jobs with the same key run in order.
    fn key(job: &Self::Job) -> Option<impl Hash>;

    /// Returns the size of a job's values, in bytes.
    fn size(job: &Self::Job) -> usize;

    /// Executes `jobs`, and replies to their callers. Returns the jobs that must be queued again, in order.
    fn execute(self: Arc<Self>, jobs: Vec<Self::Job>) -> impl Future<Output = Vec<Self::Job>> + Send;
}

/// A bounded queue of jobs. No task runs while it is empty.
#[derive(Debug)]
pub struct BatchQueue<T> {
    queue: Queue<T>,
    capacity: usize,
    signals: Arc<Signals>,
}

/// What a queue shares with its dispatcher.
#[derive(Debug, Default)]
struct Signals {
    pushed: Notify,
    /// The moving average of the duration of a batch, in microseconds; 0 before the first.
    duration: AtomicU64,
}

impl<T: Send + 'static> BatchQueue<T> {
    /// Creates a queue that holds up to `capacity` jobs.
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self {
            queue: Queue::default(),
            capacity,
            signals: Arc::default(),
        }
    }

    /// Adds a job. You must pass the same executor in every call on a queue. If the runtime shuts down, the job
    /// is dropped.
    ///
    /// # Errors
    ///
    /// Fails if the queue is full.
    // Not inlined, so that other crates link to the store's copy of the task. See `compile_once`.
    #[inline(never)]
    pub fn push(&self, executor: &Arc<impl Executor<Job = T>>, job: T) -> Result<(), Full> {
        let Some(worker) = self.queue.push(job, self.capacity)? else {
            self.signals.pushed.notify_one();
            return Ok(());
        };

        let dispatcher = Dispatcher {
            executor: Arc::clone(executor),
            worker,
            signals: Arc::clone(&self.signals),
            running: JoinSet::new(),
            hasher: RandomState::new(),
            busy_keys: HashSet::new(),
            held: Vec::new(),
            last_start: Instant::now(),
        };
        tokio::spawn(dispatcher.run());
        Ok(())
    }

    /// Returns how long recent batches took, or zero before the first batch.
    #[must_use]
    pub fn batch_duration(&self) -> Duration {
        self.signals.duration()
    }
}

impl Signals {
    fn duration(&self) -> Duration {
        Duration::from_micros(self.duration.load(Relaxed))
    }

    fn record_duration(&self, duration: Duration) {
        let sample = duration.min(MAX_DURATION).as_micros() as u64;
        let mean = match self.duration.load(Relaxed) {
            0 => sample,
            mean => (3 * mean + sample) / 4,
        };
        self.duration.store(mean, Relaxed);
    }
}

/// The task that starts the batches of a queue, until none runs and no job waits.
struct Dispatcher<E: Executor> {
    executor: Arc<E>,
    worker: Worker<E::Job>,
    signals: Arc<Signals>,
    running: JoinSet<EndedBatch<E::Job>>,
    hasher: RandomState,
    /// The hashes of the keys in running batches. A collision only delays a job.
    busy_keys: HashSet<u64>,
    /// Jobs with such a key, in their order.
    held: Vec<E::Job>,
    last_start: Instant,
}

struct EndedBatch<T> {
    keys: Vec<u64>,
    retries: Vec<T>,
    duration: Duration,
}

impl<E: Executor> Dispatcher<E> {
    async fn run(mut self) {
        loop {
            let has_room = self.running.len() < E::MAX_IN_FLIGHT as usize && self.held.len() < MAX_HELD;
            let next_start = self.last_start + (self.signals.duration() / E::MAX_IN_FLIGHT).max(MIN_INTERVAL);
            let is_due = self.running.is_empty() || Instant::now() >= next_start;

            if has_room && is_due {
                let is_busy = !self.running.is_empty();
                match self.worker.next_batch_or_empty(Self::batch_size, || is_busy) {
                    None => return,
                    Some(jobs) if jobs.is_empty() => {}
                    Some(jobs) => {
                        self.start(jobs);
                        continue;
                    }
                }
            }

            tokio::select! {
                biased;
                Some(ended) = self.running.join_next() => {
                    // A batch has panicked, or the runtime ends. The callers learn that their jobs were dropped.
                    let Ok(ended) = ended else { return };
                    self.finish(ended);
                }
                () = self.signals.pushed.notified(), if has_room && is_due => {}
                () = sleep_until(next_start), if has_room && !is_due => {}
            }
        }
    }

    fn batch_size(waiting: &VecDeque<E::Job>) -> usize {
        batch_size(waiting.iter().take(E::MAX_BATCH).map(E::size))
    }

    /// Starts a batch of those `jobs` whose keys are free, and holds the others back.
    fn start(&mut self, jobs: Vec<E::Job>) {
        let mut batch = Vec::with_capacity(jobs.len());
        let mut keys = Vec::with_capacity(jobs.len());
        for job in jobs {
            let key = E::key(&job).map(|key| self.hasher.hash_one(key));
            if key.is_some_and(|key| self.busy_keys.contains(&key)) {
                self.held.push(job);
            } else {
                batch.push(job);
                keys.extend(key);
            }
        }

        if batch.is_empty() {
            return;
        }

        let executor = Arc::clone(&self.executor);
        let started = Instant::now();
        self.last_start = started;
        self.busy_keys.extend(&keys);

        self.running.spawn(async move {
            let retries = executor.execute(batch).await;
            EndedBatch {
                keys,
                retries,
                duration: started.elapsed(),
            }
        });
    }

    /// Frees the keys of a batch. Its retries come before the jobs that were held back.
    fn finish(&mut self, ended: EndedBatch<E::Job>) {
        self.signals.record_duration(ended.duration);
        for key in &ended.keys {
            self.busy_keys.remove(key);
        }

        self.worker.put_back(mem::take(&mut self.held));
        self.worker.put_back(ended.retries);
    }
}

/// Returns how many jobs to put into the next batch, given the `sizes` of the queued jobs in bytes. A batch
/// takes jobs in order until it holds at least 1 MiB.
pub fn batch_size(sizes: impl Iterator<Item = usize>) -> usize {
    let mut bytes = 0;
    let fitting = sizes.take_while(|size| {
        let has_room = bytes < TARGET_BYTES;
        bytes += size;
        has_room
    });
    fitting.count()
}

/// Returns `true` if a single job may have caused the `error` that rolled back a batch, for example through a
/// rejected value or a lock timeout. You can then execute the jobs separately, so that the others succeed.
/// `duration` is how long the batch's statement ran before it failed.
#[must_use]
pub fn may_be_caused_by_one_job(error: &Error, duration: Duration) -> bool {
    let Some(code) = code_of(error) else {
        return false;
    };

    // The server reports a lock timeout as a cancel if it falls between two waits.
    let is_lock_timeout = *code == SqlState::LOCK_NOT_AVAILABLE
        || (*code == SqlState::QUERY_CANCELED && duration < Duration::from_secs(1));
    is_lock_timeout || error.kind() == ErrorKind::Conflict || is_rejected(error)
}
