//! The cache of the states of aggregates, by the names of their streams.
//!
//! It is split into shards, each with a lock. A full shard evicts the entries that were not used since
//! its last eviction. While a task executes commands for an aggregate, the task has the state, and the
//! entry has the queue of its commands.

use std::collections::VecDeque;

use backends::Result;
use hashbrown::{HashTable, hash_table};
use parking_lot::{Mutex, MutexGuard};

use super::{LoadedState, task::QueuedCommand};
use crate::{Aggregate, NewEvents, StreamId, stream_id::hash};

/// More than there are CPUs, so that two callers rarely need the same shard.
const SHARDS: usize = 64;

pub(super) struct StateCache<A: Aggregate> {
    shards: Box<[Mutex<Shard<A>>]>,
    /// The maximum number of states in each shard.
    shard_capacity: usize,
}

pub(super) struct Shard<A: Aggregate> {
    /// The entries are boxed, so that the table stays small, and can grow without moving states.
    table: HashTable<Box<Entry<A>>>,
    /// The buffer into which a command that runs under this shard's lock encodes its events. It is reused,
    /// which saves allocations.
    pub(super) events: NewEvents,
}

/// The cached state of one aggregate. It is kept small, because CPU cache misses on it take much of the time
/// of a command.
pub(super) struct Entry<A: Aggregate> {
    pub(super) stream: StreamId,
    pub(super) loaded: LoadedState<A>,
    /// Commands that wait for the task of this aggregate, which then holds the state; `None` if there is no
    /// task.
    #[expect(
        clippy::box_collection,
        reason = "most entries have none, and all are smaller"
    )]
    pub(super) waiting: Option<Box<VecDeque<QueuedCommand<A>>>>,
    /// Whether the entry was used since the last time that entries were removed.
    is_used: bool,
}

impl<A: Aggregate> StateCache<A> {
    pub(super) fn new(capacity: usize) -> Self {
        let shard = || {
            Mutex::new(Shard {
                table: HashTable::new(),
                events: NewEvents::new(),
            })
        };

        Self {
            shards: (0..SHARDS).map(|_| shard()).collect(),
            shard_capacity: (capacity / SHARDS).max(1),
        }
    }

    pub(super) fn lock(&self, hash: u64) -> MutexGuard<'_, Shard<A>> {
        // The hash table uses the lowest and the highest bits, so the shard is chosen by others.
        self.shards[(hash >> 48) as usize % SHARDS].lock()
    }

    /// Returns a copy of the state of a stream, unless a task holds it.
    pub(super) fn copy(&self, stream: &StreamId) -> Option<LoadedState<A>> {
        let shard = self.lock(stream.hash());
        let entry = shard.table.find(stream.hash(), |entry| entry.stream == *stream)?;
        entry.waiting.is_none().then(|| entry.loaded.clone())
    }

    /// Returns the entry for `key`, which is created if necessary, and the shard's buffer for events. `shard`
    /// is the result of `lock(hash)`. Fails if `key` is not valid in the name of a stream.
    pub(super) fn entry<'a>(
        &self,
        shard: &'a mut Shard<A>,
        hash: u64,
        key: &str,
    ) -> Result<(&'a mut Entry<A>, &'a mut NewEvents)> {
        let Shard { table, events } = shard;
        // Make room only if the key is new.
        if table.len() >= self.shard_capacity && table.find(hash, |entry| entry.has_key(hash, key)).is_none()
        {
            evict(table, self.shard_capacity);
        }

        let entry = match table.entry(
            hash,
            |entry| entry.has_key(hash, key),
            |entry| entry.stream.hash(),
        ) {
            hash_table::Entry::Occupied(entry) => entry.into_mut(),
            hash_table::Entry::Vacant(slot) => {
                let stream = StreamId::new(A::CATEGORY, key)?;
                let loaded = LoadedState::default();
                let waiting = None;

                slot.insert(Box::new(Entry {
                    stream,
                    loaded,
                    waiting,
                    is_used: true,
                }))
                .into_mut()
            }
        };

        entry.is_used = true;
        Ok((entry, events))
    }
}

impl<A: Aggregate> Shard<A> {
    pub(super) fn find(&mut self, stream: &StreamId) -> Option<&mut Entry<A>> {
        self.table
            .find_mut(stream.hash(), |entry| entry.stream == *stream)
            .map(AsMut::as_mut)
    }
}

impl<A: Aggregate> Entry<A> {
    fn has_task(&self) -> bool {
        self.waiting.is_some()
    }

    fn has_key(&self, hash: u64, key: &str) -> bool {
        self.stream.hash() == hash && self.stream.key_bytes() == key.as_bytes()
    }
}

/// The hash of a key, by which its entry is found.
pub(super) fn key_hash<A: Aggregate>(key: &str) -> u64 {
    hash(A::CATEGORY, key)
}

/// Removes the entries that were not used since the last call, and every second one if that is not enough.
/// Entries with a task stay, because they hold its queue of commands.
fn evict<A: Aggregate>(table: &mut HashTable<Box<Entry<A>>>, shard_capacity: usize) {
    table.retain(|entry| {
        let was_used = std::mem::replace(&mut entry.is_used, false);
        was_used || entry.has_task()
    });

    // If less than an eighth of the capacity is free, the next eviction would follow soon. Each scans the
    // whole table, so remove more now.
    if table.len() > shard_capacity - shard_capacity / 8 {
        let mut keep_this_one = false;
        table.retain(|entry| {
            keep_this_one = !keep_this_one;
            keep_this_one || entry.has_task()
        });
    }
}
