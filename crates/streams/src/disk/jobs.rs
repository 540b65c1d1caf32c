//! [Jobs](crate::jobs) in a local directory. Each step of the rule is one transaction of SQLite.
//!
//! A kind holds the lock of its stream, so one process at a time uses it, of whichever release.

use std::{collections::BTreeSet, ops::RangeInclusive, sync::Arc, time::Duration};

use backends::{
    __private::disk::rusqlite::{self, Connection, OptionalExtension as _, Params, params, types::Type},
    BoxFuture, Disk, Result,
};
use bytes::Bytes;
use serde::{Serialize, de::DeserializeOwned};
use tokio::sync::OnceCell;

use super::{DiskStream, Inner, from_sql_int, to_sql_int};
use crate::{
    Record, SharedStream, Stream,
    jobs::{
        GROUP,
        import::{Legacy, Probe, Spread, Timer},
        lane::RUNNING,
        local::{Local, Workers},
        rule::{End, Head, Row, Rule, Tables},
        store::{BATCH, NewJob, Times},
        time::{MAX_TIME, wall_time},
    },
    record::headers,
};

/// `state` is the JSON of a [`Head`] or a [`Row`]. The other columns of a row are there for the indexes.
const MIGRATIONS: &[&str] = &["CREATE TABLE jobs_head (kind TEXT PRIMARY KEY, state TEXT NOT NULL) STRICT;
    CREATE TABLE jobs_row (
        kind TEXT NOT NULL, id INTEGER NOT NULL, lane INTEGER NOT NULL, turn INTEGER NOT NULL, key BLOB NOT NULL,
        place INTEGER NOT NULL, is_unique INTEGER NOT NULL, share TEXT, state TEXT NOT NULL, PRIMARY KEY (kind, id)
    ) STRICT, WITHOUT ROWID;
    CREATE INDEX jobs_lanes ON jobs_row (kind, lane, turn, id);
    CREATE INDEX jobs_lines ON jobs_row (kind, key, place) WHERE place > 0;
    CREATE INDEX jobs_uniques ON jobs_row (kind, key, id) WHERE is_unique;
    CREATE INDEX jobs_shares ON jobs_row (kind, share, turn) WHERE share IS NOT NULL;
    CREATE TABLE jobs_body (
        kind TEXT NOT NULL, id INTEGER NOT NULL, key BLOB NOT NULL, payload BLOB NOT NULL, headers BLOB NOT NULL,
        PRIMARY KEY (kind, id)
    ) STRICT;
    CREATE TABLE jobs_schedule (
        kind TEXT NOT NULL, key BLOB NOT NULL, last INTEGER NOT NULL, next INTEGER NOT NULL, run INTEGER NOT NULL,
        PRIMARY KEY (kind, key)
    ) STRICT, WITHOUT ROWID;"];

/// An import of timers ends with the one that brings it to this size, so that it fits into the reserve of a full disk.
const MAX_IMPORTED_BYTES: usize = 256 << 10;

pub(crate) struct DiskJobs(DiskStream);

/// What the handles of a kind in this process share.
#[derive(Default)]
pub(super) struct Shared {
    workers: Workers,
    /// Set once the jobs of the previous process are taken over.
    is_recovered: OnceCell<()>,
}

/// The tables of one kind within a transaction.
struct Sql<'a> {
    stream: &'a Inner,
    connection: &'a Connection,
}

impl DiskJobs {
    pub(crate) async fn migrate(disk: &Disk) -> Result<()> {
        disk.migrate("jobs", MIGRATIONS).await
    }

    #[expect(
        clippy::redundant_closure_for_method_calls,
        reason = "the methods would fix the lifetime of `Sql`"
    )]
    pub(crate) async fn open(disk: &Disk, name: &str) -> Result<Self> {
        let jobs = Self(DiskStream::open(disk.clone(), name).await?);
        let stream = &jobs.0.0;

        let recover = async || {
            jobs.transact("open", |sql| sql.end_leases()).await?;
            while jobs.transact("open", |sql| sql.import_timers()).await? {}
            Ok::<_, backends::Error>(())
        };
        stream.jobs.is_recovered.get_or_try_init(recover).await?;
        Ok(jobs)
    }

    /// The kinds that have had a job. Creates nothing.
    pub(crate) async fn kinds(disk: &Disk) -> Result<BTreeSet<String>> {
        disk.read("list", |connection| {
            if !connection.table_exists(None, "jobs_head")? {
                return Ok(BTreeSet::new());
            }
            let mut select = connection.prepare("SELECT kind FROM jobs_head")?;
            select.query_map([], |row| row.get(0))?.collect()
        })
        .await
    }

    async fn transact<T: Send + 'static>(
        &self,
        op: &'static str,
        change: impl Fn(&mut Sql<'_>) -> rusqlite::Result<T> + Send + Sync + 'static,
    ) -> Result<T> {
        let stream = Arc::clone(&self.0.0);
        let change = move |connection: &Connection| {
            let stream = &*stream;
            change(&mut Sql { stream, connection })
        };
        self.0.0.write(op, change).await
    }
}

impl Local for DiskJobs {
    type Error = rusqlite::Error;

    /// A pause does not follow the time of day if that is set, or the machine is suspended.
    const POLL_INTERVAL: Duration = Duration::from_secs(1);

    fn write<T: Send + 'static>(
        &self,
        op: &'static str,
        step: impl Fn(&mut Rule<'_, Self::Error>) -> rusqlite::Result<T> + Send + Sync + 'static,
    ) -> BoxFuture<'_, Result<T>> {
        Box::pin(self.transact(op, move |sql| sql.run(&step)))
    }

    fn workers(&self) -> &Workers {
        &self.0.0.jobs.workers
    }

    fn check(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.0.0.disk.health())
    }

    fn clear(&self) -> BoxFuture<'_, Result<()>> {
        let clear = |sql: &mut Sql<'_>| {
            ["jobs_head", "jobs_row", "jobs_body", "jobs_schedule"]
                .iter()
                .try_for_each(|table| {
                    sql.execute(&format!("DELETE FROM {table} WHERE kind = ?1"), [sql.kind()])
                })
        };
        Box::pin(self.transact("remove", clear))
    }

    fn old_stream(&self) -> Option<&dyn Legacy> {
        Some(self)
    }
}

/// No other process can use the stream, so its timers were imported when it was opened.
impl Legacy for DiskJobs {
    fn probe(&self) -> BoxFuture<'_, Result<Option<Probe>>> {
        Box::pin(async move {
            let now = wall_time();
            let groups = self.0.groups().await?;
            let (importers, records) = match groups.iter().find(|group| group.name == GROUP) {
                Some(group) => (group.consumers, group.waiting),
                // This counts all records. With the name of the group, it would overwrite the gauges of the kind.
                None => (0, self.0.waiting("").await?),
            };

            Ok(Some(Probe {
                now,
                importers,
                records,
                spread: Spread::new([(0, records)]),
                ..Probe::default()
            }))
        })
    }

    fn stream(&self) -> BoxFuture<'_, Result<SharedStream>> {
        Box::pin(async move { Ok(Arc::new(self.0.clone()) as _) })
    }

    fn idle_interval(&self) -> Duration {
        Duration::from_secs(2)
    }
}

impl Sql<'_> {
    fn kind(&self) -> &str {
        &self.stream.name
    }

    /// Runs a step of the rule, and stores the head if it has changed.
    fn run<T>(
        &mut self,
        step: impl FnOnce(&mut Rule<'_, rusqlite::Error>) -> rusqlite::Result<T>,
    ) -> rusqlite::Result<T> {
        let select = "SELECT state FROM jobs_head WHERE kind = ?1";
        let stored: Head = self.one(select, [self.kind()], from_json)?.unwrap_or_default();

        let mut head = stored.clone();
        let mut rule = Rule::new(self, &mut head, wall_time());
        let output = step(&mut rule)?;

        // The workers see this step although it is not committed yet, because their own writes come later.
        if rule.has_news {
            self.stream.jobs.workers.ring();
        }
        if head != stored {
            let insert = "INSERT OR REPLACE INTO jobs_head VALUES (?1, ?2)";
            self.execute(insert, params![self.kind(), to_json(&head)?])?;
        }
        Ok(output)
    }

    /// The process that held these leases is gone, so nobody has to wait for them.
    fn end_leases(&mut self) -> rusqlite::Result<()> {
        let running = self.scan(RUNNING, 0..=MAX_TIME, End::First, usize::MAX)?;
        running.into_iter().try_for_each(|mut row| {
            row.turn = 0;
            self.put(&row)
        })
    }

    /// Imports a batch of the timers of 0.2. Returns whether there were any.
    fn import_timers(&mut self) -> rusqlite::Result<bool> {
        if !self.connection.table_exists(None, "streams_timer")? {
            return Ok(false);
        }

        let select = "SELECT id, due, key, payload FROM streams_timer WHERE stream = ?1 ORDER BY due, id";
        let mut select = self.connection.prepare(select)?;
        let mut rows = select.query([self.kind()])?;

        let (mut timers, mut bytes) = (Vec::new(), 0);
        while timers.len() < BATCH
            && bytes < MAX_IMPORTED_BYTES
            && let Some(row) = rows.next()?
        {
            let record = Record::new(row.get::<_, Vec<u8>>(3)?).with_key(row.get::<_, Vec<u8>>(2)?);
            bytes += record.size();
            timers.push(Timer {
                id: row.get(0)?,
                due: from_sql_int(row.get(1)?),
                record,
            });
        }
        drop(rows);

        for timer in &timers {
            let delete = "DELETE FROM streams_timer WHERE stream = ?1 AND id = ?2";
            self.execute(delete, params![self.kind(), timer.id])?;
        }
        let jobs: Vec<_> = timers.iter().filter_map(Timer::to_job).collect();
        let offers: Vec<_> = timers.iter().filter_map(Timer::to_offer).collect();
        self.run(|rule| rule.push(&jobs).and_then(|_| rule.offer(&offers)))?;
        Ok(!timers.is_empty())
    }

    fn execute(&self, sql: &str, params: impl Params) -> rusqlite::Result<()> {
        self.connection.prepare_cached(sql)?.execute(params).map(drop)
    }

    fn one<T>(
        &self,
        sql: &str,
        params: impl Params,
        parse: impl FnOnce(&rusqlite::Row<'_>) -> rusqlite::Result<T>,
    ) -> rusqlite::Result<Option<T>> {
        self.connection
            .prepare_cached(sql)?
            .query_row(params, parse)
            .optional()
    }
}

impl Tables<rusqlite::Error> for Sql<'_> {
    fn get(&self, id: u64) -> rusqlite::Result<Option<Row>> {
        let select = "SELECT state, key FROM jobs_row WHERE kind = ?1 AND id = ?2";
        self.one(select, params![self.kind(), to_sql_int(id)], parse_row)
    }

    fn put(&mut self, row: &Row) -> rusqlite::Result<()> {
        let [id, turn, place] = [row.id, row.turn, row.place].map(to_sql_int);
        let (key, state) = (&row.key[..], to_json(row)?);
        self.execute(
            "INSERT OR REPLACE INTO jobs_row VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9)",
            params![
                self.kind(),
                id,
                row.lane,
                turn,
                key,
                place,
                row.is_unique,
                row.share(),
                state
            ],
        )
    }

    fn delete(&mut self, id: u64) -> rusqlite::Result<()> {
        let delete = "DELETE FROM jobs_row WHERE kind = ?1 AND id = ?2";
        self.execute(delete, params![self.kind(), to_sql_int(id)])?;
        self.set_body(id, None)
    }

    fn body(&self, id: u64) -> rusqlite::Result<Record> {
        let select = "SELECT key, payload, headers FROM jobs_body WHERE kind = ?1 AND id = ?2";
        let body = self.one(select, params![self.kind(), to_sql_int(id)], |row| {
            let bytes = |index| row.get::<_, Vec<u8>>(index).map(Bytes::from);
            Ok(headers::decode(
                Record::new(bytes(1)?).with_key(bytes(0)?),
                &bytes(2)?,
            ))
        })?;
        Ok(body.unwrap_or_else(|| Record::new("")))
    }

    fn set_body(&mut self, id: u64, body: Option<&Record>) -> rusqlite::Result<()> {
        let (kind, id) = (self.kind(), to_sql_int(id));
        let Some(body) = body else {
            return self.execute(
                "DELETE FROM jobs_body WHERE kind = ?1 AND id = ?2",
                params![kind, id],
            );
        };

        let key: &[u8] = body.key().map_or(&[], |key| key);
        self.execute(
            "INSERT INTO jobs_body VALUES (?1, ?2, ?3, ?4, ?5)",
            params![kind, id, key, &body.payload()[..], headers::encode(body)],
        )
    }

    fn scan(
        &self,
        lane: u8,
        turns: RangeInclusive<u64>,
        from: End,
        limit: usize,
    ) -> rusqlite::Result<Vec<Row>> {
        let order = direction(from);
        let mut select = self.connection.prepare_cached(&format!(
            "SELECT state, key FROM jobs_row INDEXED BY jobs_lanes WHERE kind = ?1 AND lane = ?2 AND turn BETWEEN ?3 AND ?4
             ORDER BY turn {order}, id {order}"
        ))?;

        let [start, end] = [*turns.start(), *turns.end()].map(to_sql_int);
        let rows = select.query_map(params![self.kind(), lane, start, end], parse_row)?;
        rows.take(limit).collect()
    }

    fn count(&self, lane: u8, until: u64, limit: u64) -> rusqlite::Result<u64> {
        let select = "SELECT count(*) FROM (
            SELECT 1 FROM jobs_row INDEXED BY jobs_lanes WHERE kind = ?1 AND lane = ?2 AND turn <= ?3 LIMIT ?4)";
        let params = params![self.kind(), lane, to_sql_int(until), to_sql_int(limit)];
        Ok(self
            .one(select, params, |row| row.get(0))?
            .map_or(0, from_sql_int))
    }

    fn end_of_line(&self, key: &Bytes, end: End) -> rusqlite::Result<Option<Row>> {
        let select = format!(
            "SELECT state, key FROM jobs_row INDEXED BY jobs_lines WHERE kind = ?1 AND key = ?2 AND place > 0
             ORDER BY place {} LIMIT 1",
            direction(end)
        );
        self.one(&select, params![self.kind(), &key[..]], parse_row)
    }

    fn latest_unique(&self, key: &Bytes) -> rusqlite::Result<Option<Row>> {
        let select = "SELECT state, key FROM jobs_row INDEXED BY jobs_uniques WHERE kind = ?1 AND key = ?2 AND is_unique
            ORDER BY id DESC LIMIT 1";
        self.one(select, params![self.kind(), &key[..]], parse_row)
    }

    fn last_turn(&self, share: &str) -> rusqlite::Result<Option<u64>> {
        let select = "SELECT turn FROM jobs_row INDEXED BY jobs_shares WHERE kind = ?1 AND share = ?2 ORDER BY turn DESC LIMIT 1";
        self.one(select, [self.kind(), share], |row| row.get(0).map(from_sql_int))
    }

    fn schedule(&self, key: &Bytes) -> rusqlite::Result<Option<(Times, u64)>> {
        let select = "SELECT last, next, run FROM jobs_schedule WHERE kind = ?1 AND key = ?2";
        self.one(select, params![self.kind(), &key[..]], |row| {
            let number = |index| row.get(index).map(from_sql_int);
            let (last, next) = (number(0)?, number(1)?);
            Ok((Times { last, next }, number(2)?))
        })
    }

    fn put_schedule(&mut self, key: &Bytes, times: Times, run: u64) -> rusqlite::Result<()> {
        let [last, next, run] = [times.last, times.next, run].map(to_sql_int);
        let insert = "INSERT OR REPLACE INTO jobs_schedule VALUES (?1, ?2, ?3, ?4, ?5)";
        self.execute(insert, params![self.kind(), &key[..], last, next, run])
    }

    fn forget_schedules(&mut self, time: u64) -> rusqlite::Result<()> {
        let delete = "DELETE FROM jobs_schedule WHERE kind = ?1 AND max(last, next) < ?2";
        self.execute(delete, params![self.kind(), to_sql_int(time)])
    }

    fn check_room(&self, jobs: &[NewJob]) -> rusqlite::Result<()> {
        // A job's row and its index entries take far more space than those of a record.
        let row = Record::new(&[0; 256][..]);
        let records: Vec<_> = jobs
            .iter()
            .flat_map(|job| [job.record.clone(), row.clone()])
            .collect();
        self.stream.space.admit(self.connection, &records)
    }

    fn max_finished(&self) -> Option<u64> {
        None
    }
}

const fn direction(from: End) -> &'static str {
    match from {
        End::First => "ASC",
        End::Last => "DESC",
    }
}

/// Parses the columns `state` and `key`.
fn parse_row(row: &rusqlite::Row<'_>) -> rusqlite::Result<Row> {
    let mut parsed: Row = from_json(row)?;
    parsed.key = row.get::<_, Vec<u8>>(1)?.into();
    Ok(parsed)
}

/// Parses the first column.
fn from_json<T: DeserializeOwned>(row: &rusqlite::Row<'_>) -> rusqlite::Result<T> {
    serde_json::from_str(row.get_ref(0)?.as_str()?)
        .map_err(|error| rusqlite::Error::FromSqlConversionFailure(0, Type::Text, error.into()))
}

fn to_json(value: &impl Serialize) -> rusqlite::Result<String> {
    serde_json::to_string(value).map_err(|error| rusqlite::Error::ToSqlConversionFailure(error.into()))
}
