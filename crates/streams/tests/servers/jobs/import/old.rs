//! Stores jobs as release 0.2 does. `timers1.sql` is a copy of its migration.

use std::time::{Duration, SystemTime};

use backends::{__private::postgres::tokio_postgres::types::Type, Storage};
use futures_util::future::try_join_all;
use redis::cmd;
use streams::{Consumer, Delivery, Options, Record, SharedStream, Stream};
use testkit::Failed;
use tokio::time::timeout;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128};

use crate::jobs::{DEADLINE, Site, until};

pub(super) const GROUP: &str = "workers";

const DISK_MIGRATIONS: &[&str] = &["CREATE TABLE streams_timer (
        stream TEXT NOT NULL, id BLOB NOT NULL, due INTEGER NOT NULL, key BLOB NOT NULL, payload BLOB NOT NULL,
        PRIMARY KEY (stream, id)
    ) STRICT;
    CREATE INDEX streams_timer_due ON streams_timer (stream, due, id);"];

/// The stream and the timers of the kind `Task`.
pub(super) struct Old {
    pub(super) stream: SharedStream,
    pub(super) storage: Storage,
}

/// A job that is not in its stream yet. An empty key is none.
#[derive(Clone)]
pub(super) struct Timer {
    id: String,
    /// Microseconds since 1970.
    due: i64,
    key: String,
    payload: String,
}

impl Old {
    pub(super) async fn open(site: &Site) -> Result<Self, Failed> {
        let stream = streams::open(&site.backend, &format!("{}.task", site.name)).await?;
        let storage = site.backend.storages()[0].clone();

        match &storage {
            Storage::Disk(disk) => disk.migrate("timers", DISK_MIGRATIONS).await?,
            Storage::Postgres(postgres) => postgres.migrate("timers", &[include_str!("timers1.sql")]).await?,
            _ => {}
        }
        Ok(Self { stream, storage })
    }

    pub(super) async fn append(&self, records: impl IntoIterator<Item = Record>) -> Result<(), Failed> {
        self.stream.append(records.into_iter().collect()).await.all()?;
        Ok(())
    }

    /// Joins the group, as a worker does.
    pub(super) async fn join(&self, options: Options) -> Result<Consumer, Failed> {
        Ok(Consumer::join(&self.stream, GROUP, options).await?)
    }

    /// Appends a record to the empty stream, and makes it a dead letter.
    pub(super) async fn reject(&self, record: Record) -> Result<(), Failed> {
        self.append([record]).await?;
        let worker = self.join(Options::new()).await?;
        assert!(worker.reject(&take_one(&worker).await?, "no such user"));
        until("the letter is stored", async || {
            self.stream.waiting(GROUP).await.unwrap() == 0
        })
        .await;
        Ok(worker.close().await?)
    }

    /// On disk, call this before the first use of the kind, which imports its timers.
    pub(super) async fn set_timers(&self, timers: Vec<Timer>) -> Result<(), Failed> {
        let name = self.stream.name().to_owned();
        match &self.storage {
            Storage::Disk(disk) => {
                let sql = "INSERT INTO streams_timer VALUES (?1, ?2, ?3, ?4, ?5)";
                let written = disk.write("push", move |connection| {
                    timers.iter().try_for_each(
                        |Timer {
                             id,
                             due,
                             key,
                             payload,
                         }| {
                            let values = (&name, id.as_bytes(), due, key.as_bytes(), payload.as_bytes());
                            connection.execute(sql, values).map(drop)
                        },
                    )
                });
                written.await?;
            }
            Storage::Postgres(postgres) => {
                let texts = |field: fn(&Timer) -> &str| timers.iter().map(field).collect::<Vec<_>>();
                let (ids, keys) = (texts(|timer| &timer.id), texts(|timer| &timer.key));
                let payloads = texts(|timer| &timer.payload);
                let times: Vec<_> = timers.iter().map(|timer| timer.due).collect();

                let sql = "INSERT INTO patterns.stream_timers1
                    SELECT stream, 0, due, id::bytea, nullif(key, '')::bytea, payload::bytea
                    FROM patterns.streams1, unnest($2, $3, $4, $5) t (due, id, key, payload) WHERE name = $1";
                let values = [
                    (&name as _, Type::TEXT),
                    (&times as _, Type::INT8_ARRAY),
                    (&ids as _, Type::TEXT_ARRAY),
                    (&keys as _, Type::TEXT_ARRAY),
                    (&payloads as _, Type::TEXT_ARRAY),
                ];
                postgres.query("push", sql, &values).await?;
            }
            Storage::Redis(redis) => {
                let script = "redis.call('ZADD', KEYS[1], ARGV[1], ARGV[2]) redis.call('HSET', KEYS[2], ARGV[2], ARGV[3])";
                let set = async |Timer {
                                     id,
                                     due,
                                     key,
                                     payload,
                                 }: &Timer| {
                    let partition = xxh3_64(key.as_bytes()).max(1) % 16;
                    let keys =
                        ["", ":records"].map(|suffix| format!("{{{name}:{partition}}}:timers1{suffix}"));
                    let arguments = (script, 2, &keys, due, id, format!("{}:{key}{payload}", key.len()));
                    cmd("EVAL")
                        .arg(arguments)
                        .exec_async(&mut redis.connection()?)
                        .await?;
                    Ok::<_, Failed>(())
                };
                for batch in timers.chunks(100) {
                    try_join_all(batch.iter().map(&set)).await?;
                }

                let announcement = (format!("{name}:timers1"), "");
                cmd("PUBLISH")
                    .arg(announcement)
                    .exec_async(&mut redis.connection()?)
                    .await?;
            }
            other => panic!("{other:?} has no timers"),
        }
        Ok(())
    }

    /// Counts the timers that a process of 0.2 would find on a server.
    pub(super) async fn count_timers(&self) -> Result<u64, Failed> {
        let name = self.stream.name();
        match &self.storage {
            Storage::Postgres(postgres) => {
                let sql = "SELECT count(*) FROM patterns.stream_timers1 JOIN patterns.streams1 USING (stream) WHERE name = $1";
                let rows = postgres.query("count", sql, &[(&name, Type::TEXT)]).await?;
                Ok(rows[0].get::<_, i64>(0).try_into()?)
            }
            Storage::Redis(redis) => {
                let (mut connection, mut count) = (redis.connection()?, 0);
                for partition in 0..16 {
                    let key = format!("{{{name}:{partition}}}:timers1");
                    count += cmd("ZCARD").arg(key).query_async::<u64>(&mut connection).await?;
                }
                Ok(count)
            }
            other => panic!("{other:?} is no server"),
        }
    }
}

impl Timer {
    /// Timers with the same due time are in the order of their numbers.
    pub(super) fn ordered(number: u64, key: &str, due: SystemTime) -> Self {
        Self::new(format!("r{number:016}"), number, key, due)
    }

    pub(super) fn unique(number: u64, key: &str, due: SystemTime) -> Self {
        Self::new(format!("u{key}"), number, key, due)
    }

    /// The next run of the schedule that repeats `Task(number)`.
    pub(super) fn next_run(number: u64, due: SystemTime) -> Self {
        let hash = schedule_hash(number);
        Self::new(format!("s{hash}"), number, &format!("schedule-{hash}"), due)
    }

    fn new(id: String, number: u64, key: &str, due: SystemTime) -> Self {
        Self {
            id,
            due: since_1970(due).as_micros().try_into().unwrap(),
            key: key.to_owned(),
            payload: number.to_string(),
        }
    }
}

/// The record of `Task(number)`.
pub(super) fn record(number: u64, key: &str) -> Record {
    Record::new(number.to_string()).with_key(key.to_owned())
}

/// The record that a timer has become.
pub(super) fn moved(number: u64, key: &str, due: SystemTime) -> Record {
    record(number, key).with_header("streams-due", since_1970(due).as_millis().to_string())
}

/// A queued run of the schedule that repeats `Task(number)`.
pub(super) fn queued_run(number: u64, due: SystemTime) -> Record {
    moved(number, &format!("schedule-{}", schedule_hash(number)), due)
}

pub(super) async fn take_one(worker: &Consumer) -> Result<Delivery, Failed> {
    Ok(timeout(DEADLINE, worker.take(1)).await??.remove(0))
}

pub(super) fn since_1970(time: SystemTime) -> Duration {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap()
}

fn schedule_hash(number: u64) -> String {
    format!("{:032x}", xxh3_128(number.to_string().as_bytes()))
}
