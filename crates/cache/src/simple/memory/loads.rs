//! The running loads of one shard.
//!
//! A key that is being loaded has one row, which is its *flight* and its *lease* at once: callers find the load to
//! wait for there, and a load may fill the entry only if its row is still there. An insert or an invalidation just
//! removes the row.

use std::{borrow::Borrow, collections::BTreeMap, ops::Range, sync::Arc};

use hashbrown::{HashTable, hash_table::OccupiedEntry};
use tokio::time::Instant;

use crate::{
    flights::{Arrival, Flight, Follower, next_id},
    memory::spread,
};

pub(in crate::simple) struct Loads<K, V> {
    /// The row that was added last. It is usually the only one, and then never enters the hash table. It moves there
    /// as soon as a key is looked up.
    newest: Option<Row<K>>,
    rows: HashTable<Row<K>>,
    /// What the waiters of a load need, by its id. The first waiter creates it, and it outlasts the row.
    flights: BTreeMap<u64, Arc<Flight<V>>>,
}

struct Row<K> {
    key: K,
    fingerprint: u32,
    /// Identifies the row. It is the id of the load that has created it.
    lease: u64,
    /// The id of the load that callers wait for.
    leader: Option<u64>,
    /// The number of loads that share the lease. There are several if one is overdue, or after failures. The first
    /// to succeed is cached.
    holders: u32,
}

/// Identifies a running load and its row.
#[derive(Clone, Copy)]
pub(super) struct Ticket {
    pub(super) hash: u64,
    /// Unique in this process.
    pub(super) id: u64,
    lease: u64,
}

impl<K, V> Default for Loads<K, V> {
    fn default() -> Self {
        Self {
            newest: None,
            rows: HashTable::new(),
            flights: BTreeMap::new(),
        }
    }
}

impl<K: Eq, V> Loads<K, V> {
    /// Begins the only load of `key`. Returns `None` if another one is running.
    #[inline(always)]
    pub(super) fn begin_first<Q>(&mut self, hash: u64, key: &Q) -> Option<Ticket>
    where
        K: Borrow<Q>,
        Q: Eq + ToOwned<Owned = K> + ?Sized,
    {
        match self.find(hash, key) {
            Some(_) => None,
            None => Some(self.add_row(hash, key.to_owned(), true)),
        }
    }

    /// Begins a load beside any others of `key`. If it `leads`, later callers wait for this one.
    pub(super) fn begin(&mut self, hash: u64, key: &K, leads: bool) -> Ticket
    where
        K: Clone,
    {
        let Some(row) = self.find(hash, key).map(OccupiedEntry::into_mut) else {
            return self.add_row(hash, key.clone(), leads);
        };

        let (id, lease) = (next_id(), row.lease);
        row.holders += 1;
        row.leader = leads.then_some(id).or(row.leader);
        Ticket { hash, id, lease }
    }

    /// Waits for the leader of `key`, unless there is none or it is overdue at the start of `period`. The first
    /// waiter sets its deadline to the end of `period`.
    pub(super) fn follow(
        &mut self,
        hash: u64,
        key: &K,
        arrival: &mut Arrival,
        period: &Range<Instant>,
    ) -> Option<Follower<V>> {
        let id = self.find(hash, key)?.get().leader?;
        let flight = self.flights.entry(id);
        let flight = flight.or_insert_with(|| Flight::of_running_load(id, period.end));
        flight.follow(arrival, Some(period))
    }

    /// Ends a load. Returns its flight if it has waiters, and its key if it `has_value` and may store that.
    #[inline(always)]
    pub(super) fn end(&mut self, ticket: Ticket, has_value: bool) -> (Option<Arc<Flight<V>>>, Option<K>) {
        let has_waiters = !self.flights.is_empty();
        let flight = has_waiters.then(|| self.flights.remove(&ticket.id)).flatten();

        let is_own = |row: &Row<K>| row.lease == ticket.lease;
        if let Some(row) = self.newest.take_if(|row| is_own(row)) {
            return (flight, has_value.then_some(row.key));
        }

        let Ok(mut found) = self.rows.find_entry(spread(ticket.hash as u32), is_own) else {
            return (flight, None);
        };

        let row = found.get_mut();
        if has_value || row.holders == 1 {
            let (row, _) = found.remove();
            return (flight, has_value.then_some(row.key));
        }

        row.holders -= 1;
        row.leader.take_if(|leader| *leader == ticket.id);
        (flight, None)
    }

    /// Keeps the running loads of `key` from storing their values, and callers from joining them.
    #[inline(always)]
    pub(super) fn revoke<Q: Eq + ?Sized>(&mut self, hash: u64, key: &Q)
    where
        K: Borrow<Q>,
    {
        drop(self.find(hash, key).map(OccupiedEntry::remove));
    }

    pub(super) fn revoke_all(&mut self) {
        self.newest = None;
        self.rows.clear();
    }

    #[inline(always)]
    fn find<Q: Eq + ?Sized>(&mut self, hash: u64, key: &Q) -> Option<OccupiedEntry<'_, Row<K>>>
    where
        K: Borrow<Q>,
    {
        if self.newest.is_some() {
            self.file_newest();
        } else if self.rows.is_empty() {
            return None;
        }

        let has_key = |row: &Row<K>| row.key.borrow() == key;
        self.rows.find_entry(spread(hash as u32), has_key).ok()
    }

    #[inline(never)]
    fn file_newest(&mut self) {
        if let Some(row) = self.newest.take() {
            let hash = |row: &Row<K>| spread(row.fingerprint);
            self.rows.insert_unique(hash(&row), row, hash);
        }
    }

    /// Call this after [`find`](Self::find), which has made room for the row.
    #[inline(always)]
    fn add_row(&mut self, hash: u64, key: K, leads: bool) -> Ticket {
        let id = next_id();
        self.newest = Some(Row {
            key,
            fingerprint: hash as u32,
            lease: id,
            leader: leads.then_some(id),
            holders: 1,
        });
        Ticket { hash, id, lease: id }
    }
}
