//! [`Push`]: jobs on their way into the queue.

use std::{
    fmt,
    sync::Arc,
    time::{Duration, SystemTime},
};

#[cfg(feature = "postgres")]
use backends::{__private::transaction::Session, transaction::Transaction};
use backends::{BoxFuture, Error, ErrorKind, Result};
use bytes::Bytes;

use super::{
    JobId, Jobs, MAX_KEY_BYTES, lane,
    queue::Queue,
    store::{NewJob, Origin},
    time::{from_system_time, to_micros},
};
use crate::Record;

/// Stores jobs in the caller's transaction, whose type is erased.
type InTransaction<'a> =
    Box<dyn FnOnce(Arc<Queue>, Vec<NewJob>) -> BoxFuture<'a, Result<Vec<JobId>>> + Send + 'a>;

/// A job that is queued when you await this, which returns its id. [`Jobs::push`] returns it, and [`Jobs::push_all`] one
/// for several jobs.
///
/// ```
/// # use std::time::Duration;
/// # use streams::jobs::{Job, Jobs};
/// # const WEEK: Duration = Duration::from_hours(7 * 24);
/// # async fn f(jobs: Jobs, job: impl Job) -> streams::Result<()> {
/// let id = jobs.push(&job).await?;
/// jobs.push(&job).priority(1).fair_by("acme").await?;
/// jobs.push(&job).ordered_by("customer-7").await?;
/// jobs.push(&job).unique("trial-7").after(WEEK).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// - [`Invalid`](ErrorKind::Invalid) if a job cannot be written as JSON, its [kind](super::Job::KIND) is not allowed, a key
///   or a tenant is empty, a `unique` key or a tenant has more than 1,024 bytes, the priority is not from 1 to 9, or the
///   job is both `unique` and `ordered_by`.
/// - [`Unsupported`](ErrorKind::Unsupported) for `after`, `at`, `unique`, `priority` and `fair_by` on Kafka, and for a
///   transaction on any backend but PostgreSQL.
/// - [`Overloaded`](ErrorKind::Overloaded) if the backend is full, or another error of the backend. After an
///   [`Ambiguous`](crate::Retry::Ambiguous) one, the job may be queued, and pushing it again can run it twice.
///
/// # Cancel safety
///
/// A dropped call may have queued the job. If it was in a transaction, roll that back.
#[must_use = "the job is queued only if you await this"]
pub struct Push<'a, T = JobId> {
    request: Request<'a>,
    /// Makes the result from the ids.
    finish: fn(Vec<JobId>) -> Option<T>,
}

struct Request<'a> {
    jobs: &'a Jobs,
    kind: &'static str,
    records: Result<Vec<Record>>,
    /// The earliest time and the shortest delay, in microseconds.
    due: Option<(u64, u64)>,
    priority: Option<u8>,
    tenant: Option<String>,
    ordered_by: Option<String>,
    unique: Option<String>,
    headers: Vec<(String, Bytes)>,
    transaction: Option<InTransaction<'a>>,
}

impl<'a, T> Push<'a, T> {
    pub(super) fn new(
        jobs: &'a Jobs,
        kind: &'static str,
        records: Result<Vec<Record>>,
        finish: fn(Vec<JobId>) -> Option<T>,
    ) -> Self {
        let request = Request {
            jobs,
            kind,
            records,
            due: None,
            priority: None,
            tenant: None,
            ordered_by: None,
            unique: None,
            headers: Vec::new(),
            transaction: None,
        };
        Self { request, finish }
    }

    /// Runs the job no sooner than `delay` after the server has received it. This replaces [`at`](Self::at).
    pub fn after(mut self, delay: Duration) -> Self {
        self.request.due = Some((0, to_micros(delay)));
        self
    }

    /// Runs the job no sooner than `time`, by the server's clock. A time in the past counts as now. This replaces
    /// [`after`](Self::after).
    pub fn at(mut self, time: SystemTime) -> Self {
        self.request.due = Some((from_system_time(time), 0));
        self
    }

    /// Sets the priority among the jobs of this kind: 1 is first, 9 last, and 5 the default.
    ///
    /// Priorities are strict, so a job waits for as long as more urgent ones do. It never overtakes an earlier job of its
    /// key, and a job whose worker has crashed goes before all others.
    pub fn priority(mut self, priority: u8) -> Self {
        self.request.priority = Some(priority);
        self
    }

    /// Lets the tenants of this kind take turns, so that the backlog of one does not hold up the others.
    ///
    /// Within a priority, each tenant that has a job waiting gets one start per round, however long its jobs take. Its
    /// retries get another. Jobs without a tenant get every second start.
    ///
    /// This does not limit how many jobs of a tenant run at once. For that, wait for a semaphore of `rate_limiter` in
    /// the handler. Its `try_acquire` does badly there: each denied job comes back a second later, so a backlog costs
    /// many calls and leaves permits unused. Or give each job one of a few keys, as in
    /// `ordered_by(format!("{tenant}/{}", id % 3))`. No handler waits then, but a failing job holds up its key.
    pub fn fair_by(mut self, tenant: impl Into<String>) -> Self {
        self.request.tenant = Some(tenant.into());
        self
    }

    /// Runs the jobs of this kind and key one at a time, in the order in which they are due.
    ///
    /// A job that is not due holds up no other. One that waits for a retry holds up the later ones of its key, until it
    /// is done, dead or cancelled. Each job costs its key a round trip and a commit, so one key runs a few hundred a second.
    ///
    /// Jobs are due by the server's clock, so if that is set back, a new job can overtake one that no worker has seen yet.
    ///
    /// A worker that is cut off stops such a job before another worker can start it. But it cannot stop a handler that
    /// blocks, or a `spawn_blocking`, and a process that was suspended goes on for a moment.
    pub fn ordered_by(mut self, key: impl Into<String>) -> Self {
        self.request.ordered_by = Some(key.into());
        self
    }

    /// Adds a header, which the handler reads with [`header`](Record::header). With the `tracing` feature, `traceparent`
    /// also becomes a field of the handler's span.
    pub fn header(mut self, name: &str, value: impl AsRef<[u8]>) -> Self {
        let value = Bytes::copy_from_slice(value.as_ref());
        self.request.headers.push((name.to_owned(), value));
        self
    }

    /// Adds the job to a transaction of `sqlx` or [another driver](Transaction), so that your rows and the job are
    /// committed together. Requires the `postgres` feature, and that of your driver.
    ///
    /// This works at any isolation level, and holds up no other job. A [`unique`](Push::unique) job replaces its
    /// predecessor only after the commit, so that one can still start before.
    ///
    /// After an error, roll the transaction back. If any code in it may ignore an SQL error, call
    /// [`verify_tx`](backends::Postgres::verify_tx) before you commit.
    ///
    /// ```no_run
    /// # #[cfg(feature = "sqlx-0_9")] mod example {
    /// # use backends::__private::transaction::sqlx;
    /// # use streams::{HandlerResult, jobs::{Job, Jobs}};
    /// async fn order(pool: &sqlx::PgPool, jobs: &Jobs, receipt: impl Job) -> HandlerResult {
    ///     let mut tx = pool.begin().await?;
    ///     sqlx::query("INSERT INTO orders (id) VALUES (7)").execute(&mut *tx).await?;
    ///     jobs.push(&receipt).in_tx(&mut tx).await?;
    ///     Ok(tx.commit().await?)
    /// }
    /// # }
    /// ```
    #[cfg(feature = "postgres")]
    pub fn in_tx(self, tx: &'a mut impl Transaction) -> Self {
        self.in_session(tx)
    }

    #[cfg(feature = "postgres")]
    pub(crate) fn in_session(mut self, mut tx: impl Session + 'a) -> Self {
        self.request.transaction = Some(Box::new(move |queue, jobs| {
            Box::pin(async move { queue.push_in(&mut tx, &jobs).await })
        }));
        self
    }
}

impl Push<'_> {
    /// Replaces the job of this kind and key that is not due yet, or that waits behind another one of its key. The key also
    /// lets you [cancel](Jobs::cancel) the job.
    ///
    /// A job that has started, or only waits for a free slot, is not replaced. The new job then runs after it, as with
    /// [`ordered_by`](Self::ordered_by).
    pub fn unique(mut self, key: impl Into<String>) -> Self {
        self.request.unique = Some(key.into());
        self
    }
}

impl<'a> Request<'a> {
    /// Not `async`, so that the stores are compiled in this crate, and not in each caller.
    fn send(mut self) -> BoxFuture<'a, Result<Vec<JobId>>> {
        Box::pin(async move {
            let transaction = self.transaction.take();
            let (owner, kind) = (self.jobs, self.kind);
            let jobs = self.into_jobs()?;

            let queue = owner.queue(kind).await?;
            match transaction {
                Some(push_in_transaction) => push_in_transaction(queue, jobs).await,
                None => queue.push(jobs).await,
            }
        })
    }

    fn into_jobs(self) -> Result<Vec<NewJob>> {
        self.check()?;

        let origin = match (&self.unique, self.due) {
            (Some(_), _) => Origin::UniquePush,
            (None, Some(_)) => Origin::TimedPush,
            (None, None) => Origin::Push,
        };
        let key = self.unique.or(self.ordered_by).map(Bytes::from);

        let to_job = |mut record: Record| {
            if let Some(key) = &key {
                record = record.with_key(key.clone());
            }
            for (name, value) in &self.headers {
                record = record.with_header(name, value.clone());
            }

            let mut job = NewJob::new(origin, record);
            (job.time, job.delay) = self.due.unwrap_or_default();
            job.priority = self.priority.unwrap_or(job.priority);
            job.tenant = self.tenant.clone().unwrap_or_default();
            job
        };
        Ok(self.records?.into_iter().map(to_job).collect())
    }

    fn check(&self) -> Result<()> {
        let refuse = |text: String| Err(self.jobs.error(ErrorKind::Invalid, "push", text));
        if self.unique.is_some() && self.ordered_by.is_some() {
            return refuse("a job cannot be both `unique` and `ordered_by`: jobs with the same `unique` key already run one at a time".into());
        }
        if let Some(priority) = self
            .priority
            .filter(|priority| !lane::PRIORITIES.contains(priority))
        {
            return refuse(format!(
                "{priority} is not a priority: use 1 for the first to 9 for the last"
            ));
        }

        for (noun, text, max_bytes) in [
            ("key", &self.unique, MAX_KEY_BYTES),
            ("key", &self.ordered_by, usize::MAX),
            ("tenant", &self.tenant, MAX_KEY_BYTES),
        ] {
            if let Some(text) = text {
                self.jobs.check_text("push", noun, text, max_bytes)?;
            }
        }
        Ok(())
    }
}

impl<'a, T: Send + 'a> IntoFuture for Push<'a, T> {
    type Output = Result<T>;
    type IntoFuture = BoxFuture<'a, Result<T>>;

    fn into_future(self) -> Self::IntoFuture {
        let (sent, finish) = (self.request.send(), self.finish);
        Box::pin(async move { finish(sent.await?).ok_or_else(|| Error::unexpected_reply("jobs", "push")) })
    }
}

impl<T> fmt::Debug for Push<'_, T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Push")
            .field("kind", &self.request.kind)
            .finish_non_exhaustive()
    }
}
