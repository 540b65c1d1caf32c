//! [Timers](crate::timers) in a local directory. A move is one transaction of SQLite.
//!
//! Their table has its own migration, because a release refuses a directory whose streams have steps that it does not know.

use std::{slice, sync::Arc, time::Duration};

use backends::{
    __private::disk::rusqlite::{self, Connection, OptionalExtension as _, Row, params},
    Disk, Result,
};

use super::{DiskStream, Inner, from_sql_int, to_sql_int};
use crate::{
    Record,
    backend::BoxFuture,
    notifier::Notifier,
    timers::{MAX_MOVED, Moved, Request, Timer, TimerCounts, Timers, unique_id, wall_time},
};

const MIGRATIONS: &[&str] = &["CREATE TABLE streams_timer (
        stream TEXT NOT NULL, id BLOB NOT NULL, due INTEGER NOT NULL, key BLOB NOT NULL, payload BLOB NOT NULL,
        PRIMARY KEY (stream, id)
    ) STRICT;
    CREATE INDEX streams_timer_due ON streams_timer (stream, due, id);"];

const OLDEST: &str = "SELECT id, due, key, payload FROM streams_timer WHERE stream = ?1 AND due <= ?2 ORDER BY due, id LIMIT ?3";
const DELETE: &str = "DELETE FROM streams_timer WHERE stream = ?1 AND id = ?2";

/// A move ends with the timer that brings it to this size, so that it fits into the reserve of a full disk.
const MAX_MOVED_BYTES: usize = 256 << 10;
/// A mover's pause does not follow the time of day if that is set, or the machine is suspended.
const MAX_PAUSE: Duration = Duration::from_secs(1);

pub(crate) struct DiskTimers(Arc<Inner>);

impl DiskTimers {
    pub(crate) async fn migrate(disk: &Disk) -> Result<()> {
        disk.migrate("timers", MIGRATIONS).await
    }

    /// Whether the directory has the table.
    pub(crate) async fn exist(disk: &Disk) -> Result<bool> {
        disk.read("open", |connection| {
            connection.table_exists(None, "streams_timer")
        })
        .await
    }

    pub(crate) fn new(stream: &DiskStream) -> Self {
        Self(Arc::clone(&stream.0))
    }

    async fn write<T: Send + 'static>(
        &self,
        op: &'static str,
        job: impl Fn(&Inner, &Connection) -> rusqlite::Result<T> + Send + Sync + 'static,
    ) -> Result<T> {
        self.0.check_open(op)?;
        let stream = Arc::clone(&self.0);
        self.0.write(op, move |connection| job(&stream, connection)).await
    }

    async fn read<T: Send + 'static>(
        &self,
        op: &'static str,
        job: impl FnOnce(&str, &Connection) -> rusqlite::Result<T> + Send + 'static,
    ) -> Result<T> {
        self.0.check_open(op)?;
        let name = self.0.name.clone();
        self.0
            .disk
            .read(op, move |connection| job(&name, connection))
            .await
    }
}

impl Timers for DiskTimers {
    fn set(&self, request: Request) -> BoxFuture<'_, Result<Option<u64>>> {
        Box::pin(self.write("push", move |stream, connection| {
            set(stream, connection, &request)
        }))
    }

    fn cancel<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<bool>> {
        let id = unique_id(key);
        Box::pin(self.write("cancel", move |stream, connection| {
            let mut delete = connection.prepare_cached(DELETE)?;
            Ok(delete.execute(params![&*stream.name, id])? > 0)
        }))
    }

    fn move_due(&self) -> BoxFuture<'_, Result<Moved>> {
        Box::pin(async move {
            let moved = self.write("move", move_due).await?;
            if moved.count > 0 {
                self.0.telemetry.count_appended(moved.count);
                self.0.notifier.notify();
            }
            Ok(moved)
        })
    }

    fn count(&self) -> BoxFuture<'_, Result<TimerCounts>> {
        Box::pin(self.read("counts", |stream, connection| {
            let query =
                "SELECT count(*), count(*) FILTER (WHERE due <= ?2) FROM streams_timer WHERE stream = ?1";
            connection.query_row(query, params![stream, to_sql_int(wall_time())], |row| {
                Ok(TimerCounts {
                    all: from_sql_int(row.get(0)?),
                    due: from_sql_int(row.get(1)?),
                })
            })
        }))
    }

    fn list(&self, limit: usize) -> BoxFuture<'_, Result<(u64, Vec<Timer>)>> {
        Box::pin(self.read("scheduled", move |stream, connection| {
            let mut select = connection.prepare_cached(OLDEST)?;
            let timers =
                select.query_map(params![stream, i64::MAX, to_sql_int(limit as u64)], parse_timer)?;
            Ok((wall_time(), timers.collect::<rusqlite::Result<_>>()?))
        }))
    }

    fn changes(&self) -> Result<(Arc<Notifier>, Duration)> {
        Ok((Arc::clone(&self.0.timer_changes), MAX_PAUSE))
    }
}

fn set(stream: &Inner, connection: &Connection, request: &Request) -> rusqlite::Result<Option<u64>> {
    let Timer { id, record, .. } = &request.timer;
    let first_due = first_due(stream, connection)?;
    let waiting_due = connection
        .prepare_cached("SELECT due FROM streams_timer WHERE stream = ?1 AND id = ?2")?
        .query_row(params![&*stream.name, id], |row| row.get(0).map(from_sql_int))
        .optional()?;
    let Some(due) = request.decide(wall_time(), first_due, waiting_due) else {
        return Ok(waiting_due);
    };

    stream.space.admit(connection, slice::from_ref(record))?;
    let key: &[u8] = record.key().map_or(&[], |key| key);
    connection
        .prepare_cached("INSERT OR REPLACE INTO streams_timer VALUES (?1, ?2, ?3, ?4, ?5)")?
        .execute(params![
            &*stream.name,
            id,
            to_sql_int(due),
            key,
            &record.payload()[..]
        ])?;

    // The mover sees this timer although it is not committed yet, because its own write comes later.
    if first_due.is_none_or(|first| due < first) {
        stream.timer_changes.notify();
    }
    Ok(Some(due))
}

/// A move frees about as much space as it takes, so it may use the reserve. Otherwise a disk that is full of timers
/// would never drain.
fn move_due(stream: &Inner, connection: &Connection) -> rusqlite::Result<Moved> {
    let now = wall_time();
    let mut select = connection.prepare_cached(OLDEST)?;
    let mut rows = select.query(params![&*stream.name, to_sql_int(now), MAX_MOVED as i64])?;

    let mut timers = Vec::new();
    let mut bytes = 0;
    while bytes < MAX_MOVED_BYTES
        && let Some(row) = rows.next()?
    {
        let timer = parse_timer(row)?;
        bytes += timer.record.size();
        timers.push(timer);
    }
    drop(rows);

    let mut delete = connection.prepare_cached(DELETE)?;
    for timer in &timers {
        delete.execute(params![&*stream.name, timer.id])?;
    }
    let records: Vec<_> = timers.iter().map(Timer::to_appended).collect();
    stream.insert(connection, &records)?;

    Ok(Moved {
        count: records.len() as u64,
        now,
        next_due: first_due(stream, connection)?,
        failure: None,
    })
}

fn first_due(stream: &Inner, connection: &Connection) -> rusqlite::Result<Option<u64>> {
    let mut select = connection.prepare_cached("SELECT min(due) FROM streams_timer WHERE stream = ?1")?;
    let due: Option<i64> = select.query_row([&*stream.name], |row| row.get(0))?;
    Ok(due.map(from_sql_int))
}

/// Parses a row of [`OLDEST`].
fn parse_timer(row: &Row<'_>) -> rusqlite::Result<Timer> {
    Ok(Timer {
        id: row.get(0)?,
        due: from_sql_int(row.get(1)?),
        record: Record::new(row.get::<_, Vec<u8>>(3)?).with_key(row.get::<_, Vec<u8>>(2)?),
    })
}
