//! The participants of one season, in the order of their places.
//!
//! Participants are sorted by their *merit*: the points, negated if the lowest points win. A report only
//! stores the merit and marks the participant as *moved*. The next read brings the order up to date, so a
//! participant who gets points many times in between is sorted in once.
//!
//! The order consists of *keys*, each a merit and the index of a participant. Between equal merits, either
//! the ids decide or the *arrivals*: who reached that merit first.

use std::{cmp::Ordering, hash::BuildHasher, mem};

use hashbrown::{DefaultHashBuilder, HashTable, hash_table};

use super::{id::Id, order::Order, query::Query, ranking::Ranking};
use crate::{Batch, Entry, MAX_POINTS, Matches, Row, Scoring, Ties};

/// The merit before the first report and after a removal. It is below every other.
const NO_MERIT: i64 = i64::MIN;
/// If more than one in so many participants has moved, sorting is faster than moving each.
const SORT_ALL_RATIO: usize = 16;

#[derive(Clone, Debug)]
pub(crate) struct Table {
    ranking: Ranking,
    /// In the order of their first reports. A participant is referred to by the index in this list.
    participants: Vec<Participant>,
    index_by_id: HashTable<u32>,
    hasher: DefaultHashBuilder,
    /// One for each participant under [`Ties::Earlier`], and otherwise empty.
    arrivals: Vec<Arrival>,
    /// The sequence number of the latest arrival.
    last_arrival: u64,
    /// The number of participants with points.
    ranked: u64,
    /// Whether any participant has had a name.
    has_names: bool,
    order: Order<Key>,
    /// The participants whose keys in `order` are out of date.
    moved: Vec<u32>,
}

#[derive(Clone, Debug)]
struct Participant {
    id: Id,
    name: Option<Box<str>>,
    merit: i64,
    /// The merit with which the participant was last sorted. It is needed to find the outdated key in the
    /// order.
    sorted_merit: i64,
    /// Whether the participant is listed in `Table::moved`.
    has_moved: bool,
}

/// When a participant reached the present merit, as a sequence number of the table.
#[derive(Clone, Copy, Debug, Default)]
struct Arrival {
    latest: u64,
    /// The one by which the participant's key is sorted in the order.
    sorted: u64,
}

#[derive(Clone, Copy, Debug)]
struct Key {
    merit: i64,
    index: u32,
}

impl Table {
    pub(crate) fn new(ranking: Ranking) -> Self {
        Self {
            ranking,
            participants: Vec::new(),
            index_by_id: HashTable::new(),
            hasher: DefaultHashBuilder::default(),
            arrivals: Vec::new(),
            last_arrival: 0,
            ranked: 0,
            has_names: false,
            order: Order::default(),
            moved: Vec::new(),
        }
    }

    /// The number of participants with points.
    pub(crate) const fn ranked(&self) -> u64 {
        self.ranked
    }

    pub(crate) const fn has_names(&self) -> bool {
        self.has_names
    }

    /// Whether a participant has points.
    pub(crate) fn contains(&self, id: &str) -> bool {
        self.find_ranked(id).is_some()
    }

    pub(crate) fn name(&self, id: &str) -> Option<&str> {
        self.participants[self.find_ranked(id)? as usize].name.as_deref()
    }

    /// Applies reported points to a participant, who is added if new. `scoring` decides whether the best
    /// report counts, or the sum of all.
    #[inline]
    pub(crate) fn report(&mut self, entry: Entry<'_>, scoring: Scoring) {
        let index = self.find_or_add(entry.id);
        let participant = &mut self.participants[index as usize];
        if let Some(name) = entry.name
            && participant.name.as_deref() != Some(name)
        {
            participant.name = Some(name.into());
            self.has_names = true;
        }

        let old_merit = participant.merit;
        let reported = self.ranking.merit(entry.points);
        let new_merit = match scoring {
            // A higher merit is better in both cases, because the points are negated for `Lowest`.
            Scoring::Highest | Scoring::Lowest => reported.max(old_merit),
            Scoring::Sum if old_merit == NO_MERIT => reported,
            Scoring::Sum => old_merit.saturating_add(reported).clamp(-MAX_POINTS, MAX_POINTS),
        };

        if new_merit != old_merit {
            self.ranked += u64::from(old_merit == NO_MERIT);
            self.set_merit(index, new_merit);
        }
    }

    /// Removes a participant; returns whether it had points.
    pub(crate) fn remove(&mut self, id: &str) -> bool {
        let Some(index) = self.find_ranked(id) else {
            return false;
        };

        // The participant stays in the list without a merit, so that the indexes of the others remain valid.
        self.participants[index as usize].name = None;
        self.ranked -= 1;
        self.set_merit(index, NO_MERIT);
        true
    }

    /// Up to `max` rows after the first `offset`.
    pub(crate) fn rows(&mut self, offset: u64, max: usize) -> Vec<Row> {
        self.rows_if(offset, max, |_| true)
    }

    /// Those of the [`rows`](Self::rows) that match `query`. The others are not copied.
    pub(crate) fn matching_rows(&mut self, query: &Query, offset: u64, max: usize) -> Matches {
        let is_match =
            |participant: &Participant| query.matches(participant.id.as_str(), participant.name.as_deref());
        let end = offset.saturating_add(max as u64);

        Matches {
            rows: self.rows_if(offset, max, is_match),
            next: (end <= self.ranked).then_some(end),
        }
    }

    fn rows_if(&mut self, offset: u64, max: usize, is_wanted: impl Fn(&Participant) -> bool) -> Vec<Row> {
        self.update_order();

        let skipped = usize::try_from(offset).unwrap_or(usize::MAX);
        let mut keys = self.order.iter_from(skipped).take(max).peekable();
        let Some(first) = keys.peek() else {
            return Vec::new();
        };
        // The first row may be tied with rows before `offset`. A shared rank follows from the number of
        // participants with more merit.
        let with_more_merit = self.order.count_ahead(|other| other.merit > first.merit);
        let mut numbering = self.ranking.numbering(offset, with_more_merit as u64);

        let mut rows = Vec::new();
        for key in keys {
            let (position, rank) = numbering.next(key.merit);
            let participant = &self.participants[key.index as usize];
            if !is_wanted(participant) {
                continue;
            }

            rows.push(Row {
                position,
                rank,
                id: participant.id.as_str().into(),
                name: participant.name.clone(),
                points: self.ranking.points(key.merit),
            });
        }

        rows
    }

    /// The row of a participant, with up to `neighbours` rows before and after it; nothing without points.
    pub(crate) fn around(&mut self, id: &str, neighbours: usize) -> Vec<Row> {
        self.update_order();
        let Some(index) = self.find_ranked(id) else {
            return Vec::new();
        };

        let key = Key {
            merit: self.participants[index as usize].merit,
            index,
        };
        let offset = self.order.count_ahead(|other| self.compare(other, &key).is_lt());
        let rows_before = neighbours.min(offset);
        let max_rows = (rows_before + 1).saturating_add(neighbours);

        self.rows((offset - rows_before) as u64, max_rows)
    }

    /// All participants, as the bytes of batches of about `block_bytes` each. Reporting them to an empty
    /// table restores this one.
    pub(crate) fn blocks(&self, block_bytes: usize) -> Vec<Vec<u8>> {
        let mut indexes: Vec<usize> = (0..self.participants.len()).collect();
        if self.ranking.ties == Ties::Earlier {
            // List the participants in the order of their arrivals, so that the restored table breaks ties in
            // the same way.
            indexes.sort_unstable_by_key(|index| self.arrivals[*index].latest);
        }

        let mut blocks = Vec::new();
        let mut batch = Batch::default();
        for index in indexes {
            let participant = &self.participants[index];
            if participant.merit == NO_MERIT {
                continue;
            }

            if batch.as_bytes().len() >= block_bytes {
                blocks.push(mem::take(&mut batch).into_bytes());
            }
            batch.push_unchecked(Entry {
                id: participant.id.as_str(),
                points: self.ranking.points(participant.merit),
                name: participant.name.as_deref(),
            });
        }

        blocks.push(batch.into_bytes());
        blocks
    }

    #[inline]
    fn find_or_add(&mut self, id: &str) -> u32 {
        let id_of = |index: &u32| self.participants[*index as usize].id.as_bytes();
        let entry = self.index_by_id.entry(
            self.hasher.hash_one(id.as_bytes()),
            |other| id_of(other) == id.as_bytes(),
            |other| self.hasher.hash_one(id_of(other)),
        );

        let vacant = match entry {
            hash_table::Entry::Occupied(occupied) => return *occupied.get(),
            hash_table::Entry::Vacant(vacant) => vacant,
        };

        // The memory for more participants than a `u32` counts would exceed that of any machine.
        let index = self.participants.len() as u32;
        vacant.insert(index);
        self.participants.push(Participant {
            id: Id::new(id),
            name: None,
            merit: NO_MERIT,
            sorted_merit: NO_MERIT,
            has_moved: false,
        });
        if self.ranking.ties == Ties::Earlier {
            self.arrivals.push(Arrival::default());
        }

        index
    }

    /// The index of a participant with points.
    fn find_ranked(&self, id: &str) -> Option<u32> {
        let hash = self.hasher.hash_one(id.as_bytes());
        let has_id = |index: &u32| self.participants[*index as usize].id.as_bytes() == id.as_bytes();
        let index = *self.index_by_id.find(hash, has_id)?;

        (self.participants[index as usize].merit != NO_MERIT).then_some(index)
    }

    /// Stores a new merit, and marks the participant as moved. The order stays as it is until `update_order`.
    fn set_merit(&mut self, index: u32, merit: i64) {
        let participant = &mut self.participants[index as usize];
        participant.merit = merit;
        if !participant.has_moved {
            participant.has_moved = true;
            self.moved.push(index);
        }

        if let Some(arrival) = self.arrivals.get_mut(index as usize) {
            self.last_arrival += 1;
            arrival.latest = self.last_arrival;
        }
    }

    /// Brings the keys of all moved participants up to date.
    fn update_order(&mut self) {
        let moved = mem::take(&mut self.moved);
        // Taken out, so that it can change while its comparisons borrow the table.
        let mut order = mem::take(&mut self.order);

        if moved.len() > self.participants.len() / SORT_ALL_RATIO {
            order = self.sort_all(&order, &moved);
        } else {
            for index in moved {
                self.move_one(&mut order, index);
            }
        }

        self.order = order;
    }

    /// Builds a new order from the keys of `old` that are still valid, and new keys for those who have
    /// `moved`.
    fn sort_all(&mut self, old: &Order<Key>, moved: &[u32]) -> Order<Key> {
        // The keys that stay are in order, which the sort makes use of.
        let mut keys: Vec<Key> = old
            .iter_from(0)
            .filter(|key| !self.participants[key.index as usize].has_moved)
            .collect();
        for index in moved {
            if let Some(key) = self.renew_key(*index) {
                keys.push(key);
            }
        }

        keys.sort_by(|a, b| self.compare(a, b));
        Order::new(&keys)
    }

    /// Removes the old key of a participant from `order`, and inserts the new one. The old key must go first:
    /// it can only be found while the arrival by which it was sorted is unchanged.
    fn move_one(&mut self, order: &mut Order<Key>, index: u32) {
        let old = Key {
            merit: self.participants[index as usize].sorted_merit,
            index,
        };
        if old.merit != NO_MERIT {
            // The closure locates the key to remove: it is true for all keys that are ahead of it.
            order.remove(|other| self.compare(other, &old).is_lt());
        }

        if let Some(new) = self.renew_key(index) {
            order.insert(new, |other| self.compare(other, &new).is_lt());
        }
    }

    /// Marks a moved participant as sorted by the latest values, and returns the key for them; `None` after a
    /// removal.
    fn renew_key(&mut self, index: u32) -> Option<Key> {
        if let Some(arrival) = self.arrivals.get_mut(index as usize) {
            arrival.sorted = arrival.latest;
        }

        let participant = &mut self.participants[index as usize];
        participant.sorted_merit = participant.merit;
        participant.has_moved = false;

        let merit = participant.merit;
        (merit != NO_MERIT).then_some(Key { merit, index })
    }

    /// `Less` if `a` is ahead of `b`.
    fn compare(&self, a: &Key, b: &Key) -> Ordering {
        let a_index = a.index as usize;
        let b_index = b.index as usize;

        b.merit.cmp(&a.merit).then_with(|| match self.ranking.ties {
            Ties::Earlier => self.arrivals[a_index].sorted.cmp(&self.arrivals[b_index].sorted),
            // By the bytes of the ids, as Redis does it.
            Ties::Shared => {
                let a_id = self.participants[a_index].id.as_bytes();
                let b_id = self.participants[b_index].id.as_bytes();
                a_id.cmp(b_id)
            }
        })
    }
}
