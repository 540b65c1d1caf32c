//! A queue and its recipients in PostgreSQL.
//!
//! `notice_queues1` has a row for each queue, with its lease. `notice_values1` has the values of all queues,
//! by queue, kind and key. `postgres/notices1.sql` creates both, and the functions that change them;
//! `server.rs` describes the values.

use std::{
    sync::atomic::{AtomicI32, AtomicI64, Ordering},
    time::Duration,
};

use backends::{
    __private::postgres::{
        Value, catch_up_sequence, column, migration, query_prepared,
        tokio_postgres::{Row, types::Type},
    },
    Error, ErrorKind, Postgres, Result,
};

use super::{
    batch::{Key, WriteBatch},
    loaded::{LoadedValues, decode_named_value},
    storage::{self, Ownership, QueueStorage},
};
use crate::provider::BoxFuture;

const BACKEND: &str = "postgres";

/// The tables and functions. Released entries never change.
const STEPS: &[&str] = &[include_str!("postgres/notices1.sql")];

#[derive(Debug)]
pub(super) struct PostgresStorage {
    postgres: Postgres,
    name: Box<str>,
    /// The name of this process in the lease, which no other process has.
    holder: String,
    /// The number of the queue in `notice_queues1`, once it was claimed; 0 before.
    queue_number: AtomicI32,
    /// The number of the last write. A write that was given up may still reach the server, which tells by its
    /// number that it must not undo later ones.
    last_write: AtomicI64,
}

impl PostgresStorage {
    pub(super) fn new(postgres: Postgres, name: &str) -> Self {
        Self {
            postgres,
            name: name.into(),
            holder: storage::new_holder_name(),
            queue_number: AtomicI32::new(0),
            last_write: AtomicI64::new(0),
        }
    }

    /// The SQL that creates the tables and functions in `schema`.
    pub(super) fn migration(schema: &str) -> String {
        migration(schema, "notification", STEPS)
    }

    /// Runs a statement whose first argument is the number of the queue.
    async fn query_queue(&self, op: &'static str, sql: &str, other_values: &[Value<'_>]) -> Result<Vec<Row>> {
        let number = self.queue_number.load(Ordering::Relaxed);
        let first_value: [Value<'_>; 1] = [(&number, Type::INT4)];
        query_prepared(&self.postgres, op, sql, &[&first_value, other_values].concat()).await
    }

    /// Adds a row of the query in `load`.
    fn load_row(&self, row: &Row, loaded: &mut LoadedValues) -> Result<()> {
        // The columns are the kind, the shortened key (which only paging needs), the full key and the value.
        // A negative kind becomes `usize::MAX`, which `add` refuses like any unknown kind.
        let kind = usize::try_from(column::<i32>("open", row, 0)?).unwrap_or(usize::MAX);
        let full_key = column("open", row, 2)?;
        let value = column("open", row, 3)?;

        loaded.add(kind, full_key, Some(value)).ok_or_else(|| {
            let text = format!(
                "the queue {} has a value that this version cannot read",
                self.name
            );
            Error::new(ErrorKind::Corrupt, BACKEND, "open", text)
        })
    }

    fn next_write_number(&self) -> i64 {
        self.last_write.fetch_add(1, Ordering::Relaxed) + 1
    }
}

fn millis(lease: Duration) -> i64 {
    i64::try_from(lease.as_millis()).unwrap_or(i64::MAX)
}

impl QueueStorage for PostgresStorage {
    fn backend(&self) -> &'static str {
        BACKEND
    }

    fn max_value_bytes(&self) -> usize {
        16 << 20
    }

    fn claim(&self, lease: Duration) -> BoxFuture<'_, Result<bool>> {
        Box::pin(async move {
            self.postgres.migrate("notification", STEPS).await?;
            catch_up_sequence(&self.postgres, "patterns.notice_queues1", "queue", None).await?;

            let sql = "SELECT patterns.notice_claim1($1, $2, $3, $4)";

            let values: [Value<'_>; 4] = [
                (&self.name, Type::TEXT),
                (&self.holder, Type::TEXT),
                (&millis(lease), Type::INT8),
                (&self.next_write_number(), Type::INT8),
            ];

            let rows = self.postgres.query("open", sql, &values).await?;
            let row = rows
                .first()
                .ok_or_else(|| Error::unexpected_reply(BACKEND, "open"))?;
            // The function returns NULL if another process holds the lease.
            let queue: Option<i32> = column("open", row, 0)?;
            self.queue_number
                .store(queue.unwrap_or_default(), Ordering::Relaxed);
            Ok(queue.is_some())
        })
    }

    fn holder(&self) -> BoxFuture<'_, Result<Option<String>>> {
        Box::pin(async {
            let sql = "SELECT holder FROM patterns.notice_queues1 WHERE name = $1";
            let rows = self
                .postgres
                .query("open", sql, &[(&self.name, Type::TEXT)])
                .await
                .map_err(Error::mark_idempotent)?;

            match rows.first() {
                Some(row) => column("open", row, 0),
                None => Ok(None),
            }
        })
    }

    fn peek<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<Option<Box<[u8]>>>> {
        Box::pin(async move {
            self.postgres.migrate("notification", STEPS).await?;

            let sql = "SELECT value FROM patterns.notice_values1
                WHERE queue = (SELECT queue FROM patterns.notice_queues1 WHERE name = $1)
                    AND kind = $2 AND key = patterns.notice_key1($3)";
            let values: [Value<'_>; 3] = [
                (&self.name, Type::TEXT),
                (&(Key::Secret(name.into()).kind() as i32), Type::INT4),
                (&name.as_bytes(), Type::BYTEA),
            ];
            let rows = self.postgres.query("peek", sql, &values).await;
            let rows = rows.map_err(Error::mark_idempotent)?;

            let decode = |row| decode_named_value(BACKEND, column("peek", row, 0)?);
            rows.first().map(decode).transpose()
        })
    }

    fn load(&self) -> BoxFuture<'_, Result<LoadedValues>> {
        const PAGE_SIZE: usize = 1_000;

        Box::pin(async {
            let mut loaded = LoadedValues::default();
            // Each page begins after the last row of the one before. Kinds count from 0, so -1 is before all.
            let mut last_kind = -1;
            let mut last_key = Vec::<u8>::new();
            // `key` is shortened if it is too long for the index; `whole` has all of it then.
            let sql = format!(
                "SELECT kind, key, coalesce(whole, key), value FROM patterns.notice_values1
                 WHERE queue = $1 AND (kind, key) > ($2, $3) ORDER BY kind, key LIMIT {PAGE_SIZE}"
            );

            loop {
                let values: [Value<'_>; 2] = [(&last_kind, Type::INT4), (&last_key, Type::BYTEA)];
                let rows = self
                    .query_queue("open", &sql, &values)
                    .await
                    .map_err(Error::mark_idempotent)?;
                for row in &rows {
                    self.load_row(row, &mut loaded)?;
                }

                // A page that is not full is the last one.
                let Some(last) = rows.get(PAGE_SIZE - 1) else {
                    return Ok(loaded);
                };
                last_kind = column("open", last, 0)?;
                last_key = column("open", last, 1)?;
            }
        })
    }

    fn write<'a>(&'a self, batch: &'a WriteBatch, lease: Duration) -> BoxFuture<'a, Result<Ownership>> {
        Box::pin(async move {
            // The function takes the batch as parallel arrays.
            let mut removed_kinds = Vec::new();
            let mut removed_keys = Vec::new();
            let mut set_kinds = Vec::new();
            let mut set_keys = Vec::new();
            let mut set_values = Vec::new();

            for (key, value) in batch.iter() {
                let kind = key.kind() as i32;
                let text = key.to_string().into_bytes();

                if let Some(value) = value {
                    set_kinds.push(kind);
                    set_keys.push(text);
                    set_values.push(value);
                } else {
                    removed_kinds.push(kind);
                    removed_keys.push(text);
                }
            }

            let values: [Value<'_>; 8] = [
                (&self.holder, Type::TEXT),
                (&millis(lease), Type::INT8),
                (&self.next_write_number(), Type::INT8),
                (&removed_kinds, Type::INT4_ARRAY),
                (&removed_keys, Type::BYTEA_ARRAY),
                (&set_kinds, Type::INT4_ARRAY),
                (&set_keys, Type::BYTEA_ARRAY),
                (&set_values, Type::BYTEA_ARRAY),
            ];

            let sql = "SELECT patterns.notice_write1($1, $2, $3, $4, $5, $6, $7, $8, $9)";
            let rows = self.query_queue("write", sql, &values).await?;

            let row = rows
                .first()
                .ok_or_else(|| Error::unexpected_reply(BACKEND, "write"))?;
            // The function returns whether this process still holds the lease.
            column("write", row, 0).map(Ownership::kept_if)
        })
    }

    fn release(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            // `heard` is when the holder last renewed its lease.
            let sql = "UPDATE patterns.notice_queues1 SET holder = NULL, heard = NULL WHERE queue = $1 AND holder = $2";
            self.query_queue("release", sql, &[(&self.holder, Type::TEXT)])
                .await
                .map(drop)
        })
    }

    fn remove(&self) -> BoxFuture<'_, Result<()>> {
        Box::pin(async {
            // Delete the values 10,000 at a time, so that each request ends within its timeout. `DELETE` has
            // no `LIMIT`, so the rows are selected by their physical address, `ctid`.
            let sql = "DELETE FROM patterns.notice_values1 WHERE ctid = ANY (ARRAY(
                    SELECT ctid FROM patterns.notice_values1 WHERE queue = $1 LIMIT 10000
                )) RETURNING 1";
            while !self.query_queue("remove", sql, &[]).await?.is_empty() {}

            let sql = "DELETE FROM patterns.notice_queues1 WHERE queue = $1";
            self.query_queue("remove", sql, &[]).await.map(drop)
        })
    }
}
