//! The writes of a log. Concurrent ones share a statement, which calls `saga_begin1` or `saga_append1` for each.
//!
//! A batch waits only briefly for a lock. If it fails for that, or for a value that the server refuses, each
//! caller sends its write alone. So a saga fails no other one.

use std::{hash::Hash, sync::Arc};

use backends::{
    __private::{
        postgres::{
            Value,
            batches::{BatchQueue, Executor, may_be_caused_by_one_job},
            column, query_prepared,
            tokio_postgres::types::Type,
        },
        queue::abandoned,
    },
    Error, ErrorKind, Postgres, Result, Retry,
};
use tokio::{sync::oneshot, time::Instant};

use super::BACKEND;
use crate::{
    SagaId,
    backend::{Append, Lease},
    store::sql_int,
};

/// The maximum number of writes that wait for their turn.
const QUEUE_CAPACITY: usize = 65_536;

/// Executes writes in the order of the arrays. A null `$10` leaves the limit on waits for locks as it is. The
/// second column tells whether the transaction has not written so far, as it then has no id.
///
/// The subquery for `$2` hides the number of writes, or the server would plan each short batch anew.
const WRITE: &str = "SELECT result, pg_current_xact_id_if_assigned() IS NULL FROM (
        SELECT CASE WHEN owner IS NULL THEN patterns.saga_append1($1, id, epoch, place, record, phase, until, at)
            ELSE patterns.saga_begin1($1, id, owner, until, record, at) END AS result
        FROM unnest((SELECT $2), $3, $4, $5, $6, $7, $8, $9) w (id, owner, epoch, place, record, phase, until, at)
        WHERE $10 IS NULL OR (SELECT set_config('lock_timeout', $10, true)) IS NOT NULL
    ) results";
/// How long a batch waits for a lock. It is below `deadlock_timeout`, so the batch is the one that gives way.
const LOCK_TIMEOUT: &str = "200ms";

/// A call of `begin` or `append`.
pub(super) struct Write {
    saga: SagaId,
    /// The owner of a saga that begins; `None` for an append.
    owner: Option<Box<str>>,
    epoch: i64,
    /// The index of the new record.
    index: i64,
    /// In an append, `None` here or in `until` leaves that part unchanged.
    record: Option<Vec<u8>>,
    phase: i16,
    until: Option<i64>,
    at: i64,
}

pub(super) struct Written {
    /// What the function has returned.
    pub(super) result: Option<bool>,
    /// Whether the transaction has written nothing. Its commit has then not waited for synchronous standbys.
    pub(super) has_only_read: bool,
}

/// The writes of a log and its clones.
pub(super) struct Writer {
    /// Writes take and renew leases, so this may use the reserve of the pool.
    postgres: Postgres,
    name: Arc<str>,
    queue: BatchQueue<Job>,
}

pub(super) struct Job {
    write: Write,
    reply: oneshot::Sender<Reply>,
}

enum Reply {
    Done(Result<Written>),
    /// The batch was rolled back, perhaps because of another write.
    SendAlone(Write),
}

impl Write {
    pub(super) fn begin(saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Self {
        Self {
            saga: saga.clone(),
            owner: Some(Box::from(&*lease.owner)),
            epoch: 0,
            index: 0,
            record: Some(record.to_vec()),
            phase: 0,
            until: Some(sql_int(lease.until)),
            at: sql_int(at),
        }
    }

    pub(super) fn append(saga: &SagaId, append: Append<'_>) -> Self {
        Self {
            saga: saga.clone(),
            owner: None,
            epoch: sql_int(append.epoch),
            index: sql_int(append.index),
            record: append.record.map(<[u8]>::to_vec),
            phase: append.phase.number().into(),
            until: append.until.map(sql_int),
            at: sql_int(append.at),
        }
    }

    const fn op(&self) -> &'static str {
        if self.owner.is_some() { "begin" } else { "append" }
    }
}

impl Writer {
    pub(super) fn new(postgres: Postgres, name: Arc<str>) -> Self {
        Self {
            postgres,
            name,
            queue: BatchQueue::new(QUEUE_CAPACITY),
        }
    }

    /// Executes `write`. If the future is dropped, it is executed or not.
    pub(super) async fn write(self: &Arc<Self>, write: Write) -> Result<Written> {
        let op = write.op();
        let (reply, receiver) = oneshot::channel();
        if self.queue.push(self, Job { write, reply }).is_err() {
            let text = format!("too many writes are queued (the limit is {QUEUE_CAPACITY})");
            return Err(Error::new(ErrorKind::Overloaded, BACKEND, op, text));
        }

        match receiver.await.map_err(|_| abandoned(BACKEND, op))? {
            Reply::Done(written) => written,
            Reply::SendAlone(write) => {
                let mut written = self.send(op, &[&write], None).await?;
                written.pop().ok_or_else(|| Error::unexpected_reply(BACKEND, op))
            }
        }
    }

    /// Executes `writes` in one transaction, and returns the result of each.
    async fn send(
        &self,
        op: &'static str,
        writes: &[&Write],
        lock_timeout: Option<&str>,
    ) -> Result<Vec<Written>> {
        let each = || writes.iter();
        let sagas: Vec<&str> = each().map(|write| write.saga.as_str()).collect();
        let owners: Vec<Option<&str>> = each().map(|write| write.owner.as_deref()).collect();
        let epochs: Vec<i64> = each().map(|write| write.epoch).collect();
        let places: Vec<i64> = each().map(|write| write.index).collect();
        let records: Vec<Option<&[u8]>> = each().map(|write| write.record.as_deref()).collect();
        let phases: Vec<i16> = each().map(|write| write.phase).collect();
        let lease_ends: Vec<Option<i64>> = each().map(|write| write.until).collect();
        let times: Vec<i64> = each().map(|write| write.at).collect();

        let values: [Value<'_>; 10] = [
            (&&*self.name, Type::TEXT),
            (&sagas, Type::TEXT_ARRAY),
            (&owners, Type::TEXT_ARRAY),
            (&epochs, Type::INT8_ARRAY),
            (&places, Type::INT8_ARRAY),
            (&records, Type::BYTEA_ARRAY),
            (&phases, Type::INT2_ARRAY),
            (&lease_ends, Type::INT8_ARRAY),
            (&times, Type::INT8_ARRAY),
            (&lock_timeout, Type::TEXT),
        ];

        let rows = query_prepared(&self.postgres, op, WRITE, &values).await?;
        let Some(last_row) = rows.last().filter(|_| rows.len() == writes.len()) else {
            return Err(Error::unexpected_reply(BACKEND, op).with_retry(Retry::Ambiguous));
        };

        // If any write has changed a row, the commit has waited for all that the others have found, too.
        let has_only_read = column(op, last_row, 1)?;
        let results = rows.iter().map(|row| column(op, row, 0));
        results
            .map(|result| {
                result.map(|result| Written {
                    result,
                    has_only_read,
                })
            })
            .collect()
    }
}

impl Executor for Writer {
    type Job = Job;

    const MAX_BATCH: usize = 256;

    fn key(job: &Job) -> Option<impl Hash> {
        Some(job.write.saga.as_str())
    }

    fn size(job: &Job) -> usize {
        job.write.record.as_ref().map_or(0, Vec::len)
    }

    async fn execute(self: Arc<Self>, mut jobs: Vec<Job>) -> Vec<Job> {
        jobs.retain(|job| !job.reply.is_closed());
        // All processes lock sagas in the same order, which avoids deadlocks. The writes of a saga keep theirs.
        jobs.sort_by(|a, b| a.write.saga.as_str().cmp(b.write.saga.as_str()));

        let writes: Vec<&Write> = jobs.iter().map(|job| &job.write).collect();
        let Some(first) = writes.first() else {
            return Vec::new();
        };

        // A caller that is gone needs no reply.
        let started = Instant::now();
        match self.send(first.op(), &writes, Some(LOCK_TIMEOUT)).await {
            Ok(results) => {
                for (job, written) in jobs.into_iter().zip(results) {
                    let _ = job.reply.send(Reply::Done(Ok(written)));
                }
            }
            Err(error) if may_be_caused_by_one_job(&error, started.elapsed()) => {
                for job in jobs {
                    let _ = job.reply.send(Reply::SendAlone(job.write));
                }
            }
            Err(error) => {
                // The first caller gets the error with its source.
                let mut jobs = jobs.into_iter();
                let first = jobs.next();
                for job in jobs {
                    let _ = job.reply.send(Reply::Done(Err(error.clone())));
                }
                if let Some(job) = first {
                    let _ = job.reply.send(Reply::Done(Err(error)));
                }
            }
        }

        Vec::new()
    }
}
