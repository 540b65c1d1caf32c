//! The queues of a semaphore in this process. Its tickets need no lease, because they cannot outlive their owners.
//!
//! As in the limiter's store in memory, a key is identified by its hash, so that no call has to copy it.

use std::{hash::BuildHasher as _, sync::Arc, time::Duration};

use hashbrown::{DefaultHashBuilder, HashTable};
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::timeout};

use super::{ALL_TAKEN, rule::Queue};
use crate::Refusal;

const SHARDS: usize = 16;
/// A table with room for this many keys is not worth shrinking.
const SMALL_TABLE: usize = 64;

#[derive(Default)]
pub(super) struct Memory {
    hasher: DefaultHashBuilder,
    /// Each has its own reference count, so that the tickets of all threads do not write to the same one.
    shards: [Arc<Mutex<Shard>>; SHARDS],
}

#[derive(Default)]
struct Shard {
    /// The queues that have tickets, with the hashes of their keys.
    queues: HashTable<(u64, Queue<oneshot::Sender<()>>)>,
    last_id: u64,
}

/// Leaves its queue when it is dropped.
pub(super) struct Ticket {
    shard: Arc<Mutex<Shard>>,
    hash: u64,
    /// 0 if the ticket has never waited.
    id: u64,
}

impl Memory {
    pub(super) fn try_acquire(&self, key: &[u8], limit: u32) -> Option<Ticket> {
        let (shard, hash) = self.locate(key);
        let is_holder = shard.lock().queue(hash).try_hold(limit);
        is_holder.then(|| Ticket::new(shard, hash, 0))
    }

    pub(super) async fn acquire(
        &self,
        key: &[u8],
        limit: u32,
        max_wait: Duration,
    ) -> Result<Ticket, Refusal> {
        if max_wait.is_zero() {
            return self.try_acquire(key, limit).ok_or(ALL_TAKEN);
        }

        let (ticket, turn) = self.join(key, limit);
        if let Some(turn) = turn
            && timeout(max_wait, turn).await.is_err()
        {
            return Err(ALL_TAKEN);
        }
        Ok(ticket)
    }

    pub(super) fn held(&self, key: &[u8]) -> u32 {
        let (shard, hash) = self.locate(key);
        let shard = shard.lock();
        let found = shard.queues.find(hash, |(other, _)| *other == hash);
        found.map_or(0, |(_, queue)| queue.holders())
    }

    /// Returns a new ticket, and if it has to wait, the signal for its turn.
    fn join(&self, key: &[u8], limit: u32) -> (Ticket, Option<oneshot::Receiver<()>>) {
        let (shard, hash) = self.locate(key);
        let mut locked = shard.lock();
        locked.last_id += 1;
        let id = locked.last_id;

        let queue = locked.queue(hash);
        let turn = (!queue.try_hold(limit)).then(|| {
            let (signal, turn) = oneshot::channel();
            queue.wait(id, limit, signal);
            turn
        });
        (Ticket::new(shard, hash, id), turn)
    }

    /// Returns the shard and the hash of `key`. The table of a shard uses the lowest and the highest bits of a hash.
    #[inline]
    fn locate(&self, key: &[u8]) -> (&Arc<Mutex<Shard>>, u64) {
        let hash = self.hasher.hash_one(key);
        (&self.shards[(hash >> 32) as usize % SHARDS], hash)
    }
}

impl Shard {
    /// Returns the queue of a key. If it is new, the caller has to add a ticket.
    #[inline]
    fn queue(&mut self, hash: u64) -> &mut Queue<oneshot::Sender<()>> {
        let entry = self
            .queues
            .entry(hash, |(other, _)| *other == hash, |(hash, _)| *hash);
        &mut entry.or_insert_with(|| (hash, Queue::new())).into_mut().1
    }

    /// Removes a ticket, and returns the waiters whose turn it is.
    #[inline]
    fn leave(&mut self, ticket: &Ticket) -> Vec<oneshot::Sender<()>> {
        let Ok(mut entry) = self
            .queues
            .find_entry(ticket.hash, |(hash, _)| *hash == ticket.hash)
        else {
            return Vec::new();
        };

        // Every limit admits a waiter to a queue without holders, so such a queue is empty.
        let queue = &mut entry.get_mut().1;
        let admitted = queue.leave(ticket.id);
        if queue.holders() > 0 {
            return admitted;
        }

        entry.remove();
        let needed = SMALL_TABLE.max(2 * self.queues.len());
        if self.queues.capacity() > 4 * needed {
            self.queues.shrink_to(needed, |(hash, _)| *hash);
        }
        admitted
    }
}

impl Ticket {
    fn new(shard: &Arc<Mutex<Shard>>, hash: u64, id: u64) -> Self {
        let shard = Arc::clone(shard);
        Self { shard, hash, id }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        // A waker may run any code, so the lock is released first.
        let admitted = self.shard.lock().leave(self);
        for waiter in admitted {
            // A waiter that has just given up passes the permit on when it drops its own ticket.
            let _ = waiter.send(());
        }
    }
}
