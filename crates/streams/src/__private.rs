//! What the `patterns` command needs to show operators a storage. None of it is public API, and it may change in any
//! release. Feature `jobs`.
//!
//! The calls create nothing, and accept a server whatever its settings are. On disk, they fail for a stream that another
//! process has open. They are cancel safe.

use std::{
    collections::BTreeSet,
    time::{Duration, SystemTime},
};

use backends::{Backend, BoxFuture, Name, Result, Storage};

use crate::{
    Record, Stream, dead,
    open::{STORAGES_OF_TOOLS, open_stored, stored_name},
    timers::{SCHEDULE, TimedStream, UNIQUE, to_system_time},
};

/// One stream of a storage.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StreamSummary {
    /// The name under which it is stored, which may be a substitute.
    pub name: String,
    /// Its timers that are not due yet.
    pub scheduled: u64,
    /// What its slowest group has not handled, or all records if it has no group, and its timers that are due.
    pub waiting: u64,
    /// The letters in `NAME.dead`.
    pub dead: u64,
}

/// The first timers of a stream, in the order in which they are due.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ScheduledRecords {
    /// The timers.
    pub records: Vec<ScheduledRecord>,
    /// The number of all timers of the stream.
    pub total: u64,
}

/// A timer: a record that is appended to its stream when it is due.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ScheduledRecord {
    /// When it is due.
    pub due: SystemTime,
    /// The time until then by the server's clock, or zero.
    pub due_in: Duration,
    /// How long it has been due, or zero.
    pub overdue: Duration,
    /// Whether its key is a `unique` key, by which it can be cancelled.
    pub is_unique: bool,
    /// Whether it is the next run of a schedule.
    pub is_repeated: bool,
    /// Its key and payload.
    pub record: Record,
}

/// Lists the streams of a storage, sorted by name. `NAME.dead` is left out if `NAME` exists. On Kafka, every topic counts
/// as a stream, unless its name starts with `__`.
pub fn list_streams(backend: &Backend) -> BoxFuture<'_, Result<Vec<StreamSummary>>> {
    Box::pin(async move {
        let backend = &backend.clone().unchecked();
        let storage = backend.choose("streams", STORAGES_OF_TOOLS).await?;
        let names = stream_names(storage).await?;

        let mut summaries = Vec::new();
        for name in &names {
            if name
                .strip_suffix(dead::SUFFIX)
                .is_some_and(|origin| names.contains(origin))
            {
                continue;
            }
            let Some(timed) = open(backend, storage, name).await? else {
                continue;
            };

            let timers = timed.count_timers().await?;
            let waiting = match timed
                .stream
                .groups()
                .await?
                .iter()
                .map(|group| group.waiting)
                .max()
            {
                Some(waiting) => waiting,
                // For a group that does not exist, this counts all records.
                None => timed.stream.waiting("workers").await?,
            };
            let dead = match open_stored(storage, &dead::dead_letter_name(name)).await? {
                Some(letters) => letters.into_shared().waiting(dead::GROUP).await?,
                None => 0,
            };

            summaries.push(StreamSummary {
                name: name.clone(),
                scheduled: timers.all.saturating_sub(timers.due),
                waiting: waiting.saturating_add(timers.due),
                dead,
            });
        }
        Ok(summaries)
    })
}

/// Lists up to `limit` timers of the stream `name`. Returns `None` if there is no such stream.
pub fn list_scheduled<'a>(
    backend: &'a Backend,
    name: &'a str,
    limit: usize,
) -> BoxFuture<'a, Result<Option<ScheduledRecords>>> {
    Box::pin(async move {
        let backend = &backend.clone().unchecked();
        let storage = backend.choose("streams", STORAGES_OF_TOOLS).await?;
        let Some(timed) = open(backend, storage, &stored_name(storage, Name::new(name)?)).await? else {
            return Ok(None);
        };
        let Some(timers) = &timed.timers else {
            return Ok(Some(ScheduledRecords::default()));
        };

        let (now, first) = timers.list(limit).await?;
        let total = timers.count().await?.all.max(first.len() as u64);
        let records = first.into_iter().map(|timer| ScheduledRecord {
            due: to_system_time(timer.due),
            due_in: Duration::from_micros(timer.due.saturating_sub(now)),
            overdue: Duration::from_micros(now.saturating_sub(timer.due)),
            is_unique: timer.id.first() == Some(&UNIQUE),
            is_repeated: timer.id.first() == Some(&SCHEDULE),
            record: timer.record,
        });

        Ok(Some(ScheduledRecords {
            records: records.collect(),
            total,
        }))
    })
}

#[allow(clippy::unused_async, reason = "it awaits nothing without features")]
async fn stream_names(storage: &Storage) -> Result<BTreeSet<String>> {
    match storage {
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => crate::DiskStream::names(disk).await,
        #[cfg(feature = "redis")]
        Storage::Redis(server) => crate::RedisStream::names(server).await,
        #[cfg(feature = "kafka")]
        Storage::Kafka(kafka) => {
            let topics = kafka.topic_names("list").await?;
            Ok(topics
                .into_iter()
                .filter(|name| !name.starts_with("__"))
                .collect())
        }
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => crate::PostgresStream::names(postgres).await,
        other => Err(other.not_compiled("streams")),
    }
}

/// Opens the stream that is stored as `name`, with its timers if the storage has their table.
async fn open(backend: &Backend, storage: &Storage, name: &str) -> Result<Option<TimedStream>> {
    let Some(opened) = open_stored(storage, name).await? else {
        return Ok(None);
    };
    let has_table = match storage {
        #[cfg(feature = "disk")]
        Storage::Disk(disk) => crate::disk::DiskTimers::exist(disk).await?,
        #[cfg(feature = "postgres")]
        Storage::Postgres(postgres) => crate::postgres::PostgresTimers::exist(postgres).await?,
        _ => true,
    };

    let mut timed = TimedStream::new(backend, opened).await?;
    timed.timers.take_if(|_| !has_table);
    Ok(Some(timed))
}
