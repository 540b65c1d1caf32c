//! Lets concurrent calls create their links in one statement, with one commit.
//!
//! Links with an alias or an idempotency key are left out. So the only lock that batches compete for is that of
//! an owner's URL. If two processes take these in opposite orders, the lock timeout ends their wait.

use std::{
    hash::Hash,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};

use backends::{
    __private::{
        postgres::{
            Value,
            batches::{BatchQueue, Executor, may_be_caused_by_one_job},
            is_forbidden, query_prepared,
            tokio_postgres::{Row, types::Type},
        },
        queue::abandoned,
    },
    Error, ErrorKind, Postgres, Result, Retry,
};
use clock::Time;
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::Instant};

use super::{BACKEND, WAIT_FOR_STANDBYS};
use crate::{Code, backend::NewLink, system::seconds};

const OP: &str = "create";
/// The maximum number of links that wait for a batch.
const QUEUE_CAPACITY: usize = 4_096;
/// How long a batch waits for a lock. Each caller then waits alone, so it delays no others and can cancel.
const LOCK_TIMEOUT: &str = "200ms";

/// A handle to the queue of a store and its clones. Like a [`Postgres`], each clone is closed separately.
pub(super) struct Batches(Mutex<Option<Arc<Writer>>>);

struct Writer {
    postgres: Postgres,
    store_id: i32,
    queue: BatchQueue<Job>,
    /// Set once a batch has lacked a permission, because some databases forbid `set_config`.
    is_forbidden: AtomicBool,
}

struct Job {
    code: Code,
    owner: Box<str>,
    url: Box<str>,
    expires: Option<i64>,
    is_shared: bool,
    now: i64,
    reply: oneshot::Sender<Result<Option<Row>>>,
}

impl Batches {
    pub(super) fn new(postgres: Postgres, store_id: i32) -> Self {
        let queue = BatchQueue::new(QUEUE_CAPACITY);
        Self(Mutex::new(Some(Arc::new(Writer {
            postgres,
            store_id,
            queue,
            is_forbidden: AtomicBool::new(false),
        }))))
    }

    /// Returns the result of `short_create1`, or `None` if the caller has to create the link alone. If the
    /// future is dropped, the link may still be created.
    pub(super) async fn create(&self, code: Code, new: &NewLink<'_>, now: Time) -> Result<Option<Row>> {
        let can_share = new.alias.is_none() && new.request.is_none();
        let Some(writer) = self.0.lock().clone().filter(|_| can_share) else {
            return Ok(None);
        };

        let (reply, receiver) = oneshot::channel();
        let job = Job {
            code,
            owner: new.owner.into(),
            url: new.target.as_str().into(),
            expires: new.expires.map(|expires| seconds(expires).cast_signed()),
            is_shared: new.is_shared(),
            now: seconds(now).cast_signed(),
            reply,
        };

        if writer.is_forbidden.load(Ordering::Relaxed) || writer.queue.push(&writer, job).is_err() {
            return Ok(None);
        }
        receiver.await.map_err(|_| abandoned(BACKEND, OP))?
    }

    pub(super) fn close(&self) {
        self.0.lock().take();
    }
}

impl Clone for Batches {
    fn clone(&self) -> Self {
        Self(Mutex::new(self.0.lock().clone()))
    }
}

backends::impl_debug!(Batches {});

impl Executor for Writer {
    type Job = Job;

    const MAX_BATCH: usize = 128;

    fn key(job: &Job) -> Option<impl Hash> {
        job.is_shared.then_some((&job.owner, &job.url))
    }

    fn size(job: &Job) -> usize {
        job.url.len()
    }

    async fn execute(self: Arc<Self>, mut jobs: Vec<Job>) -> Vec<Job> {
        jobs.retain(|job| !job.reply.is_closed());
        if jobs.is_empty() {
            return jobs;
        }

        let started = Instant::now();
        let replies: Vec<_> = match self.send(&jobs).await {
            Ok(rows) => rows.into_iter().map(|row| Ok(Some(row))).collect(),
            Err(error) if is_forbidden(&error) => {
                self.is_forbidden.store(true, Ordering::Relaxed);
                jobs.iter().map(|_| Ok(None)).collect()
            }
            Err(error) if may_succeed_alone(&error, jobs.len(), started) => {
                jobs.iter().map(|_| Ok(None)).collect()
            }
            Err(error) => jobs.iter().map(|_| Err(error.clone())).collect(),
        };

        for (job, reply) in jobs.into_iter().zip(replies) {
            // The caller may no longer wait.
            let _ = job.reply.send(reply);
        }
        Vec::new()
    }
}

impl Writer {
    /// Creates the links in order, and returns a row for each.
    async fn send(&self, jobs: &[Job]) -> Result<Vec<Row>> {
        let codes: Vec<&str> = jobs.iter().map(|job| job.code.as_str()).collect();
        let owners: Vec<&str> = jobs.iter().map(|job| &*job.owner).collect();
        let urls: Vec<&str> = jobs.iter().map(|job| &*job.url).collect();
        let expiries: Vec<Option<i64>> = jobs.iter().map(|job| job.expires).collect();
        let shared: Vec<bool> = jobs.iter().map(|job| job.is_shared).collect();
        let times: Vec<i64> = jobs.iter().map(|job| job.now).collect();

        let values: [Value<'_>; 7] = [
            (&self.store_id, Type::INT4),
            (&codes, Type::TEXT_ARRAY),
            (&owners, Type::TEXT_ARRAY),
            (&urls, Type::TEXT_ARRAY),
            (&expiries, Type::INT8_ARRAY),
            (&shared, Type::BOOL_ARRAY),
            (&times, Type::INT8_ARRAY),
        ];

        // The subquery hides the number of links, or the server would plan each short batch anew.
        let sql = format!(
            "SELECT c.outcome, c.code, {WAIT_FOR_STANDBYS}
             FROM unnest((SELECT $2), $3, $4, $5, $6, $7) WITH ORDINALITY l (code, owner, url, expires, is_shared, now, place),
                patterns.short_create1($1, l.code, false, l.owner, l.url, l.expires, l.is_shared, l.now, NULL, 0, 0) c
             WHERE (SELECT set_config('lock_timeout', '{LOCK_TIMEOUT}', true)) IS NOT NULL
             ORDER BY l.place"
        );
        query_prepared(&self.postgres, OP, &sql, &values).await
    }
}

/// Whether the batch was rolled back, perhaps because the server refused one link, or one waited for a lock.
fn may_succeed_alone(error: &Error, links: usize, started: Instant) -> bool {
    let is_cancelled = error.kind() == ErrorKind::Timeout && error.retry() == Retry::Safe;
    (is_cancelled && links > 1) || may_be_caused_by_one_job(error, started.elapsed())
}
