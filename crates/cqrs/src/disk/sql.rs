//! The SQLite tables of `DiskStore`, and all statements on them.
//!
//! Each store of a directory is a *log*, with a number in `cqrs_logs`. An event has a *number* in its
//! log, and a *version* in its stream. `cqrs_streams` has the last event of each stream, and
//! `cqrs_commands` that of each command with an id; the columns `last` and `place` are its number.
//! `cqrs_registers` has named values for checkpoints and snapshots.
//!
//! A log is the only shard of its store, so every position and every batch here has the shard 0.

use backends::__private::disk::rusqlite::{self, Connection, OptionalExtension as _, Row, params};

use crate::{
    AppendError, Appended, CommandId, NewEvents, Position,
    backend::{Batch, Register},
    memory::command_end,
};

/// The key `event` of a row is `log * LOG_STRIDE + number`, so the events of a log are adjacent. Numbers
/// count from 1.
const LOG_STRIDE: i64 = 1 << 48;

pub(super) const MIGRATIONS: &[&str] = &["
    CREATE TABLE cqrs_logs (log INTEGER PRIMARY KEY, name TEXT NOT NULL UNIQUE) STRICT;
    CREATE TABLE cqrs_streams (
        stream INTEGER PRIMARY KEY,
        log INTEGER NOT NULL,
        name TEXT NOT NULL,
        version INTEGER NOT NULL,
        last INTEGER NOT NULL,
        UNIQUE (log, name)
    ) STRICT;
    CREATE TABLE cqrs_events (
        event INTEGER PRIMARY KEY,
        stream INTEGER NOT NULL,
        version INTEGER NOT NULL,
        kind TEXT NOT NULL,
        kind_version INTEGER NOT NULL,
        payload BLOB NOT NULL,
        UNIQUE (stream, version)
    ) STRICT;
    CREATE TABLE cqrs_commands (
        stream INTEGER NOT NULL,
        command BLOB NOT NULL,
        version INTEGER NOT NULL,
        place INTEGER NOT NULL,
        PRIMARY KEY (stream, command)
    ) STRICT, WITHOUT ROWID;
    CREATE TABLE cqrs_registers (
        name TEXT PRIMARY KEY,
        revision INTEGER NOT NULL,
        value BLOB NOT NULL
    ) STRICT, WITHOUT ROWID;
"];

/// Counted apart from [`MIGRATIONS`]: release 0.1.0 refuses a directory that has more of those than it knows,
/// but it can work with the additional column.
pub(super) const METADATA_MIGRATIONS: &[&str] = &["ALTER TABLE cqrs_events ADD COLUMN metadata BLOB;"];

/// Counted apart for the same reason. The stamp is null for an event that was stored without one.
pub(super) const STAMP_MIGRATIONS: &[&str] = &["ALTER TABLE cqrs_events ADD COLUMN stamp INTEGER;"];

pub(super) struct Stream {
    /// The id of the row in `cqrs_streams`.
    pub(super) id: i64,
    last: Appended,
}

/// Returns the number of the log with this name, and creates the log if it does not exist.
pub(super) fn find_or_create_log(connection: &Connection, name: &str) -> rusqlite::Result<i64> {
    connection.execute("INSERT OR IGNORE INTO cqrs_logs (name) VALUES (?1)", [name])?;
    connection.query_row("SELECT log FROM cqrs_logs WHERE name = ?1", [name], |row| {
        row.get(0)
    })
}

/// Returns the number of the last event of a log.
pub(super) fn last_number(connection: &Connection, log: i64) -> rusqlite::Result<u64> {
    let sql = "SELECT event FROM cqrs_events WHERE event BETWEEN ?1 AND ?2 ORDER BY event DESC LIMIT 1";
    let last: Option<i64> = connection
        .prepare_cached(sql)?
        .query_row([event_key(log, 0), event_key(log, LOG_STRIDE - 1)], |row| {
            row.get(0)
        })
        .optional()?;
    Ok(last.map_or(0, |event| (event % LOG_STRIDE) as u64))
}

pub(super) fn find_stream(connection: &Connection, log: i64, name: &str) -> rusqlite::Result<Option<Stream>> {
    let sql = "SELECT stream, version, last FROM cqrs_streams WHERE log = ?1 AND name = ?2";
    let found = |row: &Row<'_>| {
        Ok(Stream {
            id: row.get(0)?,
            last: parse_appended(row, 1)?,
        })
    };

    connection
        .prepare_cached(sql)?
        .query_row(params![log, name], found)
        .optional()
}

/// Returns the last event of a command, or `None` if the stream does not contain the command.
pub(super) fn find_command(
    connection: &Connection,
    stream: i64,
    command: CommandId,
) -> rusqlite::Result<Option<Appended>> {
    let sql = "SELECT version, place FROM cqrs_commands WHERE stream = ?1 AND command = ?2";
    let bytes = command.0.to_be_bytes();
    connection
        .prepare_cached(sql)?
        .query_row(params![stream, bytes], |row| parse_appended(row, 0))
        .optional()
}

/// Reads a version from this column, and a number from the next.
fn parse_appended(row: &Row<'_>, column: usize) -> rusqlite::Result<Appended> {
    let position = Position {
        shard: 0,
        number: unsigned_column(row, column + 1)?,
    };
    Ok(Appended {
        version: unsigned_column(row, column)?,
        position,
    })
}

fn unsigned_column(row: &Row<'_>, column: usize) -> rusqlite::Result<u64> {
    row.get::<_, i64>(column).map(|number| number as u64)
}

/// Appends events within the transaction of the caller, so readers never see a part of the append. The inner
/// error is a repeated command or a conflict; nothing was written then.
pub(super) fn append(
    connection: &Connection,
    log: i64,
    name: &str,
    expected: u64,
    events: &NewEvents,
) -> rusqlite::Result<Result<Appended, AppendError>> {
    // Ids are checked before the version, so that a repeated command is not reported as a conflict.
    let found = find_stream(connection, log, name)?;
    if let Some(found) = &found {
        for (id, _) in events.commands() {
            if let Some(first) = find_command(connection, found.id, id)? {
                return Ok(Err(AppendError::Repeated { command: id, first }));
            }
        }
    }

    let last = found.as_ref().map_or_else(Appended::default, |found| found.last);
    if last.version != expected || !has_base(connection, log, last, events)? {
        return Ok(Err(AppendError::Conflict {
            version: last.version,
        }));
    }

    if events.is_empty() {
        return Ok(Ok(last));
    }

    let first = last_number(connection, log)? + 1;
    let count = events.len() as u64;
    let position = Position {
        shard: 0,
        number: first + count - 1,
    };
    let last = Appended {
        version: expected + count,
        position,
    };

    let id = upsert_stream(connection, log, name, found.as_ref(), last)?;
    insert_events(connection, id, event_key(log, first as i64), expected + 1, events)?;
    insert_commands(connection, id, events, last)?;
    Ok(Ok(last))
}

/// Returns whether `last`, the last event of a stream, is the one that `events` build on, if they name one.
fn has_base(connection: &Connection, log: i64, last: Appended, events: &NewEvents) -> rusqlite::Result<bool> {
    let Some(base) = events.base() else {
        return Ok(true);
    };
    if base.number != last.position.number {
        return Ok(false);
    }

    let stamp = connection
        .prepare_cached("SELECT coalesce(stamp, 0) FROM cqrs_events WHERE event = ?1")?
        .query_row([event_key(log, base.number as i64)], |row| {
            unsigned_column(row, 0)
        })
        .optional()?;
    Ok(stamp == Some(base.stamp))
}

/// Inserts the rows of events, with consecutive keys and versions.
fn insert_events(
    connection: &Connection,
    stream: i64,
    first_key: i64,
    first_version: u64,
    events: &NewEvents,
) -> rusqlite::Result<()> {
    let mut insert = connection.prepare_cached(
        "INSERT INTO cqrs_events (event, stream, version, kind, kind_version, payload, metadata, stamp)
        VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8)",
    )?;
    let stamp = events.stamp().cast_signed();

    for (index, ((kind, payload), metadata)) in (0_i64..).zip(events.iter().zip(events.raw_metadata())) {
        let key = first_key + index;
        let version = first_version as i64 + index;
        let metadata = (!metadata.is_empty()).then_some(metadata);

        insert.execute(params![
            key,
            stream,
            version,
            kind.name(),
            kind.version(),
            payload,
            metadata,
            stamp
        ])?;
    }

    Ok(())
}

/// Inserts the commands of an append that ends at `last`.
fn insert_commands(
    connection: &Connection,
    stream: i64,
    events: &NewEvents,
    last: Appended,
) -> rusqlite::Result<()> {
    let sql = "INSERT INTO cqrs_commands (stream, command, version, place) VALUES (?1, ?2, ?3, ?4)";
    for (command, events_up_to_end) in events.commands() {
        // The version and the number of the last event of this command.
        let end = command_end(last, events.len(), events_up_to_end);
        let version = end.version as i64;
        let number = end.position.number as i64;
        connection
            .prepare_cached(sql)?
            .execute(params![stream, command.0.to_be_bytes(), version, number])?;
    }

    Ok(())
}

/// The key of the event with this number in `cqrs_events`.
const fn event_key(log: i64, number: i64) -> i64 {
    log * LOG_STRIDE + number
}

/// Stores the last event of a stream, creates the stream if it was not `found`, and returns its id.
fn upsert_stream(
    connection: &Connection,
    log: i64,
    name: &str,
    found: Option<&Stream>,
    last: Appended,
) -> rusqlite::Result<i64> {
    let version = last.version as i64;
    let number = last.position.number as i64;

    if let Some(&Stream { id: stream, .. }) = found {
        let sql = "UPDATE cqrs_streams SET version = ?2, last = ?3 WHERE stream = ?1";
        connection
            .prepare_cached(sql)?
            .execute([stream, version, number])?;
        return Ok(stream);
    }

    let sql = "INSERT INTO cqrs_streams (log, name, version, last) VALUES (?1, ?2, ?3, ?4)";
    connection
        .prepare_cached(sql)?
        .insert(params![log, name, version, number])
}

/// Reads events of a log after the number `after`.
pub(super) fn read_log(
    connection: &Connection,
    log: i64,
    after: u64,
    limit: usize,
) -> rusqlite::Result<Batch> {
    let sql =
        "SELECT event, name, cqrs_events.version, kind, kind_version, payload, metadata, coalesce(stamp, 0)
        FROM cqrs_events JOIN cqrs_streams USING (stream)
        WHERE event > ?1 AND event < ?2 ORDER BY event LIMIT ?3";
    // The cap keeps the key within the range of this log.
    let after = i64::try_from(after).unwrap_or(LOG_STRIDE).min(LOG_STRIDE - 1);
    let bounds = [event_key(log, after), event_key(log + 1, 0)];
    query_batch(connection, sql, bounds, limit)
}

/// Reads events of the stream `name` after the version `after`.
pub(super) fn read(
    connection: &Connection,
    log: i64,
    name: &str,
    after: u64,
    limit: usize,
) -> rusqlite::Result<Batch> {
    let Some(found) = find_stream(connection, log, name)? else {
        return Ok(Batch::empty(0));
    };

    let sql =
        "SELECT event, name, cqrs_events.version, kind, kind_version, payload, metadata, coalesce(stamp, 0)
        FROM cqrs_events JOIN cqrs_streams USING (stream)
        WHERE stream = ?1 AND cqrs_events.version > ?2 ORDER BY cqrs_events.version LIMIT ?3";

    query_batch(
        connection,
        sql,
        [found.id, i64::try_from(after).unwrap_or(i64::MAX)],
        limit,
    )
}

/// Runs a query for events with the arguments `bounds` and the limit. Its columns are the event, stream,
/// version, kind, version of the kind, payload, metadata and stamp.
fn query_batch(
    connection: &Connection,
    sql: &str,
    bounds: [i64; 2],
    limit: usize,
) -> rusqlite::Result<Batch> {
    let mut statement = connection.prepare_cached(sql)?;
    // One more row shows whether there are more events.
    let max_rows = i64::try_from(limit).unwrap_or(i64::MAX).saturating_add(1);
    let mut rows = statement.query([bounds[0], bounds[1], max_rows])?;
    let mut batch = Batch::builder(0);

    let mut count = 0;
    while let Some(row) = rows.next()? {
        let event: i64 = row.get(0)?;
        let kind = (row.get_ref(3)?.as_str()?, row.get(4)?);
        let stream = row.get_ref(1)?.as_str()?;
        let payload = row.get_ref(5)?.as_blob()?;
        let metadata = row.get_ref(6)?.as_blob_or_null()?.unwrap_or_default();

        let number_in_log = (event % LOG_STRIDE) as u64;

        // This is the extra row.
        if count == limit {
            return Ok(batch.build_partial());
        }

        let version = unsigned_column(row, 2)?;
        let fits = batch.push(number_in_log, stream, version, kind, payload, metadata);
        if !fits {
            return Ok(batch.build_partial());
        }

        batch.set_stamp(unsigned_column(row, 7)?);
        count += 1;
    }

    Ok(batch.build_to_end())
}

/// Reads the register `name`.
pub(super) fn load(connection: &Connection, name: &str) -> rusqlite::Result<Option<Register>> {
    let register = |row: &Row<'_>| {
        Ok(Register {
            revision: unsigned_column(row, 0)?,
            value: row.get_ref(1)?.as_blob()?.into(),
        })
    };

    let sql = "SELECT revision, value FROM cqrs_registers WHERE name = ?1";
    connection
        .prepare_cached(sql)?
        .query_row([name], register)
        .optional()
}

/// Writes the register `name` if it is at `revision`, which is 0 for a new one. Returns the new revision, or
/// the one that was found instead.
pub(super) fn save(
    connection: &Connection,
    name: &str,
    revision: u64,
    value: &[u8],
) -> rusqlite::Result<Result<u64, u64>> {
    let sql = "SELECT revision FROM cqrs_registers WHERE name = ?1";
    let found = connection
        .prepare_cached(sql)?
        .query_row([name], |row| unsigned_column(row, 0))
        .optional()?
        .unwrap_or(0);

    if found != revision {
        return Ok(Err(found));
    }

    let sql = "INSERT OR REPLACE INTO cqrs_registers (name, revision, value) VALUES (?1, ?2, ?3)";
    connection
        .prepare_cached(sql)?
        .execute(params![name, revision as i64 + 1, value])?;
    Ok(Ok(revision + 1))
}
