//! [Jobs](crate::jobs) in PostgreSQL. `jobs1.sql` defines their tables and functions, in a migration that only jobs need.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use backends::{
    __private::postgres::{
        Listening, Value, accepts_early_commits, call, catch_up_sequence, column, for_leases, listen,
        migration, query_prepared,
        tokio_postgres::{
            Row,
            types::{FromSql, Type},
        },
    },
    BoxFuture, Error, Postgres, Result,
};
use bytes::Bytes;
use parking_lot::Mutex;
use tokio::sync::OnceCell;

use super::{
    BACKEND, PostgresStream, from_sql_int,
    ring::{Bell, Ringer},
    to_sql_int,
};
use crate::{
    Record,
    jobs::{
        import::Legacy,
        lane,
        status::{MAX_SHOWN_BYTES, Stored},
        store::{
            Bells, Claim, Command, Exchange, LaneSummary, NewJob, Offer, Query, Reply, Store, Subscription,
            Summary, Times, with_due,
        },
    },
    record::headers,
};

mod legacy;
mod push;

use push::{Columns, Pusher};

/// Released entries never change.
const MIGRATIONS: &[&str] = &[include_str!("jobs1.sql")];

/// An SQL expression that tells the tables of jobs in different databases apart.
const IDENTITY: &str = "concat(current_database(), ' ', 'patterns.job_rows1'::regclass::oid)";
/// The lane of unique jobs that have not replaced their predecessors yet.
const UNSORTED: u8 = 28;

/// A ring wakes only one worker, so jobs ring more often than streams.
const BELL: Bell = Bell {
    sql: "SELECT patterns.job_ring_after1($1, $2, $3)",
    interval: Duration::from_millis(5),
};
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Without a connection that listens, as behind a pooler, a worker finds new jobs only by its polls.
const DEAF_POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A database that has the tables of jobs.
pub(crate) struct JobDatabase {
    postgres: Postgres,
    /// The last known value of [`IDENTITY`].
    identity: Mutex<String>,
}

pub(crate) struct PostgresJobs {
    database: Arc<JobDatabase>,
    name: Box<str>,
    pusher: Arc<Pusher>,
    ringer: Arc<Ringer>,
    /// The stream in which 0.2 keeps the kind.
    stream: OnceCell<PostgresStream>,
}

struct Subscribed {
    listening: Listening,
    /// Keeps a connection free for the worker's leases.
    _for_leases: Postgres,
}

impl JobDatabase {
    /// Creates the tables of streams and jobs.
    pub(crate) async fn open(postgres: &Postgres) -> Result<Arc<Self>> {
        postgres.migrate("streams", super::MIGRATIONS).await?;
        postgres.migrate("jobs", MIGRATIONS).await?;
        catch_up_sequence(postgres, "patterns.job_rows1", "id", None).await?;

        let database = Self {
            postgres: postgres.clone(),
            identity: Mutex::default(),
        };
        database.read_identity().await?;
        Ok(Arc::new(database))
    }

    /// The SQL of [`open`](Self::open).
    pub(crate) fn migration(schema: &str) -> String {
        PostgresStream::migration(schema) + &migration(schema, "jobs", MIGRATIONS)
    }

    /// The kinds that have jobs, or have had a worker. Creates nothing.
    pub(crate) async fn kinds(postgres: &Postgres) -> Result<BTreeSet<String>> {
        let has_table = "SELECT WHERE to_regclass('patterns.job_rows1') IS NOT NULL";
        if postgres.query("list", has_table, &[]).await?.is_empty() {
            return Ok(BTreeSet::new());
        }

        // This skips through the index from one kind to the next.
        let sql = "WITH RECURSIVE kinds AS (
                SELECT min(kind) AS kind FROM patterns.job_rows1
                UNION ALL SELECT (SELECT min(kind) FROM patterns.job_rows1 WHERE kind > k.kind) FROM kinds k WHERE k.kind IS NOT NULL
            )
            SELECT kind FROM kinds WHERE kind IS NOT NULL UNION SELECT kind FROM patterns.job_heads1";
        let rows = postgres.query("list", sql, &[]).await?;
        rows.iter().map(|row| column("list", row, 0)).collect()
    }

    /// Returns the jobs of a kind. This needs no connection, all of which the callers' transactions may hold.
    pub(crate) fn kind(self: &Arc<Self>, name: &str) -> PostgresJobs {
        let ringer = Ringer::new(self.postgres.clone(), &BELL, name);
        PostgresJobs {
            database: Arc::clone(self),
            name: name.into(),
            pusher: Arc::new(Pusher::new(self.postgres.clone(), name, Arc::clone(&ringer))),
            ringer,
            stream: OnceCell::new(),
        }
    }

    async fn read_identity(&self) -> Result<()> {
        let rows = self
            .postgres
            .query("open", &format!("SELECT {IDENTITY}"), &[])
            .await?;
        *self.identity.lock() = column("open", &only_row("open", rows)?, 0)?;
        Ok(())
    }
}

impl PostgresJobs {
    fn postgres(&self) -> &Postgres {
        &self.database.postgres
    }

    /// Runs a statement that is safe to repeat. Its first argument is the name of the kind.
    async fn query(&self, op: &'static str, sql: &str, other_values: &[Value<'_>]) -> Result<Vec<Row>> {
        let kind: [Value<'_>; 1] = [(&&*self.name, Type::TEXT)];
        let rows = query_prepared(self.postgres(), op, sql, &[&kind, other_values].concat()).await;
        rows.map_err(Error::mark_idempotent)
    }

    /// Calls a procedure whose first arguments are the name of the kind, and whether it must wait for the disk.
    async fn call(
        &self,
        postgres: &Postgres,
        op: &'static str,
        sql: &str,
        other_values: &[Value<'_>],
    ) -> Result<Row> {
        let must_sync = !accepts_early_commits(postgres);
        let first: [Value<'_>; 2] = [(&&*self.name, Type::TEXT), (&must_sync, Type::BOOL)];
        let values = [&first, other_values].concat();
        only_row(op, call(postgres, op, sql, &values).await?)
    }

    async fn operate(&self, op: &'static str, (command, id, key): (&str, u64, &[u8])) -> Result<bool> {
        let sql = "CALL patterns.job_command1($1, $2, $3, $4, $5, NULL)";
        let values: [Value<'_>; 3] = [
            (&command, Type::TEXT),
            (&to_sql_int(id), Type::INT8),
            (&key, Type::BYTEA),
        ];

        loop {
            if let Some(has_changed) = column(op, &self.call(self.postgres(), op, sql, &values).await?, 0)? {
                return Ok(has_changed);
            }
        }
    }

    /// Applies the notes of all committed pushes, and lets their unique jobs replace earlier ones.
    async fn sort(&self, op: &'static str) -> Result<()> {
        let sorted = self.operate(op, ("sort", 0, b"")).await;
        sorted.map(drop).map_err(Error::mark_idempotent)
    }

    /// Returns the time and the jobs, and whether one of them is a unique job that a later push may have replaced.
    async fn select(&self, query: &Query) -> Result<(u64, Vec<Stored>, bool)> {
        const OP: &str = "status";

        let columns = format!(
            "id, lane::bigint, turn, priority::bigint, attempts::bigint, pushed_at, due, started_at, key, tenant,
            CASE WHEN octet_length(payload) <= {MAX_SHOWN_BYTES} THEN payload ELSE '' END, error, output,
            lane = {UNSORTED} OR unique_place IS NOT NULL AND lane IN ({}, {})",
            lane::PENDING,
            lane::BLOCKED,
        );
        // Without a job, there is one row with only the time.
        let with_time = |jobs: String| {
            format!("SELECT j.*, now FROM patterns.job_now1() now LEFT JOIN LATERAL ({jobs}) j ON true")
        };

        let rows = match query {
            Query::Job(id) => {
                let sql =
                    format!("SELECT {columns} FROM patterns.job_rows1 WHERE id = $2 AND (kind = $1) IS TRUE");
                self.query(OP, &with_time(sql), &[(&to_sql_int(*id), Type::INT8)])
                    .await?
            }
            Query::Lanes {
                lanes,
                is_scheduled,
                limit,
            } => {
                let turns = match is_scheduled {
                    true => "turn > now".to_owned(),
                    false => format!(
                        "turn <= CASE WHEN l <= 9 OR l = {} THEN now ELSE 1::bigint << 62 END",
                        lane::PENDING
                    ),
                };
                let order = if lanes.iter().copied().any(lane::has_ended) {
                    "DESC"
                } else {
                    "ASC"
                };
                let sql = format!(
                    "SELECT r.* FROM unnest($2) l, LATERAL (SELECT {columns} FROM patterns.job_rows1
                        WHERE kind = $1 AND lane = l AND {turns} ORDER BY turn {order}, id {order} LIMIT $3) r"
                );

                let lanes: Vec<i32> = lanes.iter().copied().map(i32::from).collect();
                let values: [Value<'_>; 2] = [
                    (&lanes, Type::INT4_ARRAY),
                    (&to_sql_int(*limit as u64), Type::INT8),
                ];
                self.query(OP, &with_time(sql), &values).await?
            }
        };

        let (mut now, mut jobs, mut may_be_replaced) = (0, Vec::new(), false);
        for row in &rows {
            now = from_sql_int(column(OP, row, 14)?);
            let Some(is_unique) = column::<Option<bool>>(OP, row, 13)? else {
                break;
            };

            let (mut numbers, mut texts) = ([0; 8], <[Vec<u8>; 5]>::default());
            for (index, number) in numbers.iter_mut().enumerate() {
                *number = from_sql_int(column(OP, row, index)?);
            }
            for (index, text) in texts.iter_mut().enumerate() {
                *text = column(OP, row, numbers.len() + index)?;
            }

            let mut job = Stored::from_columns(numbers, texts);
            if job.lane == UNSORTED {
                (job.lane, job.turn) = (lane::PENDING, job.due);
            }
            jobs.push(job);
            may_be_replaced |= is_unique;
        }
        Ok((now, jobs, may_be_replaced))
    }
}

impl Store for PostgresJobs {
    fn push(&self, jobs: Vec<NewJob>) -> BoxFuture<'_, Result<Vec<u64>>> {
        Box::pin(self.pusher.push(jobs))
    }

    fn exchange<'a>(&'a self, request: &'a Exchange) -> BoxFuture<'a, Result<Reply>> {
        Box::pin(async move {
            let (mut ids, mut tokens, mut outcomes) = (vec![], vec![], vec![]);
            let (mut delays, mut errors, mut outputs) = (vec![], vec![], vec![]);
            for report in &request.reports {
                ids.push(to_sql_int(report.id));
                tokens.push(to_sql_int(report.token));
                outcomes.push(report.outcome as i32);
                delays.push(to_sql_int(report.delay));
                errors.push(report.error.as_bytes());
                outputs.push(&report.output[..]);
            }

            let held: Vec<_> = request.held.iter().copied().map(to_sql_int).collect();

            let sql = "CALL patterns.job_exchange1($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15, $16, $17,
                $18, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL, NULL)";
            let values: [Value<'_>; 16] = [
                (&to_sql_int(request.worker), Type::INT8),
                (&to_sql_int(request.token), Type::INT8),
                (&(request.free as i32), Type::INT4),
                (&(request.ahead as i32), Type::INT4),
                (&request.takes_last_chance, Type::BOOL),
                (&to_sql_int(request.lease), Type::INT8),
                (&to_int(request.max_crashes), Type::INT4),
                (&to_sql_int(request.keep), Type::INT8),
                (&to_sql_int(request.horizon), Type::INT8),
                (&held, Type::INT8_ARRAY),
                (&ids, Type::INT8_ARRAY),
                (&tokens, Type::INT8_ARRAY),
                (&outcomes, Type::INT4_ARRAY),
                (&delays, Type::INT8_ARRAY),
                (&errors, Type::BYTEA_ARRAY),
                (&outputs, Type::BYTEA_ARRAY),
            ];
            let postgres = for_leases(self.postgres());
            parse_reply(&self.call(&postgres, "exchange", sql, &values).await?)
        })
    }

    fn command(&self, command: Command) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move { self.operate("change", command.parts()).await })
    }

    fn offer(&self, offers: Vec<Offer>) -> BoxFuture<'_, Result<(u64, Vec<Times>)>> {
        const OP: &str = "repeat";

        Box::pin(async move {
            let columns = Columns::new(offers.iter().map(|offer| &offer.job));
            let actions: Vec<_> = offers.iter().map(|offer| offer.action as i32).collect();
            let times: Vec<_> = offers.iter().map(|offer| to_sql_int(offer.time)).collect();
            let nexts: Vec<_> = offers.iter().map(|offer| to_sql_int(offer.next)).collect();
            let others: [Value<'_>; 3] = [
                (&actions, Type::INT4_ARRAY),
                (&times, Type::INT8_ARRAY),
                (&nexts, Type::INT8_ARRAY),
            ];

            let sql = "SELECT * FROM patterns.job_offer1($1, $2, $3, $4, $5, $6, $7, $8, $9, $10, $11, $12, $13, $14, $15)";
            let rows = self
                .query(OP, sql, &[&columns.values()[..], &others].concat())
                .await?;
            if offers.iter().any(|offer| offer.time > 0) {
                self.ringer.ring(None);
            }

            let row = only_row(OP, rows)?;
            let times = numbers(OP, &row, 1)?.into_iter().zip(numbers(OP, &row, 2)?);
            let times = times.map(|(last, next)| Times { last, next });
            Ok((from_sql_int(column(OP, &row, 0)?), times.collect()))
        })
    }

    fn read(&self, query: Query) -> BoxFuture<'_, Result<(u64, Vec<Stored>)>> {
        Box::pin(async move {
            if let Query::Job(_) = query
                && let (now, jobs, false) = self.select(&query).await?
            {
                return Ok((now, jobs));
            }

            self.sort("status").await?;
            let (now, jobs, _) = self.select(&query).await?;
            Ok((now, jobs))
        })
    }

    fn summary(&self, limit: u64) -> BoxFuture<'_, Result<Summary>> {
        const OP: &str = "counts";

        Box::pin(async move {
            self.sort(OP).await?;
            let sql = "SELECT * FROM patterns.job_summary1($1, patterns.job_now1(), $2)";
            let rows = self.query(OP, sql, &[(&to_sql_int(limit), Type::INT8)]).await?;

            let mut summary = Summary::default();
            for row in &rows {
                let number = |index| column(OP, row, index).map(from_sql_int);
                (summary.now, summary.is_paused, summary.active_at) =
                    (number(0)?, column(OP, row, 1)?, number(2)?);
                summary.resumed_at = number(8)?;
                summary.lanes.push(LaneSummary {
                    lane: column::<i32>(OP, row, 3)? as u8,
                    passed: number(4)?,
                    future: number(5)?,
                    first_turn: number(6)?,
                    first_due: number(7)?,
                });
            }
            Ok(summary)
        })
    }

    fn subscribe(&self, worker: u64, bells: Arc<Bells>) -> Result<Box<dyn Subscription>> {
        Ok(Box::new(Subscribed {
            _for_leases: for_leases(self.postgres()),
            listening: listen(self.postgres(), worker.to_string(), move || {
                bells.jobs.notify_one();
            })?,
        }))
    }

    fn health(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(self.postgres().health())
    }

    fn remove(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async move {
            let sql = "WITH jobs AS (DELETE FROM patterns.job_rows1 WHERE kind = $1),
                    notes AS (DELETE FROM patterns.job_notes1 WHERE kind = $1),
                    schedules AS (DELETE FROM patterns.job_schedules1 WHERE kind = $1)
                DELETE FROM patterns.job_heads1 WHERE kind = $1";

            // Millions of rows take longer than a request may.
            let connection = self.postgres().connection().await?;
            let values: [Value<'_>; 1] = [(&&*self.name, Type::TEXT)];
            self.postgres()
                .query_in(&*connection, "remove", sql, &values)
                .await?;
            drop(connection);

            self.open_stream().await?.remove().await
        })
    }

    fn legacy(&self) -> Option<&dyn Legacy> {
        Some(self)
    }
}

impl Subscription for Subscribed {
    fn poll_interval(&self) -> Duration {
        if self.listening.is_live() {
            POLL_INTERVAL
        } else {
            DEAF_POLL_INTERVAL
        }
    }
}

/// Parses the result of `job_exchange1`.
fn parse_reply(row: &Row) -> Result<Reply> {
    const OP: &str = "exchange";

    let (ids, dues) = (numbers(OP, row, 6)?, numbers(OP, row, 7)?);
    let counts = |index| list::<i32>(OP, row, index);
    let (attempts, failures, postponements, misreads) = (counts(8)?, counts(9)?, counts(10)?, counts(11)?);
    let last_chances = list::<bool>(OP, row, 12)?;
    let bytes = |index| list::<&[u8]>(OP, row, index);
    let (keys, payloads, encoded_headers) = (bytes(13)?, bytes(14)?, bytes(15)?);

    let claim = |index: usize| {
        let copy = |column: &[&[u8]]| column.get(index).copied().map(Bytes::copy_from_slice);
        let count = |column: &[i32]| column.get(index).copied().map(i32::cast_unsigned);
        let record = Record::new(copy(&payloads)?).with_key(copy(&keys)?);

        Some(Claim {
            id: *ids.get(index)?,
            record: with_due(
                headers::decode(record, &copy(&encoded_headers)?),
                *dues.get(index)?,
            ),
            attempts: count(&attempts)?,
            failures: count(&failures)?,
            postponements: count(&postponements)?,
            misreads: count(&misreads)?,
            is_last_chance: *last_chances.get(index)?,
        })
    };
    let claims: Option<_> = (0..ids.len()).map(claim).collect();

    Ok(Reply {
        now: from_sql_int(column(OP, row, 0)?),
        next_due: from_sql_int(column(OP, row, 1)?),
        has_more: column(OP, row, 2)?,
        needs_horizon: column(OP, row, 3)?,
        renewed: numbers(OP, row, 4)?,
        died: numbers(OP, row, 5)?,
        claims: claims.ok_or_else(|| Error::unexpected_reply(BACKEND, OP))?,
    })
}

fn only_row(op: &'static str, mut rows: Vec<Row>) -> Result<Row> {
    rows.pop().ok_or_else(|| Error::unexpected_reply(BACKEND, op))
}

/// Reads an array, which is empty if it is `NULL`.
fn list<'a, T: FromSql<'a>>(op: &'static str, row: &'a Row, index: usize) -> Result<Vec<T>> {
    column::<Option<_>>(op, row, index).map(Option::unwrap_or_default)
}

fn numbers(op: &'static str, row: &Row, index: usize) -> Result<Vec<u64>> {
    Ok(list(op, row, index)?.into_iter().map(from_sql_int).collect())
}

fn to_int(count: u32) -> i32 {
    count.try_into().unwrap_or(i32::MAX)
}
