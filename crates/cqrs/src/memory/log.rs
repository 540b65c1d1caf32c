//! The log of a shard: full chunks, which readers share without a copy, and the one that is being written.
//!
//! Events are numbered from 1. Every full chunk has `CHUNK_LEN` events, so the number of an event gives its
//! chunk and its index there.

use std::{mem, sync::Arc};

use crate::{
    Batch, Kind,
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
    pub(super) const fn head(&self) -> u64 {
        (self.full.len() * CHUNK_LEN + self.tail.len()) as u64
    }

    /// Appends an event. `back` is the distance to the previous event of its stream, or 0 for the first.
    pub(super) fn push(
        &mut self,
        version: u64,
        back: u32,
        stream: &[u8],
        kind: &Kind,
        payload: &[u8],
        metadata: &[u8],
    ) {
        if self.tail.len() == CHUNK_LEN || self.full.is_empty() && self.tail.len() == 0 {
            self.begin_chunk();
        }

        let position = EventPosition {
            from_base: self.tail.len() as u32,
            version,
            back,
        };

        self.tail.push(
            position,
            stream,
            (kind.name(), kind.version()),
            || kind.clone(),
            payload,
            metadata,
        );
    }

    fn begin_chunk(&mut self) {
        let bytes = self.tail.bytes();
        let next = self.head() + 1;

        // Reserves a little more memory than the previous chunk took.
        let full = mem::replace(
            &mut self.tail,
            Chunk::with_capacity(next, CHUNK_LEN, bytes + bytes / 16),
        );

        if full.len() > 0 {
            self.full.push(Arc::new(full));
        }
    }

    /// Returns events after the number `after`, at most to the end of their chunk.
    pub(super) fn read(&self, shard: u32, after: u64, limit: usize) -> Batch {
        let head = self.head();
        if after >= head || limit == 0 {
            return Batch::empty(shard);
        }

        let chunk_index = after as usize / CHUNK_LEN;
        let from = after as usize % CHUNK_LEN;
        let to = |length: usize| length.min(from.saturating_add(limit));

        match self.full.get(chunk_index) {
            Some(chunk) => {
                let to = to(chunk.len());
                let is_end = (chunk_index * CHUNK_LEN + to) as u64 == head;
                Batch::new(shard, Arc::clone(chunk), from..to, is_end)
            }
            // The last chunk is still being written, so the reader gets a copy.
            None => {
                let to = to(self.tail.len());
                let part = self.tail.part(from..to);
                Batch::new(shard, Arc::new(part), 0..to - from, to == self.tail.len())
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
