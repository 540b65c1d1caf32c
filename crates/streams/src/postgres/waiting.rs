//! Reads the records that a group has not handled: those that have a position, and then the *pending* ones. These get
//! their positions only from the next fetch or append, so while no consumer runs, they can be the whole backlog.

use std::collections::BTreeMap;

use backends::{
    __private::postgres::{Value, column, tokio_postgres::types::Type},
    Error, Result,
};
use clock::{Clock as _, WallClock};
use parking_lot::Mutex;

use super::{
    ALL_GROUPS, Inner, PostgresStream, from_sql_int, member::parse_record, parse_progress, to_sql_int,
};
use crate::{
    EntryId, WaitingRecords,
    waiting::{self, OP, Offsets, Unhandled, UnhandledEntry},
};

struct GroupReader<'a> {
    positioned: Offsets<'a>,
    /// The records that had no position when the list began.
    rest: StreamReader<'a>,
}

/// Reads all records from some position on, and then the pending ones. It does not ask for each position, because many
/// may have been deleted.
struct StreamReader<'a> {
    stream: &'a Inner,
    /// For each partition, the position that the first unread record has, or will get. A fetch can give pending records
    /// their positions between two pages. It keeps their order, so this skips those that were read as pending.
    next_positions: Mutex<BTreeMap<u32, u64>>,
}

pub(super) async fn list(stream: &PostgresStream, group: &str, limit: usize) -> Result<WaitingRecords> {
    let unhandled = GroupReader::new(&stream.0, group).await?;
    waiting::list(stream, group, &unhandled, WallClock.now(), limit).await
}

pub(super) async fn list_oldest(stream: &PostgresStream, limit: usize) -> Result<WaitingRecords> {
    let sql = "SELECT partition, low FROM patterns.stream_progress1 WHERE stream = $1 AND name = $2";
    let rows = stream.0.query(OP, sql, &[(&ALL_GROUPS, Type::TEXT)]).await;

    let mut starts = BTreeMap::new();
    for row in rows.map_err(Error::mark_idempotent)? {
        let partition: i32 = column(OP, &row, 0)?;
        let first = from_sql_int(column(OP, &row, 1)?);
        starts.insert(partition.cast_unsigned(), first);
    }

    let stored = StreamReader::new(&stream.0, starts);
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
        let mut ends = BTreeMap::new();
        for row in rows.map_err(Error::mark_idempotent)? {
            let partition: i32 = column(OP, &row, 0)?;
            let end = from_sql_int(column(OP, &row, 3)?);
            positioned.add(partition.cast_unsigned(), parse_progress(OP, &row, 1)?, 0..end);
            ends.insert(partition.cast_unsigned(), end);
        }

        let rest = StreamReader::new(stream, ends);
        Ok(Self { positioned, rest })
    }
}

impl Unhandled for GroupReader<'_> {
    fn starts(&self) -> Vec<EntryId> {
        self.positioned.starts()
    }

    async fn read(&self, from: EntryId, max: usize) -> Result<Vec<UnhandledEntry>> {
        if !from.is_pending() {
            let entries = self.positioned.read(from, max).await?;
            if !entries.is_empty() {
                return Ok(entries);
            }
        }
        self.rest.read(from, max).await
    }
}

impl<'a> StreamReader<'a> {
    fn new(stream: &'a Inner, starts: BTreeMap<u32, u64>) -> Self {
        Self {
            stream,
            next_positions: Mutex::new(starts),
        }
    }
}

impl Unhandled for StreamReader<'_> {
    fn starts(&self) -> Vec<EntryId> {
        let positions = self.next_positions.lock();
        let to_id = |(&partition, &position)| EntryId::at_offset(partition, position);
        positions.iter().map(to_id).collect()
    }

    /// Reads up to `max` records, and about 8 MiB. One statement reads both tables, so it sees each record in one of them.
    async fn read(&self, from: EntryId, max: usize) -> Result<Vec<UnhandledEntry>> {
        let sql = "SELECT f.partition, f.number, f.key, f.payload, f.headers, f.is_pending FROM (
            SELECT n.*, sum(octet_length(n.payload)) OVER (ORDER BY n.is_pending, n.number) - octet_length(n.payload) AS before
            FROM (
                (SELECT r.partition, r.position AS number, r.key, r.payload, r.headers, false AS is_pending
                FROM patterns.stream_records1 r WHERE r.stream = $1 AND r.partition = $2 AND r.position >= $3
                ORDER BY r.position LIMIT $5)
                UNION ALL
                (SELECT p.partition, p.id, p.key, p.payload, p.headers, true
                FROM patterns.stream_pending2 p WHERE p.stream = $1 AND p.partition = $2 AND p.id >= $4 ORDER BY p.id LIMIT $5)
            ) n ORDER BY n.is_pending, n.number LIMIT $5
        ) f WHERE f.before < 8388608 ORDER BY f.is_pending, f.number";

        let partition = from.partition;
        let mut next_position = self.next_positions.lock().get(&partition).copied().unwrap_or(0);
        let next_id = if from.is_pending() { from.offset() } else { 0 };
        let values: [Value<'_>; 4] = [
            (&partition.cast_signed(), Type::INT4),
            (&to_sql_int(next_position), Type::INT8),
            (&to_sql_int(next_id), Type::INT8),
            (&to_sql_int(max as u64), Type::INT8),
        ];
        let rows = self.stream.query_prepared(OP, sql, &values).await;

        let mut entries = Vec::new();
        for row in rows.map_err(Error::mark_idempotent)? {
            let number = from_sql_int(column(OP, &row, 1)?);
            let (id, position) = if column(OP, &row, 5)? {
                (EntryId::pending(partition, number), next_position)
            } else {
                (EntryId::at_offset(partition, number), number)
            };
            next_position = position + 1;
            entries.push((id, Some(parse_record(&row)?), None));
        }

        self.next_positions.lock().insert(partition, next_position);
        Ok(entries)
    }
}
