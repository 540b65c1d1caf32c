//! Typed background jobs, which can be delayed, repeated and cancelled. Requires the `jobs` feature.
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
//! Each kind of job has its own [stream](crate::Stream), `NAME.KIND`, which the group `workers` handles. So it has its own
//! options and [dead letters](crate::DeadLetters), and a kind that no worker knows just waits. **A job runs at least
//! once**, so make its handler idempotent.
//!
//! # Jobs that are not due
//!
//! Such a job is stored beside its stream, and costs a worker nothing. Once it is due by the server's clock, a worker moves
//! it to the stream in one atomic step, normally within a second. On `memory:`, the clock is that of Tokio, so a test can
//! pause it.
//!
//! A failover that loses writes can lose such a job, or bring a cancelled one back. Kafka has only plain and
//! [ordered](Push::ordered_by) jobs.

use std::{
    collections::BTreeMap,
    sync::{Arc, Weak},
};

use backends::{__private::quote, Backend, BoxFuture, Error, ErrorKind, Name, Result, Storage};
use parking_lot::Mutex;
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::OnceCell;

#[cfg(feature = "postgres")]
use crate::postgres::NamedStream;
use crate::{Consumer, Record, SharedStream, Stream, dead, timers::TimedStream};

#[cfg(feature = "cron")]
mod cron;
mod push;
mod schedule;
mod worker;

pub use push::Push;
pub use schedule::Schedule;
pub use worker::Worker;

/// The consumer group of all workers.
const GROUP: &str = "workers";
/// PostgreSQL cannot index a much longer key.
const MAX_KEY_BYTES: usize = 1_024;

/// The arguments of a job, which are stored as JSON.
///
/// A job that a worker cannot parse becomes a dead letter. So give a new field a default, and deploy workers first.
pub trait Job: Serialize + DeserializeOwned + Send + 'static {
    /// The name of this kind of job, such as `"remind"`. Stored jobs are found by it, so do not change it. It must not be
    /// empty or `"dead"`, nor end in `".dead"`.
    const KIND: &'static str;
}

/// A queue of jobs. Clones are cheap, and share their streams. See the [module](self) for an example.
///
/// # Coming from apalis or pgmq
///
/// | you need | use |
/// |---|---|
/// | a visibility timeout | [`Options::ack_timeout`](crate::Options::ack_timeout) |
/// | one run after many requests | a `unique` job with a delay, or [`Options::skip_copies`](crate::Options::skip_copies) on a stream |
/// | an archive | a second group on the kind's stream that copies the records, but cannot see their results |
#[derive(Clone)]
pub struct Jobs(Arc<Inner>);

struct Inner {
    backend: Backend,
    /// The kind of storage, for errors.
    storage: &'static str,
    #[cfg(feature = "postgres")]
    postgres: Option<backends::Postgres>,
    name: Box<str>,
    /// Each kind is opened at its first use.
    kinds: Mutex<BTreeMap<&'static str, Arc<Kind>>>,
}

#[derive(Default)]
struct Kind {
    stream: OnceCell<Arc<TimedStream>>,
    letters: OnceCell<SharedStream>,
    /// Set by the first push in a transaction.
    #[cfg(feature = "postgres")]
    named: std::sync::OnceLock<Arc<NamedStream>>,
    /// Those of this handle's workers.
    consumers: Mutex<Vec<Weak<Consumer>>>,
}

impl Kind {
    fn add_consumer(&self, consumer: &Arc<Consumer>) {
        let mut consumers = self.consumers.lock();
        consumers.retain(|known| known.strong_count() > 0);
        consumers.push(Arc::downgrade(consumer));
    }

    /// A worker that is shutting down is no fault.
    async fn check_consumers(&self) -> Result<()> {
        let consumers: Vec<_> = self.consumers.lock().iter().filter_map(Weak::upgrade).collect();
        for consumer in consumers {
            match consumer.health().await {
                Err(error) if error.kind() == ErrorKind::Closed => {}
                health => health?,
            }
        }
        Ok(())
    }
}

/// The numbers of jobs of one kind, as returned by [`Jobs::counts`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// The jobs that are not due yet, including the next run of each schedule.
    pub scheduled: u64,
    /// The jobs that are due and not done, including those that are running or waiting for a retry.
    pub waiting: u64,
    /// The dead letters in `NAME.KIND.dead`.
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

    /// Returns the SQL that creates the tables and functions of jobs and their streams in `schema`, for use in your own
    /// migrations. The default schema is `patterns`. Requires the `postgres` feature.
    #[cfg(feature = "postgres")]
    #[must_use]
    pub fn postgres_migration(schema: &str) -> String {
        crate::postgres::PostgresTimers::migration(schema)
    }

    /// Queues a job when you await the result, whose methods can delay it, order it, or add it to your transaction.
    /// Concurrent pushes share round trips.
    pub fn push<J: Job>(&self, job: &J) -> Push<'_> {
        Push::new(self, J::KIND, Record::from_json(job))
    }

    /// Deletes the scheduled job of this kind that was pushed with the [`unique`](Push::unique) key `key`.
    ///
    /// If this returns `true`, the job never runs. `false` means that there is none, or that it was due and a worker has
    /// already queued it, even if its handler has not started.
    ///
    /// # Errors
    ///
    /// [`Unsupported`](ErrorKind::Unsupported) on Kafka, and [`Invalid`](ErrorKind::Invalid) for a key or a kind that
    /// [`push`](Self::push) refuses. After an [`Ambiguous`](crate::Retry::Ambiguous) error of the backend, the job may
    /// have been deleted.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have deleted the job.
    pub async fn cancel<J: Job>(&self, key: &str) -> Result<bool> {
        self.check_key("cancel", key, MAX_KEY_BYTES)?;
        self.stream(J::KIND).await?.timers("cancel")?.cancel(key).await
    }

    /// Counts the jobs of this kind, whether or not a worker has ever run. Cancel safe.
    ///
    /// The numbers are read one after the other, so a job that moves on meanwhile can be counted twice. On PostgreSQL and on
    /// disk, the call takes time in proportion to the number of scheduled jobs.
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

    /// Checks the backend, and each kind of job that this handle or a clone has used. Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Unavailable`](ErrorKind::Unavailable) if a scheduled job has been due for a minute and no worker has queued it.
    /// Also returns the errors of [`Stream::health`], and those of [`Consumer::health`] for each running worker of this
    /// handle, for example if no job of a kind has succeeded for 30 s. Jobs that are not due cause no error, however many
    /// there are.
    pub async fn health(&self) -> Result<()> {
        self.check_health().await
    }

    // The following functions are not `async`, so that the stores are compiled in this crate, and not in each caller.

    fn open_boxed<'a>(backend: &'a Backend, name: &'a str) -> BoxFuture<'a, Result<Self>> {
        Box::pin(async move {
            Name::new(name)?;
            let storage = backend.choose("streams", crate::open::STORAGES).await?;
            match storage {
                Storage::Memory => {}
                #[cfg(feature = "disk")]
                Storage::Disk(disk) => crate::disk::DiskTimers::migrate(disk).await?,
                #[cfg(feature = "redis")]
                Storage::Redis(_) => {}
                #[cfg(feature = "kafka")]
                Storage::Kafka(_) => {}
                #[cfg(feature = "postgres")]
                Storage::Postgres(postgres) => crate::postgres::PostgresTimers::migrate(postgres).await?,
                other => return Err(other.not_compiled("streams")),
            }

            Ok(Self(Arc::new(Inner {
                backend: match storage.name() {
                    // Each kind has a topic with its own settings.
                    "kafka" => backend.clone(),
                    // The server has passed the check. Refusing it at the first use of a kind would only lose jobs.
                    _ => backend.clone().unchecked(),
                },
                storage: storage.name(),
                #[cfg(feature = "postgres")]
                postgres: match storage {
                    Storage::Postgres(postgres) => Some(postgres.clone()),
                    _ => None,
                },
                name: name.into(),
                kinds: Mutex::default(),
            })))
        })
    }

    /// Returns the stream of a kind, which the first call opens.
    fn stream(&self, kind: &'static str) -> BoxFuture<'_, Result<Arc<TimedStream>>> {
        let open = async move || {
            let name = self.stream_name(kind)?;
            // Boxed, because this large future would otherwise be a part of every push.
            Box::pin(TimedStream::open(&self.0.backend, &name))
                .await
                .map(Arc::new)
        };
        Box::pin(async move { self.kind(kind).stream.get_or_try_init(open).await.cloned() })
    }

    /// Returns the stream of a kind for a transaction, without opening it.
    #[cfg(feature = "postgres")]
    fn named_stream(&self, kind: &'static str) -> Result<Arc<NamedStream>> {
        let Some(postgres) = &self.0.postgres else {
            let text = "a job can join a transaction only on PostgreSQL: open the jobs on that database, or push after the commit";
            return Err(self.error(ErrorKind::Unsupported, "push", text));
        };

        let name = self.stream_name(kind)?;
        let name = Name::new(&name)?.portable();
        let new = || Arc::new(NamedStream::new(postgres.clone(), name.into()));
        Ok(Arc::clone(self.kind(kind).named.get_or_init(new)))
    }

    fn stream_name(&self, kind: &str) -> Result<String> {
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

    fn count(&self, kind: &'static str) -> BoxFuture<'_, Result<Counts>> {
        Box::pin(async move {
            // In the order in which a job travels, so that none is missed.
            let timed = self.stream(kind).await?;
            let timers = timed.count_timers().await?;
            let waiting = timed.stream.waiting(GROUP).await?;

            // In memory and on disk, whoever reads the letters shares their handle, and may close it.
            let open_letters = || timed.stream.dead_letters().into_future();
            let letters = if timed.stream.capability().shared {
                self.kind(kind)
                    .letters
                    .get_or_try_init(open_letters)
                    .await?
                    .clone()
            } else {
                open_letters().await?
            };

            Ok(Counts {
                scheduled: timers.all.saturating_sub(timers.due),
                waiting: waiting.saturating_add(timers.due),
                dead: letters.waiting(dead::GROUP).await?,
            })
        })
    }

    fn check_health(&self) -> BoxFuture<'_, Result<()>> {
        let kinds = self.0.kinds.lock().clone();

        Box::pin(async move {
            // A kind that was pushed only in transactions is not open yet.
            #[cfg(feature = "postgres")]
            for (name, kind) in &kinds {
                if kind.named.get().is_some() {
                    self.stream(name).await?;
                }
            }

            let streams: Vec<_> = kinds.values().filter_map(|kind| kind.stream.get()).collect();
            if streams.is_empty() {
                return self.0.backend.health().await;
            }

            for timed in streams {
                timed.check_overdue().await?;
                timed.stream.health().await?;
            }
            for kind in kinds.values() {
                kind.check_consumers().await?;
            }
            Ok(())
        })
    }

    fn kind(&self, kind: &'static str) -> Arc<Kind> {
        Arc::clone(self.0.kinds.lock().entry(kind).or_default())
    }

    /// A stream takes an empty key for none, which would silently lose the order.
    fn check_key(&self, op: &'static str, key: &str, max_bytes: usize) -> Result<()> {
        let text = match key.len() {
            0 => "the key of a job is empty".to_owned(),
            length if length > max_bytes => format!("the key {} has more than {max_bytes} bytes", quote(key)),
            _ => return Ok(()),
        };
        Err(self.error(ErrorKind::Invalid, op, text))
    }

    fn error(&self, kind: ErrorKind, op: &'static str, text: impl Into<Box<str>>) -> Error {
        Error::new(kind, self.0.storage, op, text)
    }
}

backends::impl_debug!(Jobs {
    name: 0.name,
    storage: 0.storage
});
