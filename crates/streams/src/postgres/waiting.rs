//! Reads the records that a group has not handled: those that have a position, and then the *pending* ones. These get
//! their positions only from the next fetch or append, so while no consumer runs, they can be the whole backlog.

use backends::{
    Error, Result,
    tokio_postgres_0_7::{Value, column, tokio_postgres::types::Type},
};
use clock::{Clock as _, WallClock};

use super::{
    ALL_GROUPS, Inner, PostgresStream, from_sql_int, member::parse_record, parse_progress, to_sql_int,
};
use crate::{
    EntryId, WaitingRecords,
    waiting::{self, OP, Offsets, Unhandled, UnhandledEntry},
};

struct GroupReader<'a> {
    stream: &'a Inner,
    positioned: Offsets<'a>,
}

/// Reads what a new group would get. It does not ask for each position, because many may have been deleted.
struct StreamReader<'a> {
    stream: &'a Inner,
    starts: Vec<EntryId>,
}

pub(super) async fn list(stream: &PostgresStream, group: &str, limit: usize) -> Result<WaitingRecords> {
    let unhandled = GroupReader::new(&stream.0, group).await?;
    waiting::list(stream, group, &unhandled, WallClock.now(), limit).await
}

pub(super) async fn list_oldest(stream: &PostgresStream, limit: usize) -> Result<WaitingRecords> {
    let sql = "SELECT partition, low FROM patterns.stream_progress1 WHERE stream = $1 AND name = $2";
    let rows = stream.0.query(OP, sql, &[(&ALL_GROUPS, Type::TEXT)]).await;

    let mut starts = Vec::new();
    for row in rows.map_err(Error::mark_idempotent)? {
        let partition: i32 = column(OP, &row, 0)?;
        let first = from_sql_int(column(OP, &row, 1)?);
        starts.push(EntryId::at_offset(partition.cast_unsigned(), first));
    }

    let stored = StreamReader {
        stream: &stream.0,
        starts,
    };
    waiting::list_oldest(stream, &stored, limit).await
}

impl<'a> GroupReader<'a> {
    async fn new(stream: &'a Inner, group: &str) -> Result<Self> {
        let sql = "SELECT p.partition, p.low, p.progress, coalesce((SELECT max(r.position) + 1
                FROM patterns.stream_records1 r WHERE r.stream = p.stream AND r.partition = p.partition), 0)
             FROM patterns.stream_progress1 p WHERE p.stream = $1 AND p.name = $2 AND p.name <> $3";
        let values: [Value<'_>; 2] = [(&group, Type::TEXT), (&ALL_GROUPS, Type::TEXT)];
        let rows = stream.query(OP, sql, &values).await;

        let mut positioned = Offsets::new(stream);
        for row in rows.map_err(Error::mark_idempotent)? {
            let partition: i32 = column(OP, &row, 0)?;
            let end = from_sql_int(column(OP, &row, 3)?);
            positioned.add(partition.cast_unsigned(), parse_progress(OP, &row, 1)?, 0..end);
        }
        Ok(Self { stream, positioned })
    }
}

impl Unhandled for GroupReader<'_> {
    fn starts(&self) -> Vec<EntryId> {
        self.positioned.starts()
    }

    async fn read(&self, from: EntryId, max: usize) -> Result<Vec<UnhandledEntry>> {
        if from.is_pending() {
            return read_rows(self.stream, from, max).await;
        }

        let entries = self.positioned.read(from, max).await?;
        if entries.is_empty() {
            return read_rows(self.stream, EntryId::pending(from.partition, 0), max).await;
        }
        Ok(entries)
    }
}

impl Unhandled for StreamReader<'_> {
    fn starts(&self) -> Vec<EntryId> {
        self.starts.clone()
    }

    async fn read(&self, from: EntryId, max: usize) -> Result<Vec<UnhandledEntry>> {
        let entries = read_rows(self.stream, from, max).await?;
        if entries.is_empty() && !from.is_pending() {
            return read_rows(self.stream, EntryId::pending(from.partition, 0), max).await;
        }
        Ok(entries)
    }
}

/// Reads up to `max` records, and about 8 MiB, starting at `from`. They are pending ones if that id is.
async fn read_rows(stream: &Inner, from: EntryId, max: usize) -> Result<Vec<UnhandledEntry>> {
    let (table, number, id_of): (_, _, fn(u32, u64) -> EntryId) = if from.is_pending() {
        ("patterns.stream_pending2", "id", EntryId::pending)
    } else {
        ("patterns.stream_records1", "position", EntryId::at_offset)
    };

    let sql = format!(
        "SELECT f.partition, f.{number}, f.key, f.payload, f.headers FROM (
            SELECT n.*, sum(octet_length(n.payload)) OVER (ORDER BY n.{number}) - octet_length(n.payload) AS before
            FROM {table} n WHERE n.stream = $1 AND n.partition = $2 AND n.{number} >= $3
            ORDER BY n.{number} LIMIT $4
        ) f WHERE f.before < 8388608 ORDER BY f.{number}"
    );
    let values: [Value<'_>; 3] = [
        (&from.partition.cast_signed(), Type::INT4),
        (&to_sql_int(from.offset()), Type::INT8),
        (&to_sql_int(max as u64), Type::INT8),
    ];
    let rows = stream.query_prepared(OP, &sql, &values).await;

    let mut entries = Vec::new();
    for row in rows.map_err(Error::mark_idempotent)? {
        let id = id_of(from.partition, from_sql_int(column(OP, &row, 1)?));
        entries.push((id, Some(parse_record(&row)?), None));
    }
    Ok(entries)
}
