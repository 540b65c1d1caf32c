//! Stores records in a transaction of the caller without locking their partitions.
//!
//! The records are *pending*: they get their positions after the commit, from the next fetch or append.

#[cfg(feature = "tokio-postgres-0_7")]
use backends::{__private::postgres::tokio_postgres::GenericClient, __private::transaction::Native};
use backends::{
    __private::{
        excerpt,
        postgres::{shard_of, tokio_postgres::types::Type},
        transaction::{Session, column},
    },
    Error, ErrorKind, Result,
    transaction::Transaction,
};

use super::{BACKEND, Inner, PostgresStream, append::Batch};
use crate::Record;

const OP: &str = "enqueue";

/// Returns the id of the transaction if the stream exists. The stream is found by its name, because its number may belong to
/// another one if the transaction is on the wrong database. Nothing is read from `stream_pending2`, so a producer needs only
/// `INSERT`.
const ENQUEUE: &str = "WITH target AS (SELECT stream, partitions FROM patterns.streams1 WHERE name = $1),
    added AS (
        INSERT INTO patterns.stream_pending2 (stream, partition, key, payload, headers)
        SELECT t.stream, r.hash % t.partitions, r.key, r.payload, r.headers
        FROM target t, unnest($2, $3, $4, $5) WITH ORDINALITY r (hash, key, payload, headers, place) ORDER BY r.place
    )
    SELECT pg_current_xact_id()::text::bigint FROM target";
/// Takes the place of [`ENQUEUE`] for no records. An empty insert would lock the table without giving the transaction an
/// id, and [consumers](super::cursor) cannot watch such a writer.
const FIND: &str = "SELECT stream FROM patterns.streams1 WHERE name = $1";

impl PostgresStream {
    /// Adds records to a transaction of `sqlx` or [another driver](Transaction), so that your rows and the records are
    /// committed together. Use this for a transactional outbox.
    ///
    /// The call is a single `INSERT` and locks no partition. It never waits for another transaction, and a stalled
    /// transaction delays nobody else's records. You can call it at any point of a transaction, any number of times,
    /// and at any isolation level.
    ///
    /// ```no_run
    /// # #[cfg(feature = "sqlx-0_9")] mod example {
    /// # use backends::__private::transaction::sqlx;
    /// use streams::{HandlerResult, PostgresStream, Record};
    ///
    /// async fn order(pool: &sqlx::PgPool, jobs: &PostgresStream) -> HandlerResult {
    ///     let mut tx = pool.begin().await?;
    ///     sqlx::query("INSERT INTO orders (id) VALUES (7)").execute(&mut *tx).await?;
    ///     jobs.enqueue_tx(&mut tx, &[Record::new("send a receipt").with_key("order-7")]).await?;
    ///     Ok(tx.commit().await?)
    /// }
    /// # }
    /// ```
    ///
    /// If any code in the transaction may ignore an SQL error, call [`verify_tx`](backends::Postgres::verify_tx) before
    /// you commit. Otherwise `commit` returns `Ok` although it has rolled the records back.
    ///
    /// # Order and ids
    ///
    /// A record goes to the same partition as with [`append`](crate::Stream::append), and keeps its headers and its
    /// maximum age. Records with the same key keep their order within a transaction. To order them across concurrent
    /// transactions, first update or lock the row that the key stands for.
    ///
    /// The records get their ids after the commit, when a consumer fetches them or an append reaches their partition.
    /// Until then, they are listed with [provisional](crate::EntryId::is_pending) ids.
    ///
    /// [`append_tx`](Self::append_tx) is the better choice if you need the ids before the commit, or if the stream
    /// often has no running consumer. In that case enqueued records pile up, which can slow down the appends of all
    /// streams in the schema.
    ///
    /// While an old snapshot is open, as during `pg_dump`, the server keeps a deleted row for each enqueued record. A
    /// consumer reads them only when it starts and every ten minutes. Each append to the same stream reads them all,
    /// so do not mix the two calls on a busy stream.
    ///
    /// # Permissions
    ///
    /// Once the stream exists, a role can open it and enqueue with only these grants, so it cannot read any records:
    ///
    /// ```sql
    /// GRANT USAGE ON SCHEMA patterns TO producer;
    /// GRANT SELECT ON patterns.format1, patterns.streams1 TO producer;
    /// GRANT INSERT ON patterns.stream_pending2 TO producer;
    /// ```
    ///
    /// # Errors
    ///
    /// Returns [`Config`](ErrorKind::Config) if a permission is missing, or if the transaction sees no stream with this
    /// name, for example because it is on another database. Returns [`Closed`](ErrorKind::Closed) if the stream is
    /// closed. Errors of the connection and the server are passed on. After any error, roll the transaction back.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, roll the transaction back.
    pub async fn enqueue_tx(&self, tx: &mut impl Transaction, records: &[Record]) -> Result<()> {
        self.0.enqueue(tx, records).await
    }

    /// Adds records to a transaction of `tokio-postgres`, so that your rows and the records are committed together.
    /// This is the twin of [`enqueue_tx`](Self::enqueue_tx), which describes the order and the permissions.
    ///
    /// If any code in the transaction may ignore an SQL error, call [`verify_in`](backends::Postgres::verify_in) before
    /// you commit. Otherwise `commit` returns `Ok` although it has rolled the records back.
    ///
    /// # Errors
    ///
    /// The same as [`enqueue_tx`](Self::enqueue_tx).
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, roll the transaction back.
    #[cfg(feature = "tokio-postgres-0_7")]
    pub async fn enqueue_in(&self, tx: &(impl GenericClient + Sync), records: &[Record]) -> Result<()> {
        self.0.enqueue(&mut Native(tx), records).await
    }
}

impl Inner {
    async fn enqueue(&self, tx: &mut impl Session, records: &[Record]) -> Result<()> {
        self.check_open(OP)?;

        // The batch gets whole hashes, and the server reduces them to partitions. The stream may have been created
        // again with fewer partitions, and nobody would read a record outside of them.
        let mut keyless_turn = None;
        let mut batch = Batch::default();
        for record in records {
            let hash = match record.key() {
                Some(key) => shard_of(key, u32::MAX),
                None => *keyless_turn.get_or_insert_with(|| self.next_turn()),
            };
            batch.push(hash.cast_signed(), record);
        }

        let name = &*self.name;
        let mut values = batch.values(&self.stream_id);
        values[0] = (&name, Type::TEXT);

        let (sql, values) = if records.is_empty() {
            (FIND, &values[..1])
        } else {
            (ENQUEUE, &values[..])
        };
        let rows = tx.query(&self.postgres, OP, sql, values).await?;
        let Some(row) = rows.first() else {
            let text = format!("the database of the transaction has no stream {}", excerpt(name));
            return Err(Error::new(ErrorKind::Config, BACKEND, OP, text));
        };

        if !records.is_empty() {
            self.ringer.ring(Some(column(OP, row, 0)?));
        }
        Ok(())
    }
}
