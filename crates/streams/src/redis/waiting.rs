//! Reads the entries that a group has not handled: those that are *pending* (delivered, but not acknowledged), and
//! then those that the group has not read.

use std::collections::BTreeMap;

use ::redis::{Cmd, Value, cmd};
use backends::{__private::redis::Batch, Error, Result};
use clock::{Clock as _, WallClock};

use super::{Inner, RedisStream, error_code, reply};
use crate::{
    EntryId, Position, WaitingRecords,
    backend::{Attempts, Reread as _},
    waiting::{self, OP, Unhandled, UnhandledEntry},
};

/// Redis cannot limit the bytes of a reply, so a page has few records.
const MAX_PAGE_RECORDS: usize = 16;

struct GroupReader<'a> {
    stream: &'a Inner,
    group: &'a str,
    attempts_keys: Vec<String>,
    /// The state of the group in each partition, when the reader was created.
    partitions: BTreeMap<u32, reply::GroupInfo>,
}

/// Reads all entries, as a new group would.
struct StreamReader<'a>(&'a Inner);

pub(super) async fn list(stream: &RedisStream, group: &str, limit: usize) -> Result<WaitingRecords> {
    let unhandled = GroupReader::new(&stream.0, group).await?;
    waiting::list(stream, group, &unhandled, WallClock.now(), limit).await
}

pub(super) async fn list_oldest(stream: &RedisStream, limit: usize) -> Result<WaitingRecords> {
    waiting::list_oldest(stream, &StreamReader(&stream.0), limit).await
}

impl<'a> GroupReader<'a> {
    async fn new(stream: &'a Inner, group: &'a str) -> Result<Self> {
        let mut batch = Batch::with_capacity(stream.partition_keys.len());
        for key in &stream.partition_keys {
            batch.push(cmd("XINFO").arg("GROUPS").arg(key));
        }

        let mut partitions = BTreeMap::new();
        for (partition, reply) in (0..).zip(stream.send(OP, &batch).await?) {
            // The Redis stream may not exist before there is a group.
            if reply
                .as_ref()
                .is_err_and(|error| error_code(error) == Some("ERR"))
            {
                continue;
            }

            let groups = reply::group_infos(&reply?).ok_or_else(|| unexpected(stream))?;
            let found = groups.into_iter().find(|info| info.name == group.as_bytes());
            partitions.extend(found.map(|info| (partition, info)));
        }

        Ok(Self {
            stream,
            group,
            attempts_keys: stream.attempts_keys(group),
            partitions,
        })
    }

    /// Reads the pending entries between `from` and `last`, with their attempts.
    async fn read_pending(&self, from: EntryId, last: Position, max: usize) -> Result<Vec<UnhandledEntry>> {
        let partition = from.partition as usize;
        let range = [from.position.to_string(), last.to_string()];
        let mut list = cmd("XPENDING");
        list.arg(&self.stream.partition_keys[partition]);
        list.arg(self.group).arg(&range).arg(max);

        let reply = send(self.stream, &list).await?;
        let pending = reply::pending(&reply).ok_or_else(|| unexpected(self.stream))?;
        if pending.is_empty() {
            return Ok(Vec::new());
        }

        let mut ids = Vec::with_capacity(pending.len());
        let mut batch = Batch::with_capacity(pending.len());
        for reply::PendingEntry { position, .. } in pending {
            let key = &self.attempts_keys[partition];
            batch.push(cmd("HGET").arg(key).arg(position.to_string()));
            ids.push(EntryId { position, ..from });
        }
        let stored_attempts = self.stream.send(OP, &batch).await?;
        let records = self.stream.reread(&ids).await?;

        let entries = records.into_iter().zip(stored_attempts);
        entries
            .map(|((id, record), stored)| match stored? {
                Value::BulkString(bytes) => Ok((id, record, Attempts::from_bytes(&bytes))),
                _ => Ok((id, record, None)),
            })
            .collect()
    }
}

impl Unhandled for GroupReader<'_> {
    fn starts(&self) -> Vec<EntryId> {
        let start = |partition: &u32| EntryId::at_offset(*partition, 0);
        self.partitions.keys().map(start).collect()
    }

    async fn read(&self, from: EntryId, max: usize) -> Result<Vec<UnhandledEntry>> {
        let max = max.min(MAX_PAGE_RECORDS);
        let group = &self.partitions[&from.partition];

        if group.pending > 0 && from.position <= group.last_read {
            let pending = self.read_pending(from, group.last_read, max).await?;
            if !pending.is_empty() {
                return Ok(pending);
            }
        }

        let position = from.position.max(group.last_read.next());
        StreamReader(self.stream)
            .read(EntryId { position, ..from }, max)
            .await
    }
}

impl Unhandled for StreamReader<'_> {
    fn starts(&self) -> Vec<EntryId> {
        let partitions = 0..self.0.partition_keys.len() as u32;
        partitions
            .map(|partition| EntryId::at_offset(partition, 0))
            .collect()
    }

    async fn read(&self, from: EntryId, max: usize) -> Result<Vec<UnhandledEntry>> {
        let mut read = cmd("XRANGE");
        read.arg(&self.0.partition_keys[from.partition as usize]);
        read.arg(from.position.to_string()).arg("+");
        read.arg("COUNT").arg(max.min(MAX_PAGE_RECORDS));

        let entries = reply::range(send(self.0, &read).await?).ok_or_else(|| unexpected(self.0))?;
        Ok(entries
            .into_iter()
            .map(|(position, record)| (EntryId { position, ..from }, Some(record), None))
            .collect())
    }
}

async fn send(stream: &Inner, command: &Cmd) -> Result<Value> {
    let mut batch = Batch::with_capacity(1);
    batch.push(command);
    let reply = stream.send(OP, &batch).await?.pop();
    reply.unwrap_or_else(|| Err(unexpected(stream)))
}

fn unexpected(stream: &Inner) -> Error {
    Error::unexpected_reply(stream.backend(), OP)
}
