//! Typed background jobs, with delays, schedules, priorities and a status. Requires the `jobs` feature.
//!
//! ```
//! use std::time::Duration;
//!
//! use serde::{Deserialize, Serialize};
//! use streams::{
//!     Backend, Delivery, HandlerResult,
//!     jobs::{Job, Jobs},
//! };
//!
//! #[derive(Serialize, Deserialize)]
//! struct Remind {
//!     user: u64,
//! }
//!
//! impl Job for Remind {
//!     const KIND: &str = "remind";
//! }
//!
//! async fn remind(job: Remind, _: Delivery) -> HandlerResult {
//!     println!("reminding user {}", job.user);
//!     Ok(())
//! }
//!
//! # #[tokio::main(flavor = "current_thread", start_paused = true)]
//! # async fn main() -> streams::Result<()> {
//! # let stop = tokio::time::sleep(Duration::from_secs(700));
//! let backend = Backend::open("memory:").await?;
//! let jobs = Jobs::open(&backend, "shop").await?;
//!
//! jobs.push(&Remind { user: 7 }).after(Duration::from_mins(10)).await?;
//! jobs.worker().on(remind).run_until(stop).await
//! # }
//! ```
//!
//! A job is a row that any worker with a free slot can claim. Each kind has its own options, and a kind that no worker
//! knows just waits. **A job runs at least once**, so make its handler idempotent.
//!
//! Times are those of the server's clock. On `memory:`, the clock is that of Tokio, so a test can pause it. A failover that
//! loses writes can lose a job, or bring a cancelled one back.
//!
//! # Kafka
//!
//! On Kafka, a kind is the [stream](crate::Stream) `NAME.KIND`, which the group `workers` handles, and dead jobs are its
//! [dead letters](crate::DeadLetters). It has only plain and [ordered](Push::ordered_by) jobs, and they have no status.

use std::{collections::BTreeMap, sync::Arc};

use backends::{__private::quote, Backend, BoxFuture, Error, ErrorKind, Name, Result};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::OnceCell;

use crate::{Record, dead};

pub(crate) mod attempt;
#[cfg(feature = "cron")]
mod cron;
mod handle;
pub(crate) mod import;
pub(crate) mod lane;
pub(crate) mod local;
mod outage;
mod push;
pub(crate) mod queue;
pub(crate) mod rule;
mod schedule;
pub(crate) mod status;
pub(crate) mod store;
pub(crate) mod time;
mod worker;

pub use handle::JobHandle;
pub use push::Push;
use queue::{Queue, Site};
pub use schedule::Schedule;
pub use status::{JobId, State, Status};
use store::Command;
pub use worker::Worker;

/// The name of the workers in metrics, and their consumer group where a kind is a stream.
pub(crate) const GROUP: &str = "workers";
const MAX_KEY_BYTES: usize = 1_024;

/// The arguments of a job, which are stored as JSON.
///
/// A job that no worker can parse for a quarter of an hour is dead. So give a new field a default.
pub trait Job: Serialize + DeserializeOwned + Send + 'static {
    /// The name of this kind of job, such as `"remind"`. Stored jobs are found by it, so do not change it. It must not be
    /// empty or `"dead"`, nor end in `".dead"`.
    const KIND: &'static str;
}

/// A queue of jobs. Clones are cheap, and share their state. See the [module](self) for an example.
///
/// # Coming from apalis or pgmq
///
/// | you need | use |
/// |---|---|
/// | a visibility timeout | [`Options::ack_timeout`](crate::Options::ack_timeout) |
/// | one run after many requests | a [`unique`](Push::unique) job |
/// | an archive | [`Options::keep`](crate::Options::keep), and on PostgreSQL the view `patterns.jobs` |
#[derive(Clone)]
pub struct Jobs(Arc<Inner>);

struct Inner {
    backend: Backend,
    /// The kind of storage, for errors.
    storage: &'static str,
    site: Site,
    name: Box<str>,
    /// Each kind is opened at its first use.
    queues: Mutex<BTreeMap<&'static str, Arc<OnceCell<Arc<Queue>>>>>,
}

/// The numbers of jobs of one kind, as returned by [`Jobs::counts`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// The jobs that are not due yet. The run of a schedule is a job only from its time on.
    pub scheduled: u64,
    /// The jobs that are due and have not ended, including those that are running or waiting for a retry.
    pub waiting: u64,
    /// The jobs that a living worker has claimed. Always 0 on Kafka.
    pub running: u64,
    /// The jobs that have failed for good.
    pub dead: u64,
}

impl Jobs {
    /// Opens the jobs named `name` on `backend`, and creates their tables if they do not exist. The backend can be memory,
    /// a directory, Redis, Kafka or PostgreSQL.
    ///
    /// # Errors
    ///
    /// The same as [`open`](crate::open()).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn open(backend: &Backend, name: &str) -> Result<Self> {
        Self::open_boxed(backend, name).await
    }

    /// Returns the SQL that creates the tables, the functions and the view of jobs in `schema`, for use in your own
    /// migrations. The default schema is `patterns`. Requires the `postgres` feature.
    #[cfg(feature = "postgres")]
    #[must_use]
    pub fn postgres_migration(schema: &str) -> String {
        crate::postgres::JobDatabase::migration(schema)
    }

    /// Queues a job when you await the result, whose methods can delay it, order it, or add it to your transaction.
    /// Concurrent pushes share round trips.
    pub fn push<J: Job>(&self, job: &J) -> Push<'_> {
        let records = Record::from_json(job).map(|record| vec![record]);
        Push::new(self, J::KIND, records, |ids| ids.first().copied())
    }

    /// Queues several jobs with the same options when you await the result, and returns their ids in order.
    ///
    /// Up to 10,000 jobs take one request, and are queued all or not at all. If only a part of a larger batch was queued,
    /// or on Kafka of any batch, the error is [`Ambiguous`](crate::Retry::Ambiguous).
    pub fn push_all<'j, J: Job>(&self, jobs: impl IntoIterator<Item = &'j J>) -> Push<'_, Vec<JobId>> {
        Push::new(
            self,
            J::KIND,
            jobs.into_iter().map(Record::from_json).collect(),
            Some,
        )
    }

    /// Returns the job of this kind that has the id, to read its status or change it.
    #[must_use]
    pub fn job<J: Job>(&self, id: JobId) -> JobHandle<'_> {
        JobHandle {
            jobs: self,
            kind: J::KIND,
            id,
        }
    }

    /// Cancels the jobs of this kind that were pushed with the [`unique`](Push::unique) key `key`, and have not started.
    ///
    /// If this returns `true`, they never run. `false` means that there is none, or that a worker has claimed it. To stop a
    /// running job, [cancel it by its id](JobHandle::cancel).
    ///
    /// # Errors
    ///
    /// [`Unsupported`](ErrorKind::Unsupported) on Kafka, and [`Invalid`](ErrorKind::Invalid) for a key or a kind that
    /// [`push`](Self::push) refuses. After an [`Ambiguous`](crate::Retry::Ambiguous) error of the backend, the job may
    /// have been cancelled.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have cancelled the job.
    pub async fn cancel<J: Job>(&self, key: &str) -> Result<bool> {
        self.check_text("cancel", "key", key, MAX_KEY_BYTES)?;
        let key = Bytes::copy_from_slice(key.as_bytes());
        self.change(J::KIND, Command::CancelKey(key)).await
    }

    /// Returns up to `limit` jobs of this kind in a state, and at most 10,000. Cancel safe.
    ///
    /// Of the jobs that have ended, the latest come first. Waiting ones are sorted by priority, and the others by their due
    /// times. Jobs that 0.2 has stored are listed once a worker has imported them.
    ///
    /// # Errors
    ///
    /// The same as for a [`JobHandle`].
    pub async fn list<J: Job>(&self, state: State, limit: usize) -> Result<Vec<Status>> {
        self.list_boxed(J::KIND, state, limit).await
    }

    /// Stops all workers from starting jobs of this kind, until you [`resume`](Self::resume) it. Running jobs go on, and
    /// pushes still succeed.
    ///
    /// # Errors
    ///
    /// The same as for a [`JobHandle`].
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have paused the kind.
    pub async fn pause<J: Job>(&self) -> Result<()> {
        self.change(J::KIND, Command::Pause).await.map(drop)
    }

    /// Ends a [`pause`](Self::pause).
    ///
    /// # Errors
    ///
    /// The same as for a [`JobHandle`].
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have resumed the kind.
    pub async fn resume<J: Job>(&self) -> Result<()> {
        self.change(J::KIND, Command::Resume).await.map(drop)
    }

    /// Counts the jobs of this kind, whether or not a worker has ever run. Cancel safe.
    ///
    /// Except on Redis and Kafka, the call takes time in proportion to the numbers. A job that is being imported from 0.2
    /// can be counted twice.
    ///
    /// # Errors
    ///
    /// [`Invalid`](ErrorKind::Invalid) if the [kind](Job::KIND) is not allowed, or an error of the backend.
    pub async fn counts<J: Job>(&self) -> Result<Counts> {
        self.count(J::KIND).await
    }

    /// Returns a worker without handlers.
    pub fn worker(&self) -> Worker {
        Worker::new(self.clone())
    }

    /// Checks the backend, and each kind of job that this handle or a clone has used. It also sets their gauges. Cancel
    /// safe.
    ///
    /// Jobs that are not due, that are paused, or that wait because all workers are busy cause no error, however many
    /// there are.
    ///
    /// # Errors
    ///
    /// [`Overloaded`](ErrorKind::Overloaded) if the backend is full, and [`Unavailable`](ErrorKind::Unavailable) if:
    ///
    /// - a job has been due for a minute, although no worker was at work, or one of this handle had a free slot
    /// - in a worker of this handle, jobs have kept failing for 30 s without a success, or its latest request has failed
    /// - a handler of this handle still blocks its thread 30 s after its time limit
    /// - a worker of this handle waits for workers of release 0.2 to stop
    ///
    /// On Kafka, returns the errors of [`Stream::health`](crate::Stream::health) and of
    /// [`Consumer::health`](crate::Consumer::health) instead.
    pub async fn health(&self) -> Result<()> {
        self.check_health().await
    }

    // The following functions are not `async`, so that the stores are compiled in this crate, and not in each caller.

    fn open_boxed<'a>(backend: &'a Backend, name: &'a str) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            Name::new(name)?;
            let storage = backend.choose("streams", crate::open::STORAGES).await?;

            Ok(Self(Arc::new(Inner {
                site: Site::open(storage).await?,
                backend: backend.clone(),
                storage: storage.name(),
                name: name.into(),
                queues: Mutex::default(),
            })))
        })
    }

    /// Returns the queue of a kind, which the first call opens.
    fn queue(&self, kind: &'static str) -> BoxFuture<'_, Result<Arc<Queue>>> {
        let open = async move || {
            let name = self.queue_name(kind)?;
            // Boxed, because this large future would otherwise be a part of every push.
            Box::pin(Queue::open_at(
                &self.0.site,
                &self.0.backend,
                self.0.storage,
                &name,
            ))
            .await
            .map(Arc::new)
        };

        let queue = Arc::clone(self.0.queues.lock().entry(kind).or_default());
        Box::pin(async move { queue.get_or_try_init(open).await.cloned() })
    }

    fn change(&self, kind: &'static str, command: Command) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move { self.queue(kind).await?.change(command).await })
    }

    fn list_boxed(
        &self,
        kind: &'static str,
        state: State,
        limit: usize,
    ) -> BoxFuture<'_, Result<Vec<Status>>> {
        Box::pin(async move { self.queue(kind).await?.list(state, limit).await })
    }

    fn count(&self, kind: &'static str) -> BoxFuture<'_, Result<Counts>> {
        Box::pin(async move { self.queue(kind).await?.counts().await })
    }

    fn check_health(&self) -> BoxFuture<'_, Result<()>> {
        let queues = self.0.queues.lock();
        let queues: Vec<_> = queues.values().filter_map(|queue| queue.get().cloned()).collect();

        Box::pin(async move {
            if queues.is_empty() {
                return self.0.backend.health().await;
            }

            // A kind that fails must not keep the gauges of the others from being set.
            let mut result = Ok(());
            for queue in queues {
                result = result.and(queue.health().await);
            }
            result
        })
    }

    fn queue_name(&self, kind: &str) -> Result<String> {
        let name = format!("{}.{kind}", self.0.name);
        if kind.is_empty() || name.ends_with(dead::SUFFIX) {
            let text = format!(
                "{} cannot be a kind of job: choose one that is not empty, and whose last part is not `dead`",
                quote(kind)
            );
            return Err(self.error(ErrorKind::Invalid, "open", text));
        }
        Ok(name)
    }

    /// An empty key or tenant would be taken for none, which would silently lose the order or the fairness.
    fn check_text(&self, op: &'static str, noun: &str, text: &str, max_bytes: usize) -> Result<()> {
        let message = match text.len() {
            0 => format!("the {noun} of a job is empty"),
            length if length > max_bytes => {
                format!("the {noun} {} has more than {max_bytes} bytes", quote(text))
            }
            _ => return Ok(()),
        };
        Err(self.error(ErrorKind::Invalid, op, message))
    }

    fn error(&self, kind: ErrorKind, op: &'static str, text: impl Into<Box<str>>) -> Error {
        Error::new(kind, self.0.storage, op, text)
    }
}

backends::impl_debug!(Jobs {
    name: 0.name,
    storage: 0.storage
});
