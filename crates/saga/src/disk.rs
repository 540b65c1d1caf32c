//! A log in a local directory. Feature `disk`.
//!
//! Two SQLite tables hold all logs of the directory: `saga_heads` has a row for each saga, and
//! `saga_records` its records, in the order of `place`. The column `phase` is 0 for running, 1 for parked
//! (waiting for an operator) and 2 for ended. An append updates the head only if its epoch and its length are
//! the expected ones, so an earlier owner can no longer append.
//!
//! `place` counts the records of a saga from 0, and `length` is their number. The *epoch* grows with each new
//! owner. `until` is the end of the owner's lease, and `changed` the time of the last append, both in
//! microseconds since the Unix epoch. `saga_records.saga` refers to `saga_heads.number`.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
};

use backends::{
    __private::disk::rusqlite::{self, Connection, OptionalExtension, Row, params},
    Disk, Result,
};

use crate::{
    Head, ListFilter, Phase, SagaId, SagaLog,
    backend::{Append, Capability, Lease, Stored},
    store::{closed_error, sql_int, taken_over_error},
};

#[cfg_attr(
    not(feature = "rusqlite-0_39"),
    expect(unreachable_pub, dead_code, reason = "public with `rusqlite-0_39`")
)]
pub(crate) mod barrier;

const BACKEND: &str = "disk";

/// The schema, one entry for each migration. Released entries never change.
const MIGRATIONS: &[&str] = &["
    CREATE TABLE saga_heads (
        number INTEGER PRIMARY KEY,
        log TEXT NOT NULL,
        id TEXT NOT NULL,
        phase INTEGER NOT NULL,
        epoch INTEGER NOT NULL,
        length INTEGER NOT NULL,
        owner TEXT NOT NULL,
        until INTEGER NOT NULL,
        cancelled INTEGER NOT NULL,
        changed INTEGER NOT NULL,
        UNIQUE (log, id)
    ) STRICT;
    CREATE INDEX saga_open ON saga_heads (log, phase, id) WHERE phase < 2;
    CREATE INDEX saga_ended ON saga_heads (log, changed) WHERE phase = 2;
    CREATE TABLE saga_records (
        saga INTEGER NOT NULL,
        place INTEGER NOT NULL,
        record BLOB NOT NULL,
        PRIMARY KEY (saga, place)
    ) STRICT, WITHOUT ROWID;
    "];

const SELECT_HEAD: &str =
    "SELECT id, phase, epoch, length, owner, until, cancelled, changed, number FROM saga_heads";

/// A saga log in a local directory. Acknowledged records survive `kill -9` and a power cut.
///
/// Several processes can use the same directory. Concurrent writes share one disk sync. Clones share the log.
///
/// ```no_run
/// # async fn f() -> saga::Result<()> {
/// let disk = saga::connection::Disk::open("./data").await?;
/// let log = saga::DiskLog::open(disk, "orders").await?;
/// # Ok(())
/// # }
/// ```
#[derive(Clone)]
pub struct DiskLog {
    disk: Disk,
    name: Arc<str>,
    is_closed: Arc<AtomicBool>,
}

impl DiskLog {
    /// Opens the log `name`. Use a separate log for each kind of saga.
    ///
    /// Not cancel safe, but safe to retry.
    ///
    /// # Errors
    ///
    /// Returns [`Unsupported`](crate::ErrorKind::Unsupported) if a newer version of this crate has written to
    /// the directory, or an error from [`Disk`].
    pub async fn open(disk: Disk, name: &str) -> Result<Self> {
        disk.migrate("saga", MIGRATIONS).await?;
        Ok(Self {
            disk,
            name: name.into(),
            is_closed: Arc::default(),
        })
    }

    /// Returns the names of all non-empty saga logs in a directory. Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`open`](Self::open).
    pub async fn names(disk: &Disk) -> Result<Vec<String>> {
        // `DISTINCT` would read every saga. This jumps through the index from one log to the next.
        const NAMES: &str = "
            WITH RECURSIVE logs(name) AS (
                SELECT min(log) FROM saga_heads
                UNION ALL
                SELECT (SELECT min(log) FROM saga_heads WHERE log > name) FROM logs WHERE name IS NOT NULL
            )
            SELECT name FROM logs WHERE name IS NOT NULL ORDER BY name";

        disk.migrate("saga", MIGRATIONS).await?;
        disk.read("names", |connection| {
            let mut names = connection.prepare_cached(NAMES)?;
            names.query_map([], |row| row.get(0))?.collect()
        })
        .await
    }

    /// Returns the name that the log was opened with.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the name of the log for a closure on the thread of the database, or `Closed`.
    fn name_if_open(&self, op: &'static str) -> Result<Arc<str>> {
        if self.is_closed.load(Ordering::Relaxed) {
            return Err(closed_error(BACKEND, op));
        }
        Ok(Arc::clone(&self.name))
    }
}

impl SagaLog for DiskLog {
    fn capability(&self) -> Capability {
        Capability::new(BACKEND).durable().shared()
    }

    async fn begin(&self, saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Result<bool> {
        let log = self.name_if_open("begin")?;
        let saga = saga.clone();
        let lease = lease.clone();
        let record = record.to_vec();

        self.disk
            .write("begin", move |connection| {
                // A new saga is running (phase 0), in epoch 1, with one record, and not cancelled.
                let mut insert = connection.prepare_cached(
                    "INSERT INTO saga_heads (log, id, phase, epoch, length, owner, until, cancelled, changed)
                     VALUES (?1, ?2, 0, 1, 1, ?3, ?4, 0, ?5) ON CONFLICT DO NOTHING",
                )?;
                let values = params![
                    &*log,
                    saga.as_str(),
                    &*lease.owner,
                    sql_int(lease.until),
                    sql_int(at)
                ];
                let is_inserted = insert.execute(values)? == 1;

                if is_inserted {
                    insert_record(connection, connection.last_insert_rowid(), 0, &record)?;
                    return Ok(true);
                }

                // The id exists. The same first record means that this call is a repetition, which also
                // returns `true`.
                let mut compare_first = connection.prepare_cached(
                    "SELECT record = ?3 FROM saga_records JOIN saga_heads ON saga = number
                     WHERE log = ?1 AND id = ?2 AND place = 0",
                )?;
                compare_first.query_row(params![&*log, saga.as_str(), record], |row| row.get(0))
            })
            .await
    }

    async fn append(&self, saga: &SagaId, append: Append<'_>) -> Result<bool> {
        let log = self.name_if_open("append")?;
        let id = saga.clone();
        let record = append.record.map(<[u8]>::to_vec);

        // The closure below runs on another thread, and cannot borrow the caller's record. So the reference
        // is taken out here, and the closure puts in one to the copy above.
        let append = Append {
            record: None,
            ..append
        };

        let appended = self.disk.write("append", move |connection| {
            let append = Append {
                record: record.as_deref(),
                ..append
            };
            try_append(connection, &log, id.as_str(), &append)
        });
        appended.await?.ok_or_else(|| taken_over_error(BACKEND, saga))
    }

    async fn claim(&self, head: &Head, lease: &Lease) -> Result<Option<Stored>> {
        let log = self.name_if_open("claim")?;
        let head = head.clone();
        let lease = lease.clone();

        self.disk
            .write("claim", move |connection| {
                let mut update = connection.prepare_cached(
                    "UPDATE saga_heads SET epoch = epoch + 1, owner = ?5, until = ?6
                     WHERE log = ?1 AND id = ?2 AND epoch = ?3 AND until = ?4 AND phase <> 2",
                )?;
                let epoch = sql_int(head.epoch);
                // If the owner has renewed its lease since `head` was read, the claim fails.
                let expected_until = sql_int(head.lease.until);
                let owner = &*lease.owner;
                let until = sql_int(lease.until);

                let id = head.saga.as_str();
                if update.execute(params![&*log, id, epoch, expected_until, owner, until])? == 0 {
                    return Ok(None);
                }
                load(connection, &log, &head.saga)
            })
            .await
    }

    async fn load(&self, saga: &SagaId) -> Result<Option<Stored>> {
        let log = self.name_if_open("load")?;
        let saga = saga.clone();
        self.disk
            .read("load", move |connection| load(connection, &log, &saga))
            .await
    }

    async fn list(&self, filter: ListFilter, after: Option<&SagaId>, limit: usize) -> Result<Vec<Head>> {
        let log = self.name_if_open("list")?;
        // Ids are never empty, so an empty one comes before all of them.
        let after = after.map_or("", SagaId::as_str).to_owned();
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);

        self.disk
            .read("list", move |connection| {
                // Every condition mentions ?3, so that all statements take the same arguments. SQLite uses
                // the partial index `saga_open` only if its condition is repeated literally.
                let (condition, until) = match filter {
                    ListFilter::Due(at) => ("phase < 2 AND phase = 0 AND until <= ?3", sql_int(at)),
                    ListFilter::Parked => ("phase < 2 AND phase = 1 AND ?3 = 0", 0),
                    ListFilter::All => ("?3 = 0", 0),
                };

                let query =
                    format!("{SELECT_HEAD} WHERE log = ?1 AND id > ?2 AND {condition} ORDER BY id LIMIT ?4");
                let mut select = connection.prepare_cached(&query)?;
                select
                    .query_map(params![&*log, after, until, limit], parse_head)?
                    .collect()
            })
            .await
    }

    async fn cancel(&self, saga: &SagaId) -> Result<bool> {
        let log = self.name_if_open("cancel")?;
        let saga = saga.clone();

        self.disk
            .write("cancel", move |connection| {
                let mut update = connection.prepare_cached(
                    "UPDATE saga_heads SET cancelled = 1 WHERE log = ?1 AND id = ?2 AND phase = 0",
                )?;
                Ok(update.execute(params![&*log, saga.as_str()])? == 1)
            })
            .await
    }

    async fn forget(&self, before: u64, limit: usize) -> Result<usize> {
        let log = self.name_if_open("forget")?;
        let limit = i64::try_from(limit).unwrap_or(i64::MAX);

        self.disk
            .write("forget", move |connection| {
                let mut select = connection.prepare_cached(
                    "SELECT number FROM saga_heads WHERE log = ?1 AND phase = 2 AND changed < ?2
                     ORDER BY changed LIMIT ?3",
                )?;
                let rows =
                    select.query_map(params![&*log, sql_int(before), limit], |row| row.get::<_, i64>(0))?;
                let numbers: Vec<i64> = rows.collect::<rusqlite::Result<_>>()?;

                let mut delete_records =
                    connection.prepare_cached("DELETE FROM saga_records WHERE saga = ?1")?;
                let mut delete_head =
                    connection.prepare_cached("DELETE FROM saga_heads WHERE number = ?1")?;
                for number in &numbers {
                    delete_records.execute([number])?;
                    delete_head.execute([number])?;
                }

                Ok(numbers.len())
            })
            .await
    }

    async fn health(&self) -> Result<()> {
        self.name_if_open("health")?;
        self.disk.health().await
    }

    /// The directory stays open for its other users.
    async fn close(&self) -> Result<()> {
        self.is_closed.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// The columns of a head that an append has updated.
struct UpdatedHead {
    /// The key of the saga in `saga_records`.
    number: i64,
    is_cancelled: bool,
}

/// Updates the head, and inserts the record if the append has one. Returns whether a cancel was requested,
/// or `None` if the append is rejected.
fn try_append(
    connection: &Connection,
    log: &str,
    id: &str,
    append: &Append<'_>,
) -> rusqlite::Result<Option<bool>> {
    let index = sql_int(append.index);

    if let Some(head) = update_head(connection, log, id, append)? {
        if let Some(record) = append.record {
            insert_record(connection, head.number, index, record)?;
        }
        return Ok(Some(head.is_cancelled));
    }

    // The head did not match. Only an append with a record can be recognised as a repetition, by the length.
    if append.record.is_none() {
        return Ok(None);
    }

    // If the saga already has this record, the append is a repetition whose response was lost.
    let mut select = connection.prepare_cached(
        "SELECT cancelled FROM saga_heads WHERE log = ?1 AND id = ?2 AND epoch = ?3 AND length = ?4 + 1",
    )?;
    let values = params![log, id, sql_int(append.epoch), index];
    select.query_row(values, |row| row.get(0)).optional()
}

/// Updates the head for an append. Returns `None` if the saga has ended, or has another epoch or length.
fn update_head(
    connection: &Connection,
    log: &str,
    id: &str,
    append: &Append<'_>,
) -> rusqlite::Result<Option<UpdatedHead>> {
    let epoch = sql_int(append.epoch);
    let expected_length = sql_int(append.index);
    let new_records = i64::from(append.record.is_some());
    let now = sql_int(append.at);

    // Most appends change neither the phase nor the lease, so this update touches no index. It does not match
    // a parked saga, which is left to the general case.
    if append.phase == Phase::Running && append.until.is_none() {
        let mut update = connection.prepare_cached(
            "UPDATE saga_heads SET length = length + ?5, changed = ?6
             WHERE log = ?1 AND id = ?2 AND epoch = ?3 AND length = ?4 AND phase = 0
             RETURNING number, cancelled",
        )?;

        let values = params![log, id, epoch, expected_length, new_records, now];
        if let Some(head) = update.query_row(values, parse_updated_head).optional()? {
            return Ok(Some(head));
        }
    }

    // The general case. After a cancel request, the owner may still have to undo the saga. So the `CASE`
    // keeps it running if an append with a record (`?5 = 1`) would end it (`?7 = 2`).
    let mut update = connection.prepare_cached(
        "UPDATE saga_heads SET length = length + ?5, changed = ?6, until = coalesce(?8, until),
            phase = CASE WHEN ?7 = 2 AND ?5 = 1 AND cancelled = 1 THEN 0 ELSE ?7 END
         WHERE log = ?1 AND id = ?2 AND epoch = ?3 AND length = ?4 AND phase <> 2
         RETURNING number, cancelled",
    )?;

    let new_phase = append.phase.number();
    let new_until = append.until.map(sql_int);
    let values = params![
        log,
        id,
        epoch,
        expected_length,
        new_records,
        now,
        new_phase,
        new_until
    ];
    update.query_row(values, parse_updated_head).optional()
}

fn parse_updated_head(row: &Row<'_>) -> rusqlite::Result<UpdatedHead> {
    Ok(UpdatedHead {
        number: row.get(0)?,
        is_cancelled: row.get(1)?,
    })
}

fn insert_record(connection: &Connection, saga: i64, index: i64, record: &[u8]) -> rusqlite::Result<()> {
    let mut insert =
        connection.prepare_cached("INSERT INTO saga_records (saga, place, record) VALUES (?1, ?2, ?3)")?;
    insert.execute(params![saga, index, record]).map(|_| ())
}

fn load(connection: &Connection, log: &str, saga: &SagaId) -> rusqlite::Result<Option<Stored>> {
    let mut select_head = connection.prepare_cached(&format!("{SELECT_HEAD} WHERE log = ?1 AND id = ?2"))?;
    let found = select_head.query_row(params![log, saga.as_str()], |row| {
        // Column 8 is `number`.
        Ok((parse_head(row)?, row.get::<_, i64>(8)?))
    });

    let Some((head, number)) = found.optional()? else {
        return Ok(None);
    };

    let mut select_records =
        connection.prepare_cached("SELECT record FROM saga_records WHERE saga = ?1 ORDER BY place")?;
    let records = select_records
        .query_map([number], |row| row.get(0))?
        .collect::<rusqlite::Result<_>>()?;

    Ok(Some(Stored { head, records }))
}

/// Reads a row of the statement [`SELECT_HEAD`].
fn parse_head(row: &Row<'_>) -> rusqlite::Result<Head> {
    let number = |index| row.get::<_, i64>(index).map(i64::cast_unsigned);
    let phase = row.get(1)?;

    Ok(Head {
        saga: row.get::<_, String>(0)?.into(),
        phase: Phase::from_number(phase).ok_or(rusqlite::Error::IntegralValueOutOfRange(1, phase))?,
        epoch: number(2)?,
        length: number(3)?,
        lease: Lease {
            owner: row.get::<_, String>(4)?.into(),
            until: number(5)?,
        },
        is_cancelled: row.get(6)?,
        changed: number(7)?,
    })
}

backends::impl_debug!(DiskLog { disk, name });
