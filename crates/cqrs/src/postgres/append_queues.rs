//! How concurrent appends share transactions.
//!
//! An append first enters the queue of the store. Its batches span shards, and several are in flight, so the
//! append takes one round trip however far away the server is.
//!
//! Such a batch holds many locks, and must not wait long for one. It leaves a *busy* shard out: one that a
//! transaction of the user holds, or a commit that is slower than the network. For a while, the appends to that
//! shard then go to a queue of its own, with one batch in flight, which waits longer for the lock.
//!
//! Large appends always go there. Their cost is the work of the server and not the round trip, and batches of
//! them that span shards would wait for each other's locks.

use std::{collections::VecDeque, hash::Hash, sync::Arc, time::Duration};

use backends::{
    __private::postgres::{
        batches::{self, BatchQueue, Executor, may_be_caused_by_one_job},
        is_rejected,
    },
    Error, ErrorKind, Result,
};
use parking_lot::Mutex;
use tokio::time::Instant;

use super::{BACKEND, Inner, append_batch::AppendBatch};
use crate::append_queue::{self, AppendQueue, AppendWorker, PendingAppend, Response, fail};

/// The maximum number of appends of a batch.
const MAX_APPENDS: usize = 256;
/// An append counts as large from this number of events.
const LARGE_APPEND: usize = 32;
/// The maximum number of appends in the queue of the store.
const MAX_WAITING: usize = 65_536;
/// For how long a shard counts as busy.
const BUSY_FOR: Duration = Duration::from_secs(1);
/// The bounds of the wait for a lock. Between them, it is half of the duration of a batch.
const MIN_PATIENCE: Duration = Duration::from_millis(5);
const MAX_PATIENCE: Duration = Duration::from_millis(100);

/// The appends that wait.
pub(super) struct AppendQueues {
    shared: BatchQueue<ShardAppend>,
    shards: Box<[Shard]>,
}

#[derive(Default)]
struct Shard {
    queue: AppendQueue,
    busy_until: Mutex<Option<Instant>>,
}

pub(super) struct ShardAppend {
    shard: u32,
    append: PendingAppend,
}

impl AppendQueues {
    pub(super) fn new(shards: u32) -> Self {
        Self {
            shared: BatchQueue::new(MAX_WAITING),
            shards: (0..shards).map(|_| Shard::default()).collect(),
        }
    }

    pub(super) fn shard_count(&self) -> u32 {
        self.shards.len() as u32
    }

    fn is_busy(&self, shard: u32) -> bool {
        let busy_until = *self.shards[shard as usize].busy_until.lock();
        busy_until.is_some_and(|until| Instant::now() < until)
    }

    fn mark_busy(&self, shard: u32) {
        *self.shards[shard as usize].busy_until.lock() = Some(Instant::now() + BUSY_FOR);
    }
}

/// Queues an append.
///
/// # Errors
///
/// `Overloaded` if the queue of the store is full.
pub(super) fn submit(inner: &Arc<Inner>, append: PendingAppend) -> Result<()> {
    let shard = inner.shard_of(&append.stream);
    if append.events.len() >= LARGE_APPEND || inner.queues.is_busy(shard) {
        submit_to_shard(inner, shard, append);
        return Ok(());
    }

    let pushed = inner.queues.shared.push(inner, ShardAppend { shard, append });
    pushed.map_err(|_| {
        let text = format!("too many appends are queued (the limit is {MAX_WAITING})");
        Error::new(ErrorKind::Overloaded, BACKEND, "append", text)
    })
}

fn submit_to_shard(inner: &Arc<Inner>, shard: u32, append: PendingAppend) {
    let queue = &inner.queues.shards[shard as usize].queue;
    if let Some(worker) = append_queue::push(BACKEND, shard, inner.queues.shards.len(), queue, append) {
        tokio::spawn(run_appends(Arc::clone(inner), shard, worker));
    }
}

/// Executes the batches of the queue of the store.
impl Executor for Inner {
    type Job = ShardAppend;

    const MAX_BATCH: usize = MAX_APPENDS;

    fn key(job: &ShardAppend) -> Option<impl Hash> {
        Some(job.append.stream.as_str())
    }

    fn size(job: &ShardAppend) -> usize {
        size(&job.append)
    }

    async fn execute(self: Arc<Self>, mut jobs: Vec<ShardAppend>) -> Vec<ShardAppend> {
        let inner = &self;
        // All transactions lock shards in ascending order. The appends to a shard keep theirs.
        jobs.sort_by_key(|job| job.shard);

        let started = Instant::now();
        match send_to_free_shards(inner, &jobs).await {
            Ok(responses) => {
                for (ShardAppend { shard, append }, response) in jobs.into_iter().zip(responses) {
                    if let Some(response) = response {
                        respond(inner, append, response);
                    } else {
                        inner.queues.mark_busy(shard);
                        submit_to_shard(inner, shard, append);
                    }
                }
            }
            // The queues of the shards find the append that is refused.
            Err(error) if may_be_caused_by_one_job(&error, started.elapsed()) => {
                for job in jobs {
                    submit_to_shard(inner, job.shard, job.append);
                }
            }
            Err(error) => fail(jobs.into_iter().map(|job| job.append).collect(), &error),
        }

        Vec::new()
    }
}

/// Returns the response to each of `jobs`, or `None` if its shard is busy.
async fn send_to_free_shards(inner: &Inner, jobs: &[ShardAppend]) -> Result<Vec<Option<Response>>> {
    let mut batch = AppendBatch::default();
    for ShardAppend { shard, append } in jobs {
        batch.add(*shard, &append.stream, append.expected, &append.events)?;
    }

    let patience = (inner.queues.shared.batch_duration() / 2).clamp(MIN_PATIENCE, MAX_PATIENCE);
    batch.append_to_free_shards(inner, patience).await
}

/// Executes the appends in the queue of a shard until none are left.
async fn run_appends(inner: Arc<Inner>, shard: u32, mut worker: AppendWorker) {
    let mut left_behind = 0;
    while let Some(jobs) = worker.next_batch(|waiting| {
        let size = batch_size(waiting);
        left_behind = waiting.len() - size;
        size
    }) {
        // The appends that were left behind have waited as long. In further batches, their wait would grow with the queue.
        if let Err(error) = serve(&inner, shard, jobs).await {
            let Some(waiting) = worker.next_batch(|_| left_behind) else {
                return;
            };
            fail(waiting, &error);
        }
    }
}

/// The number of waiting appends that fit into one batch.
fn batch_size(waiting: &VecDeque<PendingAppend>) -> usize {
    batches::batch_size(waiting.iter().take(MAX_APPENDS).map(size))
}

/// The size of the payloads and the metadata of an append, in bytes.
fn size(append: &PendingAppend) -> usize {
    let payloads = append.events.iter().map(|(_, payload)| payload);
    payloads
        .chain(append.events.raw_metadata())
        .map(<[u8]>::len)
        .sum()
}

/// Executes a batch of one shard. If the server refuses a value, such as a name outside its encoding, the halves
/// are executed in order, until only the appends with such values fail.
///
/// Every append gets its response. An error means that the shard or a connection did not become free in time.
async fn serve(inner: &Inner, shard: u32, jobs: Vec<PendingAppend>) -> Result<()> {
    // A stack: the first half is pushed last, so that it runs first.
    let mut batches = vec![jobs];

    while let Some(mut jobs) = batches.pop() {
        match send_to_shard(inner, shard, &jobs).await {
            Ok(responses) => {
                for (job, response) in jobs.into_iter().zip(responses) {
                    respond(inner, job, response);
                }
            }
            Err(error) if is_rejected(&error) && jobs.len() > 1 => {
                let second_half = jobs.split_off(jobs.len() / 2);
                batches.extend([second_half, jobs]);
            }
            Err(error) if error.kind() == ErrorKind::Overloaded => {
                fail(batches.into_iter().flatten().chain(jobs).collect(), &error);
                return Err(error);
            }
            Err(error) => fail(jobs, &error),
        }
    }
    Ok(())
}

async fn send_to_shard(inner: &Inner, shard: u32, jobs: &[PendingAppend]) -> Result<Vec<Response>> {
    let mut batch = AppendBatch::default();
    for job in jobs {
        batch.add(shard, &job.stream, job.expected, &job.events)?;
    }
    batch.append(inner).await
}

fn respond(inner: &Inner, job: PendingAppend, response: Response) {
    // This records the new end of the shard, and wakes waiting readers.
    if let Ok(appended) = &response {
        inner.observe(appended.position);
    }
    // The send fails only if the caller has stopped waiting.
    let _ = job.response.send(response);
}
