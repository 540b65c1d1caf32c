//! Rebuilds the sagas by applying the records of the topic in order.
//!
//! Compaction writes a *mark*, and then a *copy*: a snapshot of all sagas at that mark. A *gap* is a range of
//! records that were deleted before this process read them.
//!
//! A copy consists of `Part` records and a final `Whole` record, and other commands may lie between them.
//! Without a gap, copies are ignored. After a gap, records are buffered until a copy is complete. The copy
//! then replaces the sagas, and the buffered records after its mark are applied.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    command::{Command, Ticket},
    copy,
    sagas::{Response, Sagas},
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
    next: u64,
    sagas: Sagas,
    catch_up: Option<CatchUp>,
    /// The size of all records since the beginning, or since the last mark with a complete copy.
    bytes: u64,
    /// The offset of the last mark whose copy is not complete, and the value of `bytes` at that mark.
    marked: Option<(u64, u64)>,
}

/// The records after a gap, until they contain a complete copy to continue from.
#[derive(Debug)]
struct CatchUp {
    /// The offset of the first record after the gap.
    first: u64,
    /// All records before this offset have been applied.
    applied: u64,
    /// The copies by the offset of their mark.
    copies: BTreeMap<u64, PartialCopy>,
    /// The records since the first mark, with their offsets.
    later: Vec<(u64, Box<[u8]>)>,
}

/// The parts of a copy that have been read.
#[derive(Debug, Default)]
struct PartialCopy {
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
    /// The first offset after a gap, if no complete copy has followed yet.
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
            next: 0,
            sagas: Sagas::default(),
            catch_up: None,
            bytes: 0,
            marked: None,
        }
    }

    /// The sagas after all records before [`Progress::applied`].
    pub(super) fn sagas(&self) -> &Sagas {
        &self.sagas
    }

    pub(super) fn progress(&self) -> Progress {
        let read = self.next;
        match &self.catch_up {
            None => Progress {
                read,
                applied: read,
                gap: None,
            },
            Some(catch_up) => Progress {
                read,
                applied: catch_up.applied,
                gap: Some(catch_up.first),
            },
        }
    }

    /// Returns whether a compaction would free more space than its copy takes.
    pub(super) fn is_wasteful(&self) -> bool {
        let since = self.bytes - self.marked.map_or(0, |(_, before)| before);
        // The live sagas take `sagas.bytes()`. Beyond twice that, the obsolete bytes exceed the size of a
        // copy.
        self.catch_up.is_none() && since > 2 * self.sagas.bytes() + MIN_OBSOLETE_BYTES
    }

    /// Applies the record at `offset`. After a gap, buffers it until a copy is complete.
    pub(super) fn take(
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
        // A gap: the state cannot be continued, and has to be replaced by a copy.
        if offset > read {
            let copies = BTreeMap::new();
            let later = Vec::new();

            self.catch_up = Some(CatchUp {
                first: offset,
                applied,
                copies,
                later,
            });
        }

        self.next = offset + 1;
        let Some(catch_up) = &mut self.catch_up else {
            self.apply(offset, ticket, &command, record.len(), responses);
            return Ok(());
        };

        match catch_up.take(offset, &command, record)? {
            Some((mark, copied)) => self.join(mark, copied, responses),
            None => Ok(()),
        }
    }

    /// Replaces the sagas by a complete copy, and applies the buffered records after its mark, which is at
    /// the offset `from`.
    fn join(&mut self, from: u64, copied: PartialCopy, responses: &mut Responses) -> Result<(), Fault> {
        let later = self
            .catch_up
            .take()
            .map_or_else(Vec::new, |catch_up| catch_up.later);
        self.sagas = Sagas::default();
        self.bytes = copied.bytes;
        self.marked = None;
        for stored in copied.sagas.into_values() {
            self.sagas.insert(Arc::new(stored));
        }

        for (offset, record) in later.into_iter().filter(|(offset, _)| *offset > from) {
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
        self.bytes += length as u64 + RECORD_OVERHEAD;
        let is_ours = ticket.writer == self.writer;

        let response = match *command {
            Command::Mark => {
                self.marked = Some((offset, self.bytes));

                // Only the writer of the mark needs the sagas, to write their copy.
                let stored = if is_ours {
                    self.sagas.iter().cloned().collect()
                } else {
                    Vec::new()
                };

                Response::Marked(offset, stored)
            }
            Command::Whole { mark, .. } => {
                // The records before the mark are about to be deleted, so they no longer count.
                if let Some((_, before)) = self.marked.take_if(|(last, _)| *last == mark) {
                    self.bytes -= before;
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
    /// Returns a copy that this record completes, with the offset of its mark.
    fn take(
        &mut self,
        offset: u64,
        command: &Command<'_>,
        record: &[u8],
    ) -> Result<Option<(u64, PartialCopy)>, Fault> {
        match *command {
            Command::Mark => _ = self.copies.insert(offset, PartialCopy::default()),
            Command::Part { mark, sagas } => {
                if let Some(copied) = self.copies.get_mut(&mark) {
                    copied.bytes += record.len() as u64 + RECORD_OVERHEAD;
                    copy::read(sagas, &mut copied.sagas).ok_or(DAMAGED)?;
                    return Ok(None);
                }
            }
            Command::Whole { mark, sagas } => {
                if let Some(copied) = self.copies.remove(&mark) {
                    let is_whole = copied.sagas.len() as u64 == sagas;
                    return if is_whole {
                        Ok(Some((mark, copied)))
                    } else {
                        Err(DAMAGED)
                    };
                }
            }
            _ => {}
        }

        // Records before the first mark are not needed.
        if !self.copies.is_empty() {
            self.later.push((offset, record.into()));
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests;
