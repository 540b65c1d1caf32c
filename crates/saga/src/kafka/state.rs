//! Rebuilds the sagas by applying the records of the topic in order.
//!
//! Compaction writes a *mark*, then a snapshot of all sagas at that mark, and then deletes the records before
//! the mark. A *gap* is a range of records that were deleted before this process read them.
//!
//! A snapshot consists of `Part` records and a final `Complete` record, and other commands may lie between
//! them. Without a gap, snapshots are ignored. After a gap, records are buffered until a snapshot is
//! complete. The snapshot then replaces the sagas, and the buffered records after its mark are applied.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    command::{Command, Ticket},
    sagas::{Response, Sagas},
    snapshot,
};
use crate::{SagaId, memory::StoredSaga, record::Unreadable};

/// The approximate overhead of a record in the topic, in bytes.
const RECORD_OVERHEAD: u64 = 10;
/// A topic with fewer obsolete bytes is not compacted.
const MIN_OBSOLETE_BYTES: u64 = 16 << 20;

/// The sagas as this process knows them, and its position in the topic.
#[derive(Debug)]
pub(super) struct State {
    /// The id of the writer of this process. Only its commands get responses.
    writer: u64,
    /// The offset of the next record.
    next_offset: u64,
    sagas: Sagas,
    /// `Some` from a gap until a snapshot is complete.
    catch_up: Option<CatchUp>,
    /// The size of all records since the beginning, or since the last mark with a complete snapshot.
    topic_bytes: u64,
    /// The last mark whose snapshot is not complete.
    open_mark: Option<OpenMark>,
}

#[derive(Clone, Copy, Debug)]
struct OpenMark {
    offset: u64,
    /// The value of `State::topic_bytes` at the mark.
    bytes_before: u64,
}

/// The records after a gap, until they contain a complete snapshot to continue from.
#[derive(Debug)]
struct CatchUp {
    /// The offset of the first record after the gap.
    first_offset: u64,
    /// All records before this offset have been applied.
    applied: u64,
    /// The snapshots by the offset of their mark.
    snapshots: BTreeMap<u64, PartialSnapshot>,
    /// The records since the first mark, with their offsets.
    buffered: Vec<(u64, Box<[u8]>)>,
}

/// The parts of a snapshot that have been read.
#[derive(Debug, Default)]
struct PartialSnapshot {
    sagas: BTreeMap<SagaId, StoredSaga>,
    /// The size of their records in the topic.
    bytes: u64,
}

/// How far the topic has been read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Progress {
    /// All records before this offset have been read.
    pub(super) read: u64,
    /// All records before this offset have been applied.
    pub(super) applied: u64,
    /// The first offset after a gap, if no complete snapshot has followed yet.
    pub(super) gap: Option<u64>,
}

/// Why no further record can be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    Unreadable(Unreadable),
    /// An offset was seen before.
    OffsetReused,
}

const DAMAGED: Fault = Fault::Unreadable(Unreadable::Damaged);

/// The responses to the commands of this writer, by their numbers.
pub(super) type Responses = Vec<(u64, Response)>;

impl State {
    /// An empty state.
    pub(super) fn new(writer: u64) -> Self {
        Self {
            writer,
            next_offset: 0,
            sagas: Sagas::default(),
            catch_up: None,
            topic_bytes: 0,
            open_mark: None,
        }
    }

    /// The sagas after all records before [`Progress::applied`].
    pub(super) fn sagas(&self) -> &Sagas {
        &self.sagas
    }

    pub(super) fn progress(&self) -> Progress {
        let read = self.next_offset;
        match &self.catch_up {
            None => Progress {
                read,
                applied: read,
                gap: None,
            },
            Some(catch_up) => Progress {
                read,
                applied: catch_up.applied,
                gap: Some(catch_up.first_offset),
            },
        }
    }

    /// Returns whether a compaction would free more space than its snapshot takes.
    pub(super) fn should_compact(&self) -> bool {
        // A compaction in progress will delete the records before its mark.
        let bytes_being_deleted = self.open_mark.map_or(0, |mark| mark.bytes_before);
        let remaining_bytes = self.topic_bytes - bytes_being_deleted;

        // Beyond twice the size of a snapshot, the obsolete bytes exceed the live ones.
        let threshold = 2 * self.sagas.snapshot_bytes() + MIN_OBSOLETE_BYTES;
        self.catch_up.is_none() && remaining_bytes > threshold
    }

    /// Applies the record at `offset`. After a gap, buffers it until a snapshot is complete.
    /// If a command of this process is applied, its response is added to `responses`.
    pub(super) fn consume(
        &mut self,
        offset: u64,
        record: &[u8],
        responses: &mut Responses,
    ) -> Result<(), Fault> {
        let Progress { read, applied, .. } = self.progress();
        if offset < read {
            return Err(Fault::OffsetReused);
        }

        let (ticket, command) = Command::read(record).map_err(Fault::Unreadable)?;
        // A gap: the state cannot be continued, and has to be replaced by a snapshot.
        if offset > read {
            self.catch_up = Some(CatchUp {
                first_offset: offset,
                applied,
                snapshots: BTreeMap::new(),
                buffered: Vec::new(),
            });
        }

        self.next_offset = offset + 1;
        // Unless a snapshot is awaited, the record is applied at once.
        let Some(catch_up) = &mut self.catch_up else {
            self.apply(offset, ticket, &command, record.len(), responses);
            return Ok(());
        };

        match catch_up.buffer(offset, &command, record)? {
            Some((mark, snapshot)) => self.restore_snapshot(mark, snapshot, responses),
            None => Ok(()),
        }
    }

    /// Replaces the sagas by a complete snapshot, and applies the buffered records after the offset `mark`.
    fn restore_snapshot(
        &mut self,
        mark: u64,
        snapshot: PartialSnapshot,
        responses: &mut Responses,
    ) -> Result<(), Fault> {
        let buffered = self
            .catch_up
            .take()
            .map_or_else(Vec::new, |catch_up| catch_up.buffered);
        self.sagas = Sagas::default();
        self.topic_bytes = snapshot.bytes;
        self.open_mark = None;
        for stored in snapshot.sagas.into_values() {
            self.sagas.insert(Arc::new(stored));
        }

        for (offset, record) in buffered.into_iter().filter(|(offset, _)| *offset > mark) {
            let (ticket, command) = Command::read(&record).map_err(Fault::Unreadable)?;
            self.apply(offset, ticket, &command, record.len(), responses);
        }
        Ok(())
    }

    fn apply(
        &mut self,
        offset: u64,
        ticket: Ticket,
        command: &Command<'_>,
        length: usize,
        responses: &mut Responses,
    ) {
        self.topic_bytes += length as u64 + RECORD_OVERHEAD;
        // The ticket says which process has written the command, and which number it gave it.
        let is_ours = ticket.writer == self.writer;

        let response = match *command {
            Command::Mark => {
                self.open_mark = Some(OpenMark {
                    offset,
                    bytes_before: self.topic_bytes,
                });

                // Only the writer of the mark needs the sagas, to write their snapshot.
                let stored = if is_ours {
                    self.sagas.iter().cloned().collect()
                } else {
                    Vec::new()
                };

                Response::Marked(offset, stored)
            }
            Command::Complete { mark, .. } => {
                // The records before the mark are about to be deleted, so they no longer count.
                if let Some(completed) = self.open_mark.take_if(|open| open.offset == mark) {
                    self.topic_bytes -= completed.bytes_before;
                }
                Response::Ack
            }
            _ => self.sagas.apply(command),
        };

        if is_ours {
            responses.push((ticket.number, response));
        }
    }
}

impl CatchUp {
    /// Keeps a record for later. Returns a snapshot that this record completes, with the offset of its mark.
    fn buffer(
        &mut self,
        offset: u64,
        command: &Command<'_>,
        record: &[u8],
    ) -> Result<Option<(u64, PartialSnapshot)>, Fault> {
        match *command {
            Command::Mark => _ = self.snapshots.insert(offset, PartialSnapshot::default()),
            Command::Part { mark, sagas } => {
                // A snapshot whose mark lies in the gap is not in `snapshots`, since it may lack parts.
                if let Some(snapshot) = self.snapshots.get_mut(&mark) {
                    snapshot.bytes += record.len() as u64 + RECORD_OVERHEAD;
                    snapshot::read(sagas, &mut snapshot.sagas).ok_or(DAMAGED)?;
                    return Ok(None);
                }
            }
            Command::Complete { mark, saga_count } => {
                if let Some(snapshot) = self.snapshots.remove(&mark) {
                    if snapshot.sagas.len() as u64 != saga_count {
                        return Err(DAMAGED);
                    }
                    return Ok(Some((mark, snapshot)));
                }
            }
            // Commands about sagas are only buffered.
            _ => {}
        }

        // Records before the first mark are not needed.
        if !self.snapshots.is_empty() {
            self.buffered.push((offset, record.into()));
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests;
