//! A running load of a cache in memory, from the side of the caller that runs it.

use std::{hash::Hash, sync::Arc};

use super::{MemoryEntries, loads::Ticket};
use crate::{
    deadlock::WaitGuard,
    flights::{FIRST_STEP, Flight, FlightResult},
    simple::load::{ErrorSharing, begin_wait},
};

/// The right and the duty to load a key. If it is dropped early, the callers that wait for it try again.
pub(in crate::simple) struct Loading<'a, K: Clone + Eq + Hash, V: Clone> {
    entries: &'a MemoryEntries<K, V>,
    ticket: Ticket,
    /// Whether the load began during a sweep.
    is_tracked: bool,
    /// Whether the shard no longer knows the load.
    has_ended: bool,
    /// The flight of a load that has ended and has waiters.
    flight: Option<Arc<Flight<V>>>,
}

impl<'a, K: Clone + Eq + Hash, V: Clone> Loading<'a, K, V> {
    #[inline(always)]
    pub(super) fn new(entries: &'a MemoryEntries<K, V>, ticket: Ticket) -> Self {
        Self {
            entries,
            ticket,
            is_tracked: entries.shared.sweeps.track(ticket.id),
            has_ended: false,
            flight: None,
        }
    }

    /// Returns the id under which the load has to [run](crate::deadlock::run_as_load), and a guard for that time.
    ///
    /// If the caller is itself a load, it now waits for this one. That waits for nothing yet, so there is no cycle.
    #[inline(always)]
    pub(in crate::simple) fn begin(&self) -> (u64, Option<WaitGuard>) {
        (self.ticket.id, begin_wait(self.ticket.id).unwrap_or_default())
    }

    /// Fills the entry with the result of the load, and passes that to the waiters.
    #[inline(always)]
    pub(in crate::simple) fn finish<Q: ToOwned<Owned = K> + ?Sized, E>(
        &mut self,
        key: &Q,
        loaded: Result<V, E>,
        sharing: &ErrorSharing<E>,
    ) -> Result<V, E> {
        self.entries.counters.count_load(loaded.is_ok());
        let is_stored = matches!(&loaded, Ok(value) if self.fill(key, value));
        self.end();

        if let Some(flight) = &self.flight {
            // A value that was stored is still current. Any other may be older than a write that a waiter has seen.
            let step = if is_stored {
                flight.begin_step()
            } else {
                FIRST_STEP
            };
            flight.finish(|| sharing.to_result(loaded.as_ref().map(|value| (value, step))));
        }
        loaded
    }

    /// Stores `value` unless the key has changed since the load began. Returns whether it did.
    #[inline(always)]
    fn fill<Q: ToOwned<Owned = K> + ?Sized>(&mut self, key: &Q, value: &V) -> bool {
        let shared = &*self.entries.shared;
        let Some(terms) = self.entries.terms(key, value) else {
            self.entries.remove_stale(&key.to_owned());
            return false;
        };

        // The value may be derived from an entry that a sweep has removed since.
        if self.is_tracked && !shared.sweeps.admit(self.ticket.id, key.to_owned()) {
            return false;
        }

        let (value, now) = (value.clone(), shared.now_ms());
        let mut shard = shared.shards.lock(self.ticket.hash);
        let (flight, key) = shard.loads.end(self.ticket, true);
        (self.flight, self.has_ended) = (flight, true);

        let Some(key) = key else {
            drop(shard);
            self.entries.counters.refused_revoked.increment();
            return false;
        };

        // Whatever stores an entry removes the row of its key, so none has appeared during the load. There
        // can only be one that the read has taken for stale.
        let hash = self.ticket.hash;
        let may_exist = self.entries.stale_ms > 0;
        let old = may_exist.then(|| shard.table.index_of(hash, &key)).flatten();
        shared.store(shard, now, hash, old, (key, value), terms)
    }

    #[cold]
    #[inline(never)]
    fn clean_up(&mut self) {
        self.end();
        if self.is_tracked {
            self.entries.shared.sweeps.untrack(self.ticket.id);
        }
        if let Some(flight) = &self.flight {
            flight.finish(FlightResult::unfinished);
        }
    }

    /// Ends the load without a value, unless it has ended.
    #[inline(always)]
    fn end(&mut self) {
        if !std::mem::replace(&mut self.has_ended, true) {
            let mut shard = self.entries.shared.shards.lock(self.ticket.hash);
            self.flight = shard.loads.end(self.ticket, false).0;
        }
    }
}

impl<K: Clone + Eq + Hash, V: Clone> Drop for Loading<'_, K, V> {
    #[inline(always)]
    fn drop(&mut self) {
        // Each read has room for a load, so this has to be small enough to be inlined.
        if !self.has_ended || self.is_tracked || self.flight.is_some() {
            self.clean_up();
        }
    }
}
