//! [`Push`]: a job on its way into the queue. A job that is due goes straight to its stream, and any other becomes a
//! [timer](crate::timers).

use std::{
    fmt,
    time::{Duration, SystemTime},
};

#[cfg(feature = "postgres")]
use backends::{__private::transaction::Session, transaction::Transaction};
use backends::{BoxFuture, ErrorKind, Result};

use super::{Jobs, MAX_KEY_BYTES};
use crate::{
    Record, Stream,
    timers::{Condition, Request, Timer, random_id, to_micros, unique_id},
};

/// Stores a job in the caller's transaction, whose type is erased.
type InTransaction<'a> = Box<dyn FnOnce(Record, Option<Request>) -> BoxFuture<'a, Result<()>> + Send + 'a>;

/// A job that is queued when you await this. [`Jobs::push`] returns it.
///
/// ```
/// # use std::time::Duration;
/// # use streams::jobs::{Job, Jobs};
/// # const WEEK: Duration = Duration::from_hours(7 * 24);
/// # async fn f(jobs: Jobs, job: impl Job) -> streams::Result<()> {
/// jobs.push(&job).await?;
/// jobs.push(&job).ordered_by("customer-7").await?;
/// jobs.push(&job).unique("trial-7").after(WEEK).await?;
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// - [`Invalid`](ErrorKind::Invalid) if the job cannot be written as JSON, its [kind](super::Job::KIND) is not allowed, a key
///   is empty, a `unique` key has more than 1,024 bytes, or the job is both `unique` and `ordered_by`.
/// - [`Unsupported`](ErrorKind::Unsupported) for `after`, `at` and `unique` on Kafka, and for a transaction on any backend
///   but PostgreSQL.
/// - The errors of [`open`](crate::open()) and [`Stream::append`]. After an [`Ambiguous`](crate::Retry::Ambiguous) one, the
///   job may be queued, and pushing it again can run it twice.
///
/// # Cancel safety
///
/// A dropped call may have queued the job. If it was in a transaction, roll that back.
#[must_use = "the job is queued only if you await this"]
pub struct Push<'a> {
    jobs: &'a Jobs,
    kind: &'static str,
    record: Result<Record>,
    /// The earliest time and the shortest delay, in microseconds.
    due: Option<(u64, u64)>,
    ordered_by: Option<String>,
    unique: Option<String>,
    transaction: Option<InTransaction<'a>>,
}

impl<'a> Push<'a> {
    pub(super) fn new(jobs: &'a Jobs, kind: &'static str, record: Result<Record>) -> Self {
        Self {
            jobs,
            kind,
            record,
            due: None,
            ordered_by: None,
            unique: None,
            transaction: None,
        }
    }

    /// Runs the job no sooner than `delay` after the server has received it. This replaces [`at`](Self::at).
    ///
    /// On PostgreSQL, while an old snapshot is open, as during `pg_dump`, each delayed job that has run slows down the
    /// search for due ones, which ordered pushes need too.
    pub fn after(mut self, delay: Duration) -> Self {
        self.due = Some((0, to_micros(delay)));
        self
    }

    /// Runs the job no sooner than `time`, by the server's clock. A time in the past counts as now. This replaces
    /// [`after`](Self::after).
    pub fn at(mut self, time: SystemTime) -> Self {
        let since_1970 = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        self.due = Some((to_micros(since_1970), 0));
        self
    }

    /// Runs the jobs of this kind and key one at a time, in the order in which they are due.
    ///
    /// A job that is not due holds up no other. One that waits for a retry holds up the later ones of its key, until it
    /// succeeds or becomes a dead letter.
    pub fn ordered_by(mut self, key: impl Into<String>) -> Self {
        self.ordered_by = Some(key.into());
        self
    }

    /// Replaces the job of this kind and key that is not due yet, with its time. The key also lets you
    /// [cancel](Jobs::cancel) the job.
    ///
    /// A job can be replaced until a worker queues it. After that, the new job runs too, but never at the same time.
    pub fn unique(mut self, key: impl Into<String>) -> Self {
        self.unique = Some(key.into());
        self
    }

    /// Adds the job to a transaction of `sqlx` or [another driver](Transaction), so that your rows and the job are
    /// committed together. Requires the `postgres` feature, and that of your driver.
    ///
    /// This works at any isolation level. It locks nothing but a [`unique`](Self::unique) key, whose job cannot run, be
    /// replaced or be cancelled by others until you commit. If no process has ever used the kind, the call creates its
    /// stream, which needs a connection from the backend's own pool.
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
        let (jobs, kind) = (self.jobs, self.kind);
        self.transaction = Some(Box::new(move |record, request| {
            Box::pin(async move {
                let named = jobs.named_stream(kind)?;
                named
                    .push_in(&mut tx, &record, request.as_ref(), jobs.stream(kind))
                    .await
            })
        }));
        self
    }

    /// Returns the record, and its timer unless it is simply appended.
    fn prepare(&self) -> Result<(Record, Option<Request>)> {
        let record = self.record.clone()?;
        let (record, id) = match (&self.unique, &self.ordered_by) {
            (Some(_), Some(_)) => {
                let text = "a job cannot be both `unique` and `ordered_by`: jobs with the same `unique` key already run one at a time";
                return Err(self.jobs.error(ErrorKind::Invalid, "push", text));
            }
            (Some(key), None) => {
                self.jobs.check_key("push", key, MAX_KEY_BYTES)?;
                (record.with_key(key.clone()), unique_id(key))
            }
            (None, Some(key)) => {
                self.jobs.check_key("push", key, usize::MAX)?;
                (record.with_key(key.clone()), random_id())
            }
            (None, None) if self.due.is_some() => (record, random_id()),
            (None, None) => return Ok((record, None)),
        };

        // An ordered job that is due now must not overtake one that was due earlier, but has not been moved yet.
        let needs_timer = self.due.is_some() || self.unique.is_some();
        let (due, delay) = self.due.unwrap_or_default();
        let request = Request {
            timer: Timer {
                id,
                due,
                record: record.clone(),
            },
            delay,
            condition: if needs_timer {
                Condition::Always
            } else {
                Condition::IfOverdue
            },
        };
        Ok((record, Some(request)))
    }

    async fn send(mut self) -> Result<()> {
        let (record, request) = self.prepare()?;
        if let Some(push_in_transaction) = self.transaction.take() {
            return push_in_transaction(record, request).await;
        }
        let timed = self.jobs.stream(self.kind).await?;

        // Kafka has no timers that an ordered job could overtake.
        let request =
            request.filter(|request| request.condition == Condition::Always || timed.timers.is_some());
        if let Some(request) = request
            && timed.timers("push")?.set(request).await?.is_some()
        {
            return Ok(());
        }
        timed.stream.append_one(record).await.map(drop)
    }
}

impl<'a> IntoFuture for Push<'a> {
    type Output = Result<()>;
    type IntoFuture = BoxFuture<'a, Result<()>>;

    fn into_future(self) -> Self::IntoFuture {
        Box::pin(self.send())
    }
}

impl fmt::Debug for Push<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Push")
            .field("kind", &self.kind)
            .finish_non_exhaustive()
    }
}
