//! Adds jobs: those of concurrent callers in shared statements, or those of one caller in its own transaction.

use std::{hash::Hash, sync::Arc};

#[cfg(feature = "tokio-postgres-0_7")]
use backends::{__private::postgres::tokio_postgres::GenericClient, __private::transaction::Native};
use backends::{
    __private::{
        postgres::{
            Value,
            batches::{BatchQueue, Executor},
            query_prepared,
            tokio_postgres::types::Type,
        },
        queue::abandoned,
        transaction::{Session, column},
    },
    Error, ErrorKind, Postgres, Result,
};
use tokio::sync::oneshot;

use super::{IDENTITY, PostgresJobs, Ringer, numbers, only_row, to_int};
use crate::{
    jobs::store::NewJob,
    postgres::{BACKEND, from_sql_int, to_sql_int},
    record::headers,
};

const OP: &str = "push";
const PUSH: &str = "patterns.job_push1($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12)";
/// The maximum number of calls that wait for a statement.
const MAX_WAITING: usize = 16_384;
/// What a job adds to the size of a statement beyond its record, roughly.
const ROW_BYTES: usize = 100;

#[cfg(feature = "tokio-postgres-0_7")]
impl<'a, T> crate::jobs::Push<'a, T> {
    /// Adds the job to a transaction of `tokio-postgres`. This is the twin of [`in_tx`](Self::in_tx). Requires the
    /// `tokio-postgres-0_7` feature.
    pub fn in_transaction(self, tx: &'a (impl GenericClient + Sync)) -> Self {
        self.in_session(Native(tx))
    }
}

pub(super) struct Pusher {
    postgres: Postgres,
    kind: Box<str>,
    ringer: Arc<Ringer>,
    queue: BatchQueue<Call>,
}

pub(super) struct Call {
    jobs: Vec<NewJob>,
    response: oneshot::Sender<Result<Vec<u64>>>,
}

/// The arguments of `job_push1` after the kind.
#[derive(Default)]
pub(super) struct Columns<'a> {
    origins: Vec<i32>,
    priorities: Vec<i32>,
    times: Vec<i64>,
    delays: Vec<i64>,
    attempts: Vec<i32>,
    failures: Vec<i32>,
    keys: Vec<&'a [u8]>,
    tenants: Vec<&'a [u8]>,
    payloads: Vec<&'a [u8]>,
    headers: Vec<Vec<u8>>,
    errors: Vec<&'a [u8]>,
}

impl PostgresJobs {
    /// Adds jobs in `tx`, and returns their ids.
    pub(crate) async fn push_in(&self, tx: &mut impl Session, jobs: &[NewJob]) -> Result<Vec<u64>> {
        let sql = format!("SELECT unnest({PUSH}), pg_current_xact_id()::text::bigint WHERE {IDENTITY} = $13");
        let columns = Columns::new(jobs);

        // The tables may have been moved since their identity was read, so a mismatch has to be confirmed.
        for is_confirmed in [false, true] {
            if is_confirmed {
                self.database.read_identity().await?;
            }

            let identity = self.database.identity.lock().clone();
            let (kind, identity): (Value<'_>, Value<'_>) =
                ((&&*self.name, Type::TEXT), (&identity, Type::TEXT));
            let values = [&[kind][..], &columns.values(), &[identity]].concat();
            let rows = tx.query(self.postgres(), OP, &sql, &values).await?;

            if let Some(row) = rows.first() {
                self.ringer.ring(Some(column(OP, row, 1)?));
                return rows
                    .iter()
                    .map(|row| column(OP, row, 0).map(from_sql_int))
                    .collect();
            }
        }

        let text = "the transaction is on another database than the jobs";
        Err(Error::new(ErrorKind::Config, BACKEND, OP, text))
    }
}

impl Pusher {
    pub(super) fn new(postgres: Postgres, kind: &str, ringer: Arc<Ringer>) -> Self {
        Self {
            postgres,
            kind: kind.into(),
            ringer,
            queue: BatchQueue::new(MAX_WAITING),
        }
    }

    pub(super) async fn push(self: &Arc<Self>, jobs: Vec<NewJob>) -> Result<Vec<u64>> {
        let (response, result) = oneshot::channel();
        if self.queue.push(self, Call { jobs, response }).is_err() {
            let text = format!("too many pushes are queued: the limit is {MAX_WAITING}");
            return Err(Error::new(ErrorKind::Overloaded, BACKEND, OP, text));
        }
        result.await.unwrap_or_else(|_| Err(abandoned(BACKEND, OP)))
    }

    async fn write(&self, calls: &[Call]) -> Result<Vec<u64>> {
        let columns = Columns::new(calls.iter().flat_map(|call| &call.jobs));
        let kind: Value<'_> = (&&*self.kind, Type::TEXT);
        let values = [&[kind][..], &columns.values()].concat();

        let rows = query_prepared(&self.postgres, OP, &format!("SELECT {PUSH}"), &values).await?;
        self.ringer.ring(None);

        let ids = numbers(OP, &only_row(OP, rows)?, 0)?;
        if ids.len() != columns.origins.len() {
            return Err(Error::unexpected_reply(BACKEND, OP));
        }
        Ok(ids)
    }
}

impl Executor for Pusher {
    type Job = Call;

    const MAX_BATCH: usize = 1_024;
    /// The handlers of this process may need connections too.
    const MAX_IN_FLIGHT: u32 = 4;

    fn key(call: &Call) -> Option<impl Hash> {
        call.jobs.first()?.record.key()
    }

    fn size(call: &Call) -> usize {
        call.jobs.iter().map(|job| job.record.size() + ROW_BYTES).sum()
    }

    async fn execute(self: Arc<Self>, calls: Vec<Call>) -> Vec<Call> {
        let mut ids = self.write(&calls).await.map(Vec::into_iter);
        for Call { jobs, response } in calls {
            let own = ids.as_mut().map(|ids| ids.take(jobs.len()).collect());
            // The caller may have dropped its call.
            let _ = response.send(own.map_err(|error| error.clone()));
        }
        Vec::new()
    }
}

impl<'a> Columns<'a> {
    pub(super) fn new(jobs: impl IntoIterator<Item = &'a NewJob>) -> Self {
        let mut columns = Self::default();
        for job in jobs {
            columns.origins.push(job.origin as i32);
            columns.priorities.push(job.priority.into());
            columns.times.push(to_sql_int(job.time));
            columns.delays.push(to_sql_int(job.delay));
            columns.attempts.push(to_int(job.attempts));
            columns.failures.push(to_int(job.failures));
            columns.keys.push(job.record.key().map_or(&[], |key| key));
            columns.tenants.push(job.tenant.as_bytes());
            columns.payloads.push(job.record.payload());
            columns.headers.push(headers::encode(&job.record));
            columns.errors.push(job.error.as_bytes());
        }
        columns
    }

    pub(super) fn values(&self) -> [Value<'_>; 11] {
        [
            (&self.origins, Type::INT4_ARRAY),
            (&self.priorities, Type::INT4_ARRAY),
            (&self.times, Type::INT8_ARRAY),
            (&self.delays, Type::INT8_ARRAY),
            (&self.attempts, Type::INT4_ARRAY),
            (&self.failures, Type::INT4_ARRAY),
            (&self.keys, Type::BYTEA_ARRAY),
            (&self.tenants, Type::BYTEA_ARRAY),
            (&self.payloads, Type::BYTEA_ARRAY),
            (&self.headers, Type::BYTEA_ARRAY),
            (&self.errors, Type::BYTEA_ARRAY),
        ]
    }
}
