//! [Timers](crate::timers) in PostgreSQL. `timers1.sql` defines their table and functions, in a migration that only jobs
//! need.
//!
//! Other processes do not announce their timers. So a worker polls for them, with one statement for all its streams.

use std::{sync::Arc, time::Duration};

use backends::{
    __private::postgres::{
        Value, catch_up_sequence, column, migration, query_prepared,
        tokio_postgres::{Row, types::Type},
    },
    Error, Postgres, Result,
};
use bytes::Bytes;
use tokio::time::sleep;

use super::{BACKEND, HAS_TIMERS, Inner, PostgresStream, from_sql_int, to_sql_int};
use crate::{
    Record,
    backend::BoxFuture,
    notifier::Notifier,
    timers::{Condition, MAX_MOVED, Moved, Request, Timer, TimerCounts, Timers, to_micros, unique_id},
};

mod set;
mod transaction;

use set::Setter;
pub(crate) use transaction::NamedStream;

/// Released entries never change.
const MIGRATIONS: &[&str] = &[include_str!("timers1.sql")];

const POLL_INTERVAL: Duration = Duration::from_millis(400);
/// The polls find all timers, so a mover wakes by itself only to repeat its offers.
const MAX_PAUSE: Duration = Duration::from_secs(30);

pub(crate) struct PostgresTimers {
    stream: Arc<Inner>,
    setter: Arc<Setter>,
    changes: Arc<Notifier>,
}

impl PostgresTimers {
    /// Creates the tables of streams and timers.
    pub(crate) async fn migrate(postgres: &Postgres) -> Result<()> {
        postgres.migrate("streams", super::MIGRATIONS).await?;
        postgres.migrate("timers", MIGRATIONS).await?;
        // A transaction can add a pending record before any stream is opened.
        catch_up_sequence(postgres, "patterns.stream_pending2", "id", None).await
    }

    /// The SQL of [`migrate`](Self::migrate).
    pub(crate) fn migration(schema: &str) -> String {
        PostgresStream::migration(schema) + &migration(schema, "timers", MIGRATIONS)
    }

    /// Whether the database has the table.
    pub(crate) async fn exist(postgres: &Postgres) -> Result<bool> {
        Ok(!postgres.query("open", HAS_TIMERS, &[]).await?.is_empty())
    }

    pub(crate) fn new(stream: &PostgresStream) -> Self {
        stream.0.spread.enable();
        Self {
            stream: Arc::clone(&stream.0),
            setter: Arc::new(Setter::new(Arc::clone(&stream.0))),
            changes: Arc::default(),
        }
    }

    /// Signals a change for each of `all` that has a timer which is due before the next poll. They have to be in one
    /// database. Never returns, unless there are none.
    pub(crate) async fn poll(all: Vec<Arc<Self>>) {
        let Some(first) = all.first() else { return };
        let sql =
            "SELECT s FROM unnest($1) s WHERE patterns.stream_first_due1(s) <= patterns.stream_now1() + $2";
        let streams: Vec<i32> = all.iter().map(|timers| timers.stream.stream_id).collect();
        let horizon = to_sql_int(to_micros(POLL_INTERVAL));

        loop {
            sleep(POLL_INTERVAL).await;
            let values: [Value<'_>; 2] = [(&streams, Type::INT4_ARRAY), (&horizon, Type::INT8)];
            let rows = query_prepared(&first.stream.postgres, "move", sql, &values).await;
            let due: Result<Vec<i32>> =
                rows.and_then(|rows| rows.iter().map(|row| column("move", row, 0)).collect());

            // After an error, each mover tries by itself, and reports what it meets.
            let due = due.as_ref().unwrap_or(&streams);
            for timers in all.iter().filter(|timers| due.contains(&timers.stream.stream_id)) {
                timers.changes.notify();
            }
        }
    }

    /// Runs a statement that is safe to repeat, and returns its only row. Its first argument is the number of the stream.
    async fn query_one(&self, op: &'static str, sql: &str, other_values: &[Value<'_>]) -> Result<Row> {
        self.stream.check_open(op)?;
        let rows = self.stream.query_prepared(op, sql, other_values).await;
        let row = rows.map_err(Error::mark_idempotent)?.pop();
        row.ok_or_else(|| Error::unexpected_reply(BACKEND, op))
    }

    async fn offer(&self, Timer { id, due, record }: Timer) -> Result<Option<u64>> {
        let values: [Value<'_>; 5] = [
            (&self.stream.partition_of(&record).unwrap_or(0), Type::INT4),
            (&id, Type::BYTEA),
            (&record.key().map(|key| &key[..]), Type::BYTEA),
            (&&record.payload()[..], Type::BYTEA),
            (&to_sql_int(due), Type::INT8),
        ];

        let sql = "SELECT patterns.stream_offer_timer1($1, $2, $3, $4, $5, $6)";
        let row = self.query_one("repeat", sql, &values).await?;
        Ok(column::<Option<i64>>("repeat", &row, 0)?.map(from_sql_int))
    }
}

impl Timers for PostgresTimers {
    fn set(&self, request: Request) -> BoxFuture<'_, Result<Option<u64>>> {
        Box::pin(async move {
            if request.condition == Condition::IfEarlier {
                return self.offer(request.timer).await;
            }

            let stored = self.setter.set(request).await?;
            if stored.is_some_and(|(_, delay)| delay < POLL_INTERVAL) {
                self.changes.notify();
            }
            Ok(stored.map(|(due, _)| due))
        })
    }

    fn cancel<'a>(&'a self, key: &'a str) -> BoxFuture<'a, Result<bool>> {
        Box::pin(async move {
            self.stream.check_open("cancel")?;
            let sql = "DELETE FROM patterns.stream_timers1 WHERE stream = $1 AND id = $2 RETURNING due";
            let values: [Value<'_>; 1] = [(&unique_id(key), Type::BYTEA)];
            let deleted = self.stream.query_prepared("cancel", sql, &values).await?;
            Ok(!deleted.is_empty())
        })
    }

    fn move_due(&self) -> BoxFuture<'_, Result<Moved>> {
        Box::pin(async move {
            let sql = "SELECT moved, server_time, next_due FROM patterns.stream_move_timers1($1, $2)";
            let row = self
                .query_one("move", sql, &[(&(MAX_MOVED as i32), Type::INT4)])
                .await?;

            let count = from_sql_int(column("move", &row, 0)?);
            if count > 0 {
                self.stream.telemetry.count_appended(count);
                self.stream.notifier.notify();
            }
            Ok(Moved {
                count,
                now: from_sql_int(column("move", &row, 1)?),
                next_due: column::<Option<i64>>("move", &row, 2)?.map(from_sql_int),
                failure: None,
            })
        })
    }

    fn count(&self) -> BoxFuture<'_, Result<TimerCounts>> {
        Box::pin(async move {
            let sql = "SELECT count(*), count(*) FILTER (WHERE due <= (SELECT patterns.stream_now1()))
                FROM patterns.stream_timers1 WHERE stream = $1";
            let row = self.query_one("counts", sql, &[]).await?;

            Ok(TimerCounts {
                all: from_sql_int(column("counts", &row, 0)?),
                due: from_sql_int(column("counts", &row, 1)?),
            })
        })
    }

    fn list(&self, limit: usize) -> BoxFuture<'_, Result<(u64, Vec<Timer>)>> {
        const OP: &str = "scheduled";

        Box::pin(async move {
            self.stream.check_open(OP)?;
            // Without timers, there is one row with only the time.
            let sql = "SELECT server_time, t.* FROM patterns.stream_now1() server_time LEFT JOIN (
                    SELECT id, due, key, payload FROM patterns.stream_timers1 WHERE stream = $1 ORDER BY due, id LIMIT $2
                ) t ON true ORDER BY t.due, t.id";
            let values: [Value<'_>; 1] = [(&to_sql_int(limit as u64), Type::INT8)];
            let rows = self.stream.query_prepared(OP, sql, &values).await;

            let mut now = 0;
            let mut timers = Vec::new();
            for row in rows.map_err(Error::mark_idempotent)? {
                now = from_sql_int(column(OP, &row, 0)?);
                let Some(id) = column(OP, &row, 1)? else { break };

                let key: Option<Vec<u8>> = column(OP, &row, 3)?;
                let record = Record::new(Bytes::copy_from_slice(column(OP, &row, 4)?));
                timers.push(Timer {
                    id,
                    due: from_sql_int(column(OP, &row, 2)?),
                    record: record.with_key(key.unwrap_or_default()),
                });
            }
            Ok((now, timers))
        })
    }

    fn changes(&self) -> Result<(Arc<Notifier>, Duration)> {
        Ok((Arc::clone(&self.changes), MAX_PAUSE))
    }
}
