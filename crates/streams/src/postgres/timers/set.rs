//! Stores the timers of concurrent callers in shared statements.
//!
//! A transaction of a user may hold the row of a timer for a long time. A statement then fails after a short wait, and is
//! split until it has found that timer, which tries again later. So it holds up no other timer, and no connection.

use std::{hash::Hash, sync::Arc, time::Duration};

use backends::{
    __private::{
        postgres::{
            Value,
            batches::{BatchQueue, Executor, may_be_caused_by_one_job},
            column,
            tokio_postgres::types::Type,
        },
        queue::abandoned,
    },
    Error, ErrorKind, Result,
};
use tokio::{sync::oneshot, time::Instant};

use crate::{
    postgres::{BACKEND, Inner, from_sql_int, to_sql_int},
    timers::{Request, Timer},
};

const OP: &str = "push";
/// The maximum number of timers that wait for a statement.
const MAX_WAITING: usize = 16_384;
/// How long a timer keeps trying while a transaction holds its row.
const MAX_LOCK_WAIT: Duration = Duration::from_secs(5);

/// The due time of a stored timer, and the time until then. `None` if its condition has left it out.
type Stored = Option<(u64, Duration)>;

pub(super) struct Setter {
    stream: Arc<Inner>,
    queue: BatchQueue<Call>,
}

pub(super) struct Call {
    request: Request,
    /// When it was first found waiting for a lock.
    locked_since: Option<Instant>,
    response: oneshot::Sender<Result<Stored>>,
}

impl Setter {
    pub(super) fn new(stream: Arc<Inner>) -> Self {
        Self {
            stream,
            queue: BatchQueue::new(MAX_WAITING),
        }
    }

    pub(super) async fn set(self: &Arc<Self>, request: Request) -> Result<Stored> {
        self.stream.check_open(OP)?;
        let (response, result) = oneshot::channel();
        let call = Call {
            request,
            locked_since: None,
            response,
        };

        if self.queue.push(self, call).is_err() {
            let text = format!("too many pushes are queued: the limit is {MAX_WAITING}");
            return Err(Error::new(ErrorKind::Overloaded, BACKEND, OP, text));
        }
        result.await.unwrap_or_else(|_| Err(abandoned(BACKEND, OP)))
    }

    /// Runs one statement. Returns the server's time, and the first due time if a condition needs it.
    async fn write(&self, calls: &[Call]) -> Result<(u64, Option<u64>)> {
        let (mut partitions, mut ids, mut keys, mut payloads) = (vec![], vec![], vec![], vec![]);
        let (mut times, mut delays, mut conditions) = (vec![], vec![], vec![]);
        for Call { request, .. } in calls {
            let Timer { id, due, record } = &request.timer;
            partitions.push(self.stream.partition_of(record).unwrap_or(0));
            ids.push(&id[..]);
            keys.push(record.key().map(|key| &key[..]));
            payloads.push(&record.payload()[..]);
            times.push(to_sql_int(*due));
            delays.push(to_sql_int(request.delay));
            conditions.push(request.condition as i32);
        }

        let sql = "SELECT * FROM patterns.stream_try_set_timers1($1, $2, $3, $4, $5, $6, $7, $8)";
        let values: [Value<'_>; 7] = [
            (&partitions, Type::INT4_ARRAY),
            (&ids, Type::BYTEA_ARRAY),
            (&keys, Type::BYTEA_ARRAY),
            (&payloads, Type::BYTEA_ARRAY),
            (&times, Type::INT8_ARRAY),
            (&delays, Type::INT8_ARRAY),
            (&conditions, Type::INT4_ARRAY),
        ];
        let rows = self.stream.query_prepared(OP, sql, &values).await?;

        let row = rows.first().ok_or_else(|| Error::unexpected_reply(BACKEND, OP))?;
        let first_due = column::<Option<i64>>(OP, row, 1)?.map(from_sql_int);
        Ok((from_sql_int(column(OP, row, 0)?), first_due))
    }
}

impl Executor for Setter {
    type Job = Call;

    const MAX_BATCH: usize = 1_024;
    /// The workers of this process need connections for their leases.
    const MAX_IN_FLIGHT: u32 = 4;

    fn key(call: &Call) -> Option<impl Hash> {
        Some(&call.request.timer.id)
    }

    fn size(call: &Call) -> usize {
        call.request.timer.record.size()
    }

    async fn execute(self: Arc<Self>, calls: Vec<Call>) -> Vec<Call> {
        // The last part runs first.
        let (locked, others): (Vec<_>, Vec<_>) =
            calls.into_iter().partition(|call| call.locked_since.is_some());
        let mut parts = vec![locked, others];
        parts.retain(|part| !part.is_empty());

        let mut retries = Vec::new();
        while let Some(mut part) = parts.pop() {
            let started = Instant::now();
            let result = self.write(&part).await;

            let is_one_to_blame = |error: &Error| may_be_caused_by_one_job(error, started.elapsed());
            let failure = result.as_ref().err().filter(|error| is_one_to_blame(error));
            if failure.is_some() && part.len() > 1 {
                let second_half = part.split_off(part.len() / 2);
                parts.extend([second_half, part]);
                continue;
            }

            let is_locked = failure
                .is_some_and(|error| matches!(error.kind(), ErrorKind::Overloaded | ErrorKind::Timeout));
            for mut call in part {
                if is_locked && call.locked_since.get_or_insert(started).elapsed() < MAX_LOCK_WAIT {
                    retries.push(call);
                    continue;
                }

                let stored = result.clone().map(|(now, first_due)| {
                    let due = call.request.decide(now, first_due, None)?;
                    Some((due, Duration::from_micros(due.saturating_sub(now))))
                });
                // The caller may have dropped its call.
                let _ = call.response.send(stored);
            }
        }
        retries
    }
}
