//! The rule of a semaphore, which `exchange.lua` and `semaphores2.sql` mirror.
//!
//! Each key has a queue of *tickets* in the order of their arrival, and each ticket carries the limit of its caller. A
//! ticket holds a permit if all tickets ahead of it do, and if they are fewer than its limit. The others wait.
//!
//! Tickets join only at the back. So a holder stays one until it leaves, nobody overtakes a waiter, and callers with
//! different limits can share a queue.

use std::collections::VecDeque;

/// The tickets of one key. `W` is what wakes a waiter.
pub(super) struct Queue<W> {
    tickets: VecDeque<Ticket<W>>,
    /// The number of tickets at the front that hold a permit.
    holders: u32,
}

struct Ticket<W> {
    id: u64,
    limit: u32,
    waiter: Option<W>,
}

impl<W> Queue<W> {
    pub(super) const fn new() -> Self {
        Self {
            tickets: VecDeque::new(),
            holders: 0,
        }
    }

    pub(super) const fn holders(&self) -> u32 {
        self.holders
    }

    pub(super) fn is_empty(&self) -> bool {
        self.tickets.is_empty()
    }

    /// Whether a new ticket with this limit would hold a permit at once.
    pub(super) fn has_room(&self, limit: u32) -> bool {
        self.holders < limit && self.holders as usize == self.tickets.len()
    }

    /// Adds a ticket at the back. It needs a `waiter` unless the queue [has room](Self::has_room).
    pub(super) fn join(&mut self, id: u64, limit: u32, waiter: Option<W>) {
        self.holders += u32::from(self.has_room(limit));
        self.tickets.push_back(Ticket { id, limit, waiter });
    }

    /// Removes a ticket, and returns the waiters that hold a permit as a result.
    pub(super) fn leave(&mut self, id: u64) -> Vec<W> {
        // Ids ascend, because they are drawn when their tickets join.
        if let Ok(index) = self.tickets.binary_search_by_key(&id, |ticket| ticket.id) {
            self.tickets.remove(index);
            self.holders -= u32::from(index < self.holders as usize);
        }

        let mut admitted = Vec::new();
        while let Some(next) = self.tickets.get_mut(self.holders as usize)
            && self.holders < next.limit
        {
            self.holders += 1;
            admitted.extend(next.waiter.take());
        }
        admitted
    }
}
