//! The stream and the timers in which 0.2 keeps a kind of job, for their [import](crate::jobs::import).

use std::{sync::Arc, time::Duration};

use backends::{
    __private::postgres::{
        column,
        tokio_postgres::{Row, types::Type},
    },
    BoxFuture, Error, Result,
};

use super::{PostgresJobs, only_row};
use crate::{
    Record, SharedStream,
    backend::Assignor,
    jobs::{
        GROUP,
        import::{IMPORT_LEASE, Legacy, Probe, Spread, Timer},
    },
    postgres::{BACKEND, HAS_TIMERS, PostgresStream, from_sql_int, to_sql_int},
};

const OP: &str = "import";
/// Selects the timers of the kind `$1`.
const TIMERS: &str =
    "FROM patterns.stream_timers1 WHERE stream = (SELECT stream FROM patterns.streams1 WHERE name = $1)";

impl PostgresJobs {
    /// This also creates the stream, so that `stream_append1` can add jobs of a new kind.
    pub(super) async fn open_stream(&self) -> Result<&PostgresStream> {
        let open = || Box::pin(PostgresStream::open(self.postgres().clone(), &self.name));
        self.stream.get_or_try_init(open).await
    }
}

impl Legacy for PostgresJobs {
    fn probe(&self) -> BoxFuture<'_, Result<Option<Probe>>> {
        Box::pin(async move {
            let stream = self.open_stream().await?;
            let row = only_row(
                OP,
                self.query(OP, "SELECT * FROM patterns.job_probe1($1)", &[])
                    .await?,
            )?;
            let mut probe = Probe {
                now: from_sql_int(column(OP, &row, 0)?),
                has_timers: column(OP, &row, 3)?,
                ..Probe::default()
            };

            if let Some(members) = column(OP, &row, 1)? {
                let members =
                    Assignor::decode(members).ok_or_else(|| Error::unexpected_reply(BACKEND, OP))?;
                for lease in members.lease_lengths(probe.now / 1_000) {
                    match Duration::from_millis(lease) {
                        IMPORT_LEASE => probe.importers += 1,
                        _ => probe.old_workers += 1,
                    }
                }
            }
            if column(OP, &row, 2)? {
                (probe.records, probe.spread) = count_records(stream).await?;
            }
            Ok(Some(probe))
        })
    }

    fn stream(&self) -> BoxFuture<'_, Result<SharedStream>> {
        Box::pin(async move { Ok(Arc::new(self.open_stream().await?.clone()) as _) })
    }

    fn idle_interval(&self) -> Duration {
        Duration::from_secs(2)
    }

    fn import_timers(&self, cutoff: u64) -> BoxFuture<'_, Result<Option<u64>>> {
        Box::pin(async move {
            let sql = "SELECT patterns.job_import_timers1($1, $2)";
            let row = only_row(
                OP,
                self.query(OP, sql, &[(&to_sql_int(cutoff), Type::INT8)]).await?,
            )?;
            self.ringer.ring(None);
            Ok(column::<Option<i64>>(OP, &row, 0)?.map(from_sql_int))
        })
    }

    fn schedule_timers(&self) -> BoxFuture<'_, Result<Vec<Timer>>> {
        Box::pin(async move {
            if self.postgres().query(OP, HAS_TIMERS, &[]).await?.is_empty() {
                return Ok(Vec::new());
            }

            let sql = format!("SELECT id, due, key {TIMERS} AND id >= 's' AND id < 't'");
            let timer = |row: &Row| {
                Ok(Timer {
                    id: column(OP, row, 0)?,
                    due: from_sql_int(column(OP, row, 1)?),
                    record: Record::new("")
                        .with_key(column::<Option<Vec<u8>>>(OP, row, 2)?.unwrap_or_default()),
                })
            };
            self.query(OP, &sql, &[]).await?.iter().map(timer).collect()
        })
    }

    fn count_timers(&self, now: u64) -> BoxFuture<'_, Result<(u64, u64)>> {
        Box::pin(async move {
            let sql = format!(
                "SELECT count(*) FILTER (WHERE due <= $2), count(*) FILTER (WHERE due > $2) {TIMERS} AND substr(id, 1, 1) <> 's'"
            );
            let row = only_row(OP, self.query(OP, &sql, &[(&to_sql_int(now), Type::INT8)]).await?)?;
            Ok((
                from_sql_int(column(OP, &row, 0)?),
                from_sql_int(column(OP, &row, 1)?),
            ))
        })
    }
}

/// Counts the records that the workers' group has not handled.
async fn count_records(PostgresStream(stream): &PostgresStream) -> Result<(u64, Spread)> {
    let Some(backlog) = stream.backlogs(OP).await?.remove(GROUP) else {
        // The group would get all records, and any partition may have them.
        let records = stream.count_records(OP).await?;
        let counts = (0..stream.partitions).map(|partition| (partition, records));
        return Ok((records, Spread::new(counts)));
    };

    let spans = backlog.spans.into_iter();
    let counts = spans.map(|(partition, span)| (partition, span.end.1.saturating_sub(span.start.1)));
    Ok((backlog.records, Spread::new(counts)))
}
