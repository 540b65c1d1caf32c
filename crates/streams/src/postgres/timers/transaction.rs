//! Stores a job in a transaction of the caller, as a timer or as a [pending](crate::postgres::enqueue) record.

#[cfg(feature = "tokio-postgres-0_7")]
use backends::{__private::transaction::Native, tokio_postgres_0_7::tokio_postgres::GenericClient};
use backends::{
    __private::{excerpt, transaction::Session},
    Error, ErrorKind, Result,
    tokio_postgres_0_7::{Value, column, shard_of, tokio_postgres::types::Type},
};

use super::PostgresTimers;
use crate::{
    Record,
    postgres::{BACKEND, to_sql_int},
    timers::Request,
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

impl PostgresTimers {
    /// Stores `record` in `tx`: as the timer of `request` if there is one and its condition holds, and else in the stream.
    pub(crate) async fn push_in(
        &self,
        tx: &mut impl Session,
        record: &Record,
        request: Option<&Request>,
    ) -> Result<()> {
        self.stream.check_open(OP)?;
        if self.try_push_in(tx, record, request, None).await? {
            return Ok(());
        }

        // The first push of a kind creates its stream, which a transaction with an older snapshot cannot see.
        let sql = format!("SELECT {DATABASE} FROM patterns.streams1 WHERE stream = $1");
        if let Some(row) = self.stream.query(OP, &sql, &[]).await?.first()
            && self.try_push_in(tx, record, request, column(OP, row, 0)?).await?
        {
            return Ok(());
        }

        let name = excerpt(&self.stream.name);
        let text = format!("the database of the transaction has no stream {name}");
        Err(Error::new(ErrorKind::Config, BACKEND, OP, text))
    }

    /// Returns whether it has found the stream. That is by its name, because its number may belong to another stream if
    /// the transaction is on the wrong database. The number counts only in `database`.
    async fn try_push_in(
        &self,
        tx: &mut impl Session,
        record: &Record,
        request: Option<&Request>,
        database: Option<&str>,
    ) -> Result<bool> {
        let sql = format!(
            "SELECT 1 FROM (
                SELECT stream, partitions FROM patterns.streams1 WHERE name = $1
                UNION ALL SELECT $2, $3 WHERE $4 = {DATABASE} LIMIT 1
            ) s, patterns.stream_push1(s.stream, $5 % s.partitions, $6, $7, $8, $9, $10, $11)"
        );

        let stream = &*self.stream;
        let key = record.key().map(|key| &key[..]);
        let hash = key.map_or_else(
            || stream.spread.next(stream.partitions),
            |key| Some(shard_of(key, u32::MAX)),
        );
        let values: [Value<'_>; 11] = [
            (&&*stream.name, Type::TEXT),
            (&stream.stream_id, Type::INT4),
            (&stream.partitions.cast_signed(), Type::INT4),
            (&database, Type::TEXT),
            (&hash.unwrap_or(0).cast_signed(), Type::INT4),
            (&request.map(|request| &request.timer.id), Type::BYTEA),
            (&key, Type::BYTEA),
            (&&record.payload()[..], Type::BYTEA),
            (&request.map(|request| to_sql_int(request.timer.due)), Type::INT8),
            (&request.map(|request| to_sql_int(request.delay)), Type::INT8),
            (&request.map(|request| request.condition as i32), Type::INT4),
        ];
        Ok(!tx.query(&stream.postgres, OP, &sql, &values).await?.is_empty())
    }
}
