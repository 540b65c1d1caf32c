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
    /// The number of tickets that hold a permit. The rule needs neither their order nor their limits.
    holders: u32,
    waiters: VecDeque<Waiter<W>>,
}

struct Waiter<W> {
    id: u64,
    limit: u32,
    signal: W,
}

impl<W> Queue<W> {
    pub(super) const fn new() -> Self {
        Self {
            holders: 0,
            waiters: VecDeque::new(),
        }
    }

    pub(super) const fn holders(&self) -> u32 {
        self.holders
    }

    /// Adds a ticket if it would hold a permit at once, and returns whether it did.
    pub(super) fn try_hold(&mut self, limit: u32) -> bool {
        let has_room = self.holders < limit && self.waiters.is_empty();
        self.holders += u32::from(has_room);
        has_room
    }

    /// Adds a ticket for which [`try_hold`](Self::try_hold) has failed. Its `id` has to exceed those of all others.
    pub(super) fn wait(&mut self, id: u64, limit: u32, signal: W) {
        self.waiters.push_back(Waiter { id, limit, signal });
    }

    /// Removes a ticket, and returns the signals of the waiters that hold a permit as a result.
    #[inline]
    pub(super) fn leave(&mut self, id: u64) -> Vec<W> {
        match self.waiters.binary_search_by_key(&id, |waiter| waiter.id) {
            Ok(index) => drop(self.waiters.remove(index)),
            Err(_) => self.holders -= 1,
        }

        let mut admitted = Vec::new();
        while let Some(next) = self.waiters.pop_front_if(|next| self.holders < next.limit) {
            self.holders += 1;
            admitted.push(next.signal);
        }
        admitted
    }
}
