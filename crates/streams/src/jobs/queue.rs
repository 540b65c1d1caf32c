//! [`Queue`]: the jobs of one kind, without their Rust type.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::BTreeSet,
    sync::{Arc, Weak},
};

#[cfg(feature = "postgres")]
use backends::__private::transaction::Session;
use backends::{__private::health::Refusal, Backend, Error, ErrorKind, Name, Result, Retry, Storage};
use parking_lot::Mutex;
use tokio::{sync::OnceCell, time::Instant};

use super::{
    JobId, State, Status,
    store::{Command, DEFAULT_PRIORITY, NewJob, Origin, Query, Store},
    worker::Desk,
};
#[cfg(feature = "disk")]
use crate::disk::DiskJobs;
#[cfg(feature = "postgres")]
use crate::postgres::{JobDatabase, PostgresJobs};
#[cfg(feature = "redis")]
use crate::redis::RedisJobs;
use crate::{
    Consumer, SharedStream, Stream, memory::MemoryJobs, open::STORAGES_OF_TOOLS, telemetry::StreamTelemetry,
};

mod health;

/// A larger batch takes several requests, so that none blocks the server or outlasts its timeout.
const MAX_PUSHED: usize = 10_000;
const MAX_LISTED: usize = 10_000;

/// The backend of jobs, once its tables exist.
pub(super) enum Site {
    Memory,
    #[cfg(feature = "disk")]
    Disk(backends::Disk),
    #[cfg(feature = "redis")]
    Redis(Arc<backends::Redis>),
    #[cfg(feature = "kafka")]
    Kafka,
    #[cfg(feature = "postgres")]
    Postgres(Arc<JobDatabase>),
}

/// The jobs of one kind. Its methods are those of [`Jobs`](super::Jobs) and [`JobHandle`](super::JobHandle), with their
/// errors and their cancel safety.
pub struct Queue {
    /// `NAME.KIND`, as it is stored.
    pub(super) name: Box<str>,
    pub(super) storage: &'static str,
    pub(super) engine: Engine,
    backend: Backend,
    #[cfg(feature = "postgres")]
    postgres: Option<Arc<PostgresJobs>>,
    /// The stream `NAME.KIND.dead`, once it is known to exist.
    pub(super) letters: OnceCell<SharedStream>,
    telemetry: StreamTelemetry,
    /// Whether the latest push has found the backend full.
    pushes: Refusal,
    /// Time zero of the health checks.
    pub(super) origin: Instant,
    /// The workers of this process.
    desks: Mutex<Vec<Weak<Desk>>>,
    consumers: Mutex<Vec<Weak<Consumer>>>,
}

pub(super) enum Engine {
    Rows(Arc<dyn Store>),
    /// On Kafka, a kind is a stream.
    #[cfg_attr(not(feature = "kafka"), expect(dead_code, reason = "only Kafka has no rows"))]
    Stream(SharedStream),
}

impl Site {
    pub(super) async fn open(storage: &Storage) -> Result<Self> {
        Ok(match storage {
            Storage::Memory => Self::Memory,
            #[cfg(feature = "disk")]
            Storage::Disk(disk) => {
                DiskJobs::migrate(disk).await?;
                Self::Disk(disk.clone())
            }
            #[cfg(feature = "redis")]
            Storage::Redis(redis) => Self::Redis(Arc::new(redis.clone())),
            #[cfg(feature = "kafka")]
            Storage::Kafka(_) => Self::Kafka,
            #[cfg(feature = "postgres")]
            Storage::Postgres(postgres) => Self::Postgres(JobDatabase::open(postgres).await?),
            other => return Err(other.not_compiled("streams")),
        })
    }
}

#[allow(clippy::missing_errors_doc, reason = "the type refers to them")]
impl Queue {
    /// Returns the kinds that a backend has, as `NAME.KIND`. This creates nothing. On Redis, it scans all keys.
    pub async fn names(backend: &Backend) -> Result<BTreeSet<String>> {
        let backend = backend.clone().unchecked();
        match backend.choose("jobs", STORAGES_OF_TOOLS).await? {
            #[cfg(feature = "disk")]
            Storage::Disk(disk) => DiskJobs::kinds(disk).await,
            #[cfg(feature = "redis")]
            Storage::Redis(redis) => RedisJobs::kinds(redis).await,
            #[cfg(feature = "kafka")]
            Storage::Kafka(_) => {
                let text = "on Kafka, each kind of job is a stream: use `patterns streams`";
                Err(Error::new(ErrorKind::Unsupported, "kafka", "list", text))
            }
            #[cfg(feature = "postgres")]
            Storage::Postgres(postgres) => JobDatabase::kinds(postgres).await,
            other => Err(other.not_compiled("streams")),
        }
    }

    /// Opens a kind by its stored name, as [`names`](Self::names) returns it, whatever the settings of the server are.
    pub async fn open(backend: &Backend, name: &str) -> Result<Self> {
        let backend = backend.clone().unchecked();
        let storage = backend.choose("jobs", STORAGES_OF_TOOLS).await?;
        let site = Site::open(storage).await?;
        Self::open_as(&site, &backend, storage.name(), name, name.into()).await
    }

    pub(super) async fn open_at(
        site: &Site,
        backend: &Backend,
        storage: &'static str,
        given_name: &str,
    ) -> Result<Self> {
        let name = match storage {
            "kafka" => Name::new(given_name)?.portable_without_colons(),
            _ => Name::new(given_name)?.portable(),
        };
        Self::open_as(site, backend, storage, given_name, name).await
    }

    async fn open_as(
        site: &Site,
        backend: &Backend,
        storage: &'static str,
        #[cfg_attr(
            not(feature = "kafka"),
            expect(unused_variables, reason = "only Kafka needs it")
        )]
        given_name: &str,
        name: Cow<'_, str>,
    ) -> Result<Self> {
        #[cfg(feature = "postgres")]
        let mut postgres = None;

        let engine = match site {
            Site::Memory => Engine::Rows(MemoryJobs::open(backend, &name).await?),
            #[cfg(feature = "disk")]
            Site::Disk(disk) => Engine::Rows(Arc::new(DiskJobs::open(disk, &name).await?)),
            #[cfg(feature = "redis")]
            Site::Redis(redis) => Engine::Rows(Arc::new(RedisJobs::new(Arc::clone(redis), &name))),
            #[cfg(feature = "kafka")]
            Site::Kafka => Engine::Stream(crate::open(backend, given_name).await?),
            #[cfg(feature = "postgres")]
            Site::Postgres(database) => Engine::Rows(postgres.insert(Arc::new(database.kind(&name))).clone()),
        };

        Ok(Self {
            telemetry: StreamTelemetry::new(storage, &name),
            name: name.into(),
            storage,
            engine,
            backend: backend.clone(),
            #[cfg(feature = "postgres")]
            postgres,
            letters: OnceCell::new(),
            pushes: Refusal::default(),
            origin: Instant::now(),
            desks: Mutex::default(),
            consumers: Mutex::default(),
        })
    }

    /// Returns the status of a job.
    pub async fn status(&self, id: JobId) -> Result<Option<Status>> {
        let (now, jobs) = self.store("status")?.read(Query::Job(id.0)).await?;
        Ok(jobs.first().map(|job| job.to_status(now)))
    }

    /// Returns up to `limit` jobs in a state.
    pub async fn list(&self, state: State, limit: usize) -> Result<Vec<Status>> {
        let limit = limit.min(MAX_LISTED);
        let query = Query::Lanes {
            lanes: state.lanes(),
            is_scheduled: state == State::Scheduled,
            limit,
        };
        let (now, jobs) = self.store("list")?.read(query).await?;

        let mut jobs: Vec<_> = jobs.iter().map(|job| job.to_status(now)).collect();
        match state {
            State::Scheduled | State::Running => jobs.sort_by_key(|job| (job.due_at, job.id)),
            State::Waiting => jobs.sort_by_key(|job| (job.priority, job.due_at, job.id)),
            _ => jobs.sort_by_key(|job| Reverse((job.ended_at, job.id))),
        }
        jobs.truncate(limit);
        Ok(jobs)
    }

    /// Runs a command, and returns whether it has changed anything.
    pub async fn change(&self, command: Command) -> Result<bool> {
        self.store("change")?.command(command).await
    }

    /// Returns whether the kind is paused.
    pub async fn is_paused(&self) -> Result<bool> {
        Ok(self.store("counts")?.summary(1).await?.is_paused)
    }

    /// Deletes all jobs and schedules of the kind.
    pub async fn remove(&self) -> Result<()> {
        self.store("remove")?.remove().await
    }

    pub(super) async fn push(&self, jobs: Vec<NewJob>) -> Result<Vec<JobId>> {
        let count = jobs.len();
        let mut jobs = jobs.into_iter();
        let mut ids = Vec::with_capacity(count);

        while jobs.len() > 0 {
            let batch = jobs.by_ref().take(MAX_PUSHED).collect();
            match self.push_batch(batch).await {
                Ok(pushed) => ids.extend(pushed),
                Err(error) if ids.is_empty() => return Err(error),
                Err(error) => return Err(error.with_retry(Retry::Ambiguous)),
            }
        }
        Ok(ids)
    }

    #[cfg(feature = "postgres")]
    pub(super) async fn push_in(&self, tx: &mut impl Session, jobs: &[NewJob]) -> Result<Vec<JobId>> {
        let Some(postgres) = &self.postgres else {
            let text = "a job can join a transaction only on PostgreSQL: open the jobs on that database, or push after the commit";
            return Err(self.error(ErrorKind::Unsupported, "push", text));
        };

        let mut ids = Vec::with_capacity(jobs.len());
        for batch in jobs.chunks(MAX_PUSHED) {
            ids.extend(postgres.push_in(tx, batch).await?.into_iter().map(JobId));
        }
        Ok(ids)
    }

    async fn push_batch(&self, jobs: Vec<NewJob>) -> Result<Vec<JobId>> {
        let is_plain = |job: &NewJob| {
            job.origin == Origin::Push && job.priority == DEFAULT_PRIORITY && job.tenant.is_empty()
        };
        if let Engine::Stream(stream) = &self.engine
            && jobs.iter().all(is_plain)
        {
            let appended = stream
                .append(jobs.into_iter().map(|job| job.record).collect())
                .await;
            let is_partial = appended.iter().any(Result::is_ok);
            return match appended.all() {
                Ok(ids) => Ok(ids.into_iter().map(JobId::of_entry).collect()),
                Err(error) if is_partial => Err(error.with_retry(Retry::Ambiguous)),
                Err(error) => Err(error),
            };
        }

        let store = self.store("push")?;
        let call = self.telemetry.begin_append(jobs.len());
        let result = store.push(jobs).await;
        call.count_all(result.is_ok());

        match &result {
            Ok(_) => self.pushes.accepted(),
            Err(error) if error.kind() == ErrorKind::Overloaded => {
                self.pushes.refused(self.origin.elapsed(), error);
            }
            Err(_) => {}
        }
        Ok(result?.into_iter().map(JobId).collect())
    }

    /// Returns the store, or an error that says what to use instead.
    pub(super) fn store(&self, op: &'static str) -> Result<&Arc<dyn Store>> {
        match &self.engine {
            Engine::Rows(store) => Ok(store),
            Engine::Stream(_) => {
                let text = "jobs on Kafka can only be plain or ordered, and have no status: open these jobs on PostgreSQL or Redis";
                Err(self.error(ErrorKind::Unsupported, op, text))
            }
        }
    }

    /// Returns the stream of dead letters, if it exists. Only 0.2 and the workers on Kafka write to it.
    pub(super) async fn letters(&self) -> Result<Option<SharedStream>> {
        if let Some(letters) = self.letters.get() {
            return Ok(Some(letters.clone()));
        }

        let name = crate::dead::dead_letter_name(&self.name);
        let letters = crate::open_existing(&self.backend, &name).await?;
        // On disk, whoever reads the letters shares their handle, and may close it.
        if let Some(letters) = letters.as_ref().filter(|letters| letters.capability().shared) {
            let _ = self.letters.set(letters.clone());
        }
        Ok(letters)
    }

    pub(super) fn add_desk(&self, desk: &Arc<Desk>) {
        add_weak(&self.desks, desk);
    }

    pub(super) fn add_consumer(&self, consumer: &Arc<Consumer>) {
        add_weak(&self.consumers, consumer);
    }

    pub(super) fn error(&self, kind: ErrorKind, op: &'static str, text: impl Into<Box<str>>) -> Error {
        Error::new(kind, self.storage, op, text)
    }
}

fn add_weak<T>(list: &Mutex<Vec<Weak<T>>>, item: &Arc<T>) {
    let mut list = list.lock();
    list.retain(|known| known.strong_count() > 0);
    list.push(Arc::downgrade(item));
}

fn live<T>(list: &Mutex<Vec<Weak<T>>>) -> Vec<Arc<T>> {
    list.lock().iter().filter_map(Weak::upgrade).collect()
}

backends::impl_debug!(Queue { name, storage });
