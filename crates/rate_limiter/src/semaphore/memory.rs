//! The queues of a semaphore in this process. Its tickets need no lease, because they cannot outlive their owners.

use std::{hash::BuildHasher as _, sync::Arc, time::Duration};

use hashbrown::{DefaultHashBuilder, HashTable};
use parking_lot::Mutex;
use tokio::{sync::oneshot, time::timeout};

use super::{ALL_TAKEN, rule::Queue};
use crate::Refusal;

/// A table with room for this many keys is not worth shrinking.
const SMALL_TABLE: usize = 1_024;

#[derive(Default)]
pub(super) struct Memory {
    hasher: DefaultHashBuilder,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The keys that have tickets.
    entries: HashTable<Entry>,
    /// The entry that was removed last. The next new key reuses its allocations.
    spare: Option<Entry>,
    last_id: u64,
}

struct Entry {
    hash: u64,
    key: Vec<u8>,
    /// The id of the ticket that created the entry, by which tickets find it without a copy of the key.
    id: u64,
    queue: Queue<oneshot::Sender<()>>,
}

/// Leaves its queue when it is dropped.
pub(super) struct Ticket {
    memory: Arc<Memory>,
    hash: u64,
    entry_id: u64,
    id: u64,
}

impl Memory {
    pub(super) async fn acquire(
        self: &Arc<Self>,
        key: &[u8],
        limit: u32,
        max_wait: Duration,
    ) -> Result<Ticket, Refusal> {
        let (ticket, turn) = self.join(key, limit, !max_wait.is_zero()).ok_or(ALL_TAKEN)?;

        if let Some(turn) = turn
            && timeout(max_wait, turn).await.is_err()
        {
            return Err(ALL_TAKEN);
        }
        Ok(ticket)
    }

    pub(super) fn held(&self, key: &[u8]) -> u32 {
        let state = self.state.lock();
        let entry = state
            .entries
            .find(self.hasher.hash_one(key), |entry| entry.key == key);
        entry.map_or(0, |entry| entry.queue.holders())
    }

    /// Returns a new ticket, and if it has to wait, the signal for its turn.
    fn join(
        self: &Arc<Self>,
        key: &[u8],
        limit: u32,
        may_wait: bool,
    ) -> Option<(Ticket, Option<oneshot::Receiver<()>>)> {
        let hash = self.hasher.hash_one(key);
        let state = &mut *self.state.lock();
        state.last_id += 1;
        let id = state.last_id;

        let found = state
            .entries
            .entry(hash, |entry| entry.key == key, |entry| entry.hash);
        let entry = found
            .or_insert_with(|| Entry::new(hash, key, id, state.spare.take()))
            .into_mut();

        let must_wait = !entry.queue.has_room(limit);
        if must_wait && !may_wait {
            return None;
        }

        let (waiter, turn) = must_wait.then(oneshot::channel).unzip();
        entry.queue.join(id, limit, waiter);

        let ticket = Ticket {
            memory: Arc::clone(self),
            hash,
            entry_id: entry.id,
            id,
        };
        Some((ticket, turn))
    }
}

impl State {
    /// Removes a ticket, and returns the waiters whose turn it is.
    fn leave(&mut self, ticket: &Ticket) -> Vec<oneshot::Sender<()>> {
        let Ok(mut entry) = self
            .entries
            .find_entry(ticket.hash, |entry| entry.id == ticket.entry_id)
        else {
            return Vec::new();
        };

        let admitted = entry.get_mut().queue.leave(ticket.id);
        if entry.get().queue.is_empty() {
            self.spare = Some(entry.remove().0);
        }

        let needed = SMALL_TABLE.max(2 * self.entries.len());
        if self.entries.capacity() > 4 * needed {
            self.entries.shrink_to(needed, |entry| entry.hash);
        }
        admitted
    }
}

impl Entry {
    fn new(hash: u64, bytes: &[u8], id: u64, spare: Option<Self>) -> Self {
        let (mut key, queue) = spare.map_or((Vec::new(), Queue::new()), |spare| (spare.key, spare.queue));
        bytes.clone_into(&mut key);
        Self { hash, key, id, queue }
    }
}

impl Drop for Ticket {
    fn drop(&mut self) {
        // A waker may run any code, so the lock is released first.
        let admitted = self.memory.state.lock().leave(self);
        for waiter in admitted {
            // A waiter that has just given up passes the permit on when it drops its own ticket.
            let _ = waiter.send(());
        }
    }
}
