//! The log of a shard: full chunks, which readers share without a copy, and the one that is being written.
//!
//! Events are numbered from 1. Every full chunk has `CHUNK_LEN` events, so the number of an event gives its
//! chunk and its index there.

use std::{mem, sync::Arc};

use crate::{
    Kind,
    backend::Batch,
    batch::{Chunk, EventPosition, Record},
};

/// The number of events in a chunk.
const CHUNK_LEN: usize = 1_024;

#[derive(Default)]
pub(super) struct Log {
    full: Vec<Arc<Chunk>>,
    tail: Chunk,
}

impl Log {
    /// The number of the last event; 0 for an empty log.
    pub(super) const fn last_number(&self) -> u64 {
        (self.full.len() * CHUNK_LEN + self.tail.len()) as u64
    }

    /// Appends an event. `previous_distance` is the distance to the previous event of its stream, or 0 for
    /// the first.
    pub(super) fn push(
        &mut self,
        version: u64,
        previous_distance: u32,
        stream: &[u8],
        (kind, payload): (&Kind, &[u8]),
        metadata: &[u8],
        stamp: u64,
    ) {
        let is_first_event = self.full.is_empty() && self.tail.len() == 0;
        if is_first_event || self.tail.len() == CHUNK_LEN {
            self.begin_chunk(stamp);
        }

        let position = EventPosition {
            from_base: self.tail.len() as u32,
            version,
            previous_distance,
        };

        self.tail.push(
            position,
            stream,
            (kind.name(), kind.version()),
            // The chunk calls this only for a kind that it does not have yet.
            || kind.clone(),
            payload,
            metadata,
        );
        self.tail.set_stamp(stamp);
    }

    /// Moves the tail to the full chunks, and starts a new one at the next event number. `stamp` is that of its first
    /// event, which the others usually share.
    fn begin_chunk(&mut self, stamp: u64) {
        let bytes = self.tail.bytes();
        let next = self.last_number() + 1;

        // Reserves a little more memory than the previous chunk took.
        let full = mem::replace(
            &mut self.tail,
            Chunk::with_capacity(next, CHUNK_LEN, bytes + bytes / 16, stamp),
        );

        // Before the first event, the old tail is only an empty placeholder.
        if full.len() > 0 {
            self.full.push(Arc::new(full));
        }
    }

    /// Returns events after the number `after`, at most to the end of their chunk.
    pub(super) fn read(&self, shard: u32, after: u64, limit: usize) -> Batch {
        let last_number = self.last_number();
        if after >= last_number || limit == 0 {
            return Batch::empty(shard);
        }

        let chunk_index = after as usize / CHUNK_LEN;
        let from = after as usize % CHUNK_LEN;
        let wanted_end = from.saturating_add(limit);

        match self.full.get(chunk_index) {
            Some(chunk) => {
                let to = wanted_end.min(chunk.len());
                let is_end = (chunk_index * CHUNK_LEN + to) as u64 == last_number;
                Batch::new(shard, Arc::clone(chunk), from..to, is_end)
            }
            // The last chunk is still being written, so the reader gets a copy.
            None => {
                let to = wanted_end.min(self.tail.len());
                let copy = self.tail.copy_range(from..to);
                Batch::new(shard, Arc::new(copy), 0..to - from, to == self.tail.len())
            }
        }
    }

    /// Returns the chunk of the event with this number, and its index there.
    pub(super) fn find(&self, number: u64) -> (&Chunk, usize) {
        let index = number as usize - 1;
        let chunk = self
            .full
            .get(index / CHUNK_LEN)
            .map_or(&self.tail, |chunk| &**chunk);
        (chunk, index % CHUNK_LEN)
    }

    pub(super) fn record(&self, number: u64) -> &Record {
        let (chunk, index) = self.find(number);
        chunk.record(index)
    }
}
