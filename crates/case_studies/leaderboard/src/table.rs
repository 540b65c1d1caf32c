//! The participants of a season in order.

use std::{cmp::Ordering, hash::BuildHasher, mem};

use hashbrown::{DefaultHashBuilder, HashTable, hash_table};

use super::{
    HIGHEST_TOTAL, Row, Scoring,
    batch::{Batch, Entry},
    id::Id,
    order::Order,
};

/// A report only stores the points. The order is brought up to date by the next read, so a participant who
/// gets points many times in between is moved once.
#[derive(Clone, Debug, Default)]
pub(super) struct Table {
    participants: Vec<Participant>,
    by_id: HashTable<u32>,
    hasher: DefaultHashBuilder,
    ranked: u64,
    order: Order<Key>,
    /// Those whose points are not those in the order.
    moved: Vec<u32>,
}

#[derive(Clone, Debug)]
struct Participant {
    id: Id,
    name: Option<Box<str>>,
    /// [`NONE`] before the first report and after a removal.
    points: i64,
    /// The points in the order.
    listed: i64,
    has_moved: bool,
}

#[derive(Clone, Copy, Debug)]
struct Key {
    points: i64,
    participant: u32,
}

/// Below all totals.
const NONE: i64 = i64::MIN;

impl Table {
    /// The number of participants with points.
    pub(super) const fn ranked(&self) -> u64 {
        self.ranked
    }

    #[inline]
    pub(super) fn report(&mut self, Entry { id, points, name }: Entry<'_>, scoring: Scoring) {
        let Self {
            participants,
            by_id,
            hasher,
            ..
        } = self;

        let entry = by_id.entry(
            hasher.hash_one(id.as_bytes()),
            |other| participants[*other as usize].id.as_bytes() == id.as_bytes(),
            |other| hasher.hash_one(participants[*other as usize].id.as_bytes()),
        );

        let number = match entry {
            hash_table::Entry::Occupied(found) => *found.get(),
            hash_table::Entry::Vacant(place) => {
                // The memory for more would exceed that of any machine.
                let number = participants.len() as u32;
                place.insert(number);

                participants.push(Participant {
                    id: Id::new(id),
                    name: None,
                    points: NONE,
                    listed: NONE,
                    has_moved: false,
                });

                number
            }
        };

        let participant = &mut self.participants[number as usize];
        if let Some(name) = name
            && participant.name.as_deref() != Some(name)
        {
            participant.name = Some(name.into());
        }

        let before = participant.points;
        let total = match scoring {
            Scoring::Highest => points.max(before),
            Scoring::Sum if before == NONE => points,
            Scoring::Sum => before.saturating_add(points).clamp(-HIGHEST_TOTAL, HIGHEST_TOTAL),
        };

        if total != before {
            self.ranked += u64::from(before == NONE);
            self.set(number, total);
        }
    }

    /// Removes a participant; returns whether it had points.
    pub(super) fn remove(&mut self, id: &str) -> bool {
        let Some(number) = self.find(id) else { return false };
        self.participants[number as usize].name = None;
        self.ranked -= 1;
        self.set(number, NONE);
        true
    }

    /// Up to `most` rows after this many places.
    pub(super) fn rows(&mut self, after: u64, most: usize) -> Vec<Row> {
        self.arrange();
        let after = usize::try_from(after).unwrap_or(usize::MAX);

        let mut last = None;
        let rows = self
            .order
            .from(after)
            .take(most)
            .zip(after as u64 + 1..)
            .map(|(key, place)| {
                let rank = match last {
                    Some((points, rank)) if points == key.points => rank,
                    Some(_) => place,
                    None => self.order.count(|other| other.points > key.points) as u64 + 1,
                };

                last = Some((key.points, rank));
                let Participant { id, name, .. } = &self.participants[key.participant as usize];

                Row {
                    place,
                    rank,
                    id: id.as_str().into(),
                    name: name.clone(),
                    points: key.points,
                }
            });

        rows.collect()
    }

    /// The row of a participant, with up to `near` rows before and after it; nothing without points.
    pub(super) fn around(&mut self, id: &str, near: usize) -> Vec<Row> {
        self.arrange();
        let Some(number) = self.find(id) else {
            return Vec::new();
        };

        let key = Key {
            points: self.participants[number as usize].points,
            participant: number,
        };
        let place = self
            .order
            .count(|other| compare(&self.participants, other, &key).is_lt());
        let first = place.saturating_sub(near);

        self.rows(first as u64, place - first + near + 1)
    }

    /// All participants, to be reported to an empty table.
    pub(super) fn entries(&self) -> impl Iterator<Item = Entry<'_>> {
        let ranked = self
            .participants
            .iter()
            .filter(|participant| participant.points != NONE);

        ranked.map(|Participant { id, points, name, .. }| Entry {
            id: id.as_str(),
            points: *points,
            name: name.as_deref(),
        })
    }

    /// The same in batches of about this many bytes.
    pub(super) fn batches(&self, bytes: usize) -> Vec<Batch> {
        let mut batches = vec![Batch::default()];
        for entry in self.entries() {
            if batches
                .last()
                .is_some_and(|batch| batch.as_bytes().len() >= bytes)
            {
                batches.push(Batch::default());
            }

            if let Some(batch) = batches.last_mut() {
                batch.put(entry);
            }
        }

        batches
    }

    /// The number of a participant with points.
    fn find(&self, id: &str) -> Option<u32> {
        let is_it = |other: &u32| self.participants[*other as usize].id.as_bytes() == id.as_bytes();
        let number = *self.by_id.find(self.hasher.hash_one(id.as_bytes()), is_it)?;
        (self.participants[number as usize].points != NONE).then_some(number)
    }

    fn set(&mut self, number: u32, points: i64) {
        let participant = &mut self.participants[number as usize];
        participant.points = points;
        if !mem::replace(&mut participant.has_moved, true) {
            self.moved.push(number);
        }
    }

    /// Brings the order up to date.
    fn arrange(&mut self) {
        let Self {
            participants,
            order,
            moved,
            ..
        } = self;

        let moved = mem::take(moved);
        if moved.len() > participants.len() / 16 {
            // The keys that stay are in order, which the sort makes use of.
            let stay = order
                .from(0)
                .filter(|key| !participants[key.participant as usize].has_moved);
            let new = moved
                .iter()
                .map(|number| (participants[*number as usize].points, *number));
            let new = new.filter(|(points, _)| *points != NONE);
            let mut keys: Vec<_> = stay
                .chain(new.map(|(points, participant)| Key { points, participant }))
                .collect();

            keys.sort_by(|a, b| compare(participants, a, b));
            *order = Order::new(&keys);
        } else {
            for participant in moved.iter().copied() {
                let Participant { points, listed, .. } = participants[participant as usize];
                if listed != NONE {
                    let old = Key {
                        points: listed,
                        participant,
                    };
                    order.remove(|other| compare(participants, other, &old).is_lt());
                }

                if points != NONE {
                    let new = Key { points, participant };
                    order.insert(new, |other| compare(participants, other, &new).is_lt());
                }
            }
        }

        for number in moved {
            let participant = &mut participants[number as usize];
            participant.listed = participant.points;
            participant.has_moved = false;
        }
    }
}

/// The most points first. Equal points are ordered by the bytes of the id, as on Redis.
fn compare(participants: &[Participant], a: &Key, b: &Key) -> Ordering {
    let id = |key: &Key| participants[key.participant as usize].id.as_bytes();
    b.points.cmp(&a.points).then_with(|| id(a).cmp(id(b)))
}
