//! Stores a job in a transaction of the caller, as a timer or as a [pending](crate::postgres::enqueue) record.

use std::sync::Arc;

#[cfg(feature = "tokio-postgres-0_7")]
use backends::{__private::postgres::tokio_postgres::GenericClient, __private::transaction::Native};
use backends::{
    __private::{
        excerpt,
        postgres::{Value, column, shard_of, tokio_postgres::types::Type},
        transaction::Session,
    },
    BoxFuture, Error, ErrorKind, Postgres, Result,
};

use crate::{
    Record,
    postgres::{BACKEND, Inner, PARTITIONS, to_sql_int},
    spread::Spread,
    timers::{Request, TimedStream},
};

const OP: &str = "push";

/// An SQL expression that tells databases apart.
const DATABASE: &str = "concat(current_database(), ' ', extract(epoch FROM pg_postmaster_start_time()))";

#[cfg(feature = "tokio-postgres-0_7")]
impl<'a> crate::jobs::Push<'a> {
    /// Adds the job to a transaction of `tokio-postgres`. This is the twin of [`in_tx`](Self::in_tx). Requires the
    /// `tokio-postgres-0_7` feature.
    pub fn in_transaction(self, tx: &'a (impl GenericClient + Sync)) -> Self {
        self.in_session(Native(tx))
    }
}

/// A stream that a transaction finds by its name. It need not be open, because opening takes connections, and the callers'
/// transactions may hold all of them.
pub(crate) struct NamedStream {
    postgres: Postgres,
    name: Box<str>,
    spread: Spread,
}

impl NamedStream {
    pub(crate) fn new(postgres: Postgres, name: Box<str>) -> Self {
        let spread = Spread::default();
        spread.enable();
        Self {
            postgres,
            name,
            spread,
        }
    }

    /// Stores `record` in `tx`: as the timer of `request` if there is one and its condition holds, and else in the stream.
    /// Awaits `open` only if `tx` does not see the stream.
    pub(crate) async fn push_in(
        &self,
        tx: &mut impl Session,
        record: &Record,
        request: Option<&Request>,
        open: BoxFuture<'_, Result<Arc<TimedStream>>>,
    ) -> Result<()> {
        if self.try_push_in(tx, record, request, None).await? {
            return Ok(());
        }

        // The first push of a kind creates its stream, which a transaction with an older snapshot cannot see.
        let sql = format!("SELECT {DATABASE} FROM patterns.streams1 WHERE stream = $1");
        if let Some(timers) = &open.await?.postgres
            && let Some(row) = timers.stream.query(OP, &sql, &[]).await?.first()
        {
            let unseen = Some((&*timers.stream, column(OP, row, 0)?));
            if self.try_push_in(tx, record, request, unseen).await? {
                return Ok(());
            }
        }

        let name = excerpt(&self.name);
        let text = format!("the database of the transaction has no stream {name}");
        Err(Error::new(ErrorKind::Config, BACKEND, OP, text))
    }

    /// Returns whether it has found the stream. That is by its name, because its number may belong to another stream if
    /// the transaction is on the wrong database. The number of `unseen` counts only in the database that comes with it.
    async fn try_push_in(
        &self,
        tx: &mut impl Session,
        record: &Record,
        request: Option<&Request>,
        unseen: Option<(&Inner, &str)>,
    ) -> Result<bool> {
        let sql = format!(
            "SELECT 1 FROM (
                SELECT stream, partitions FROM patterns.streams1 WHERE name = $1
                UNION ALL SELECT $2, $3 WHERE $4 = {DATABASE} LIMIT 1
            ) s, patterns.stream_push1(s.stream, $5 % s.partitions, $6, $7, $8, $9, $10, $11)"
        );

        let (stream, database) = unseen.unzip();
        let key = record.key().map(|key| &key[..]);
        let hash = key.map_or_else(
            || self.spread.next(PARTITIONS),
            |key| Some(shard_of(key, u32::MAX)),
        );
        let values: [Value<'_>; 11] = [
            (&&*self.name, Type::TEXT),
            (&stream.map(|stream| stream.stream_id), Type::INT4),
            (&stream.map(|stream| stream.partitions.cast_signed()), Type::INT4),
            (&database, Type::TEXT),
            (&hash.unwrap_or(0).cast_signed(), Type::INT4),
            (&request.map(|request| &request.timer.id), Type::BYTEA),
            (&key, Type::BYTEA),
            (&&record.payload()[..], Type::BYTEA),
            (&request.map(|request| to_sql_int(request.timer.due)), Type::INT8),
            (&request.map(|request| to_sql_int(request.delay)), Type::INT8),
            (&request.map(|request| request.condition as i32), Type::INT4),
        ];
        Ok(!tx.query(&self.postgres, OP, &sql, &values).await?.is_empty())
    }
}
