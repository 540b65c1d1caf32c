//! Notices that are not sent when they are due: recurring ones are copied, and those of a digest are put
//! together.

use std::{sync::Arc, time::Duration};

use clock::Time;

use super::{Change, Delivery, DeliveryQueue, Due, Entry};
use crate::{
    content::Content,
    moment::Plan,
    notice::{Notice, Person, Priority, Route},
    queue::State,
    recurrence::Recurrence,
    zone::Zone,
};

/// The bytes from which on a digest takes no more notices, since servers limit the size of a value. The
/// others are in the next one.
const MOST_BYTES: usize = 400_000;

/// What the notices of a digest have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct DigestKey {
    to: Person,
    category: u8,
    priority: Priority,
    route: Route,
    tenant: u32,
    period: Duration,
}

impl Entry {
    fn digest(&self) -> Option<DigestKey> {
        let Some(Plan::Digest(period)) = self.plan.as_deref().copied() else {
            return None;
        };

        let &Self {
            to,
            category,
            priority,
            route,
            tenant,
            ..
        } = self;

        Some(DigestKey {
            to,
            category,
            priority,
            route,
            tenant,
            period,
        })
    }
}

/// The notice that has the text of an ended one, whose deliveries [`DeliveryQueue::collect`] has written.
pub(super) fn digest_of(deliveries: &[Delivery; 3]) -> Option<u64> {
    let is_collected = |delivery: &&Delivery| delivery.state == State::Unneeded && delivery.due > Time::ZERO;
    deliveries
        .iter()
        .find(is_collected)
        .map(|delivery| delivery.due.as_nanos())
}

impl DeliveryQueue {
    /// Makes an entry of a notice that is put now. It is not in the queue yet.
    pub(crate) fn prepare(&mut self, now: Time, id: u64, notice: &Notice) -> Entry {
        let mut entry = Entry::new(now, id, notice, self.settings.lifetime);
        self.join_digest(now, &mut entry);
        entry
    }

    /// Sets when a notice of a digest is due: with those that were put before, or a period from now.
    fn join_digest(&mut self, now: Time, entry: &mut Entry) {
        let Some(key) = entry.digest() else { return };
        if self.digests.len() == self.digests.capacity() {
            self.digests.retain(|_, end| *end > now);
        }

        let end = self.digests.entry(key).or_default();
        if *end <= now {
            *end = now + key.period;
        }

        let lifetime = entry.expires.since(entry.at);
        entry.at = *end;
        entry.expires = *end + lifetime;
    }

    /// Takes in a notice that was stored after [`prepare`](Self::prepare). If its digest has left meanwhile,
    /// it joins the next one.
    pub(crate) fn admit_new(&mut self, now: Time, mut entry: Entry) {
        let is_late = entry.at <= now && entry.digest().is_some();
        if is_late {
            self.join_digest(now, &mut entry);
        }

        let id = entry.id;
        self.admit(now, entry);

        if is_late && let Some(slot) = self.places.get(&id).copied() {
            self.note(slot);
        }
    }

    /// Whether an entry that was admitted has a plan, which a timer carries out even if it is due.
    pub(super) fn plan(&mut self, slot: u32, now: Time) -> bool {
        let entry = &self.entries[slot as usize];
        if let Some(key) = entry.digest()
            && entry.at > now
        {
            // After a restart, later notices join those that are stored.
            self.digests.insert(key, entry.at);
        } else if matches!(entry.plan.as_deref(), Some(Plan::Recurring(..))) {
            self.recurring.insert(entry.id);
        }

        entry.plan.is_some()
    }

    /// Sends a copy of a recurring notice that has been due since `since`, and sets its next time.
    pub(super) fn repeat(&mut self, now: Time, since: Time, slot: u32, recurrence: Recurrence, zone: Zone) {
        let mut due = since;
        let mut next = recurrence.after(zone, since);

        // After an outage, only the last time counts.
        while let Some(later) = next.filter(|next| *next <= now) {
            due = later;
            next = recurrence.after(zone, later);
        }

        let id = self.reserve_ids(1);
        let entry = &mut self.entries[slot as usize];
        let lifetime = entry.expires.since(entry.at);

        let copy = Entry {
            id,
            version: 0,
            at: due,
            expires: due + lifetime,
            plan: None,
            ..entry.clone()
        };

        if let Some(next) = next {
            entry.at = next;
            entry.expires = next + lifetime;

            self.timers.add(Due {
                at: next,
                slot,
                channel: None,
            });

            self.note(slot);
        } else {
            self.stop(slot, State::Expired);
            self.note(slot);
            self.finish(slot);
        }

        self.store(&copy);
        self.admit(now, copy);
    }

    /// Puts all notices of the digest that is due into the one at `slot`, which is then sent like any other.
    pub(super) fn collect(&mut self, now: Time, since: Time, slot: u32) {
        let key = self.entries[slot as usize].digest();
        let mut slots: Vec<u32> = self.timers.starting_at(since).collect();
        slots.retain(|other| self.entries[*other as usize].digest() == key);
        slots.push(slot);
        slots.sort_unstable_by_key(|slot| self.entries[*slot as usize].id);

        let digest = self.entries[slot as usize].id;
        let mut contents = Vec::new();

        let mut bytes = 0;
        for other in slots {
            let entry = &mut self.entries[other as usize];
            let size = entry.content.as_ref().map_or(0, |content| content.size());
            if other != slot && bytes + size > MOST_BYTES {
                self.timers.remove(Due {
                    at: since,
                    slot: other,
                    channel: None,
                });

                let mut entry = entry.clone();
                self.join_digest(now, &mut entry);

                self.timers.add(Due {
                    at: entry.at,
                    slot: other,
                    channel: None,
                });

                self.entries[other as usize] = entry;
                self.note(other);
                continue;
            }

            bytes += size;
            contents.extend(entry.content.clone());

            if other == slot {
                continue;
            }

            self.stop(other, State::Unneeded);

            for delivery in &mut self.entries[other as usize].deliveries {
                if delivery.state == State::Unneeded {
                    delivery.due = Time::from_nanos(digest);
                }
            }

            if self.settings.remembered > 0 {
                self.collected.insert(self.entries[other as usize].id, digest);
            }
            self.finish(other);
        }

        let entry = &mut self.entries[slot as usize];
        entry.plan = None;

        if contents.len() > 1 {
            entry.content = Some(Arc::new(Content::digest(&contents)));
            entry.version += 1;
            let entry = entry.clone();
            self.store(&entry);
        }
    }

    fn store(&mut self, entry: &Entry) {
        self.record(|| Change::Stored(Box::new(entry.clone())));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{moment::Moment, queue::Settings};

    #[test]
    fn a_notice_that_is_stored_after_its_digest_has_left_is_in_the_next() {
        const HOUR: Duration = Duration::from_secs(3_600);

        let at = |hours: u32| Time::ZERO + HOUR * (100 + hours);
        let mut queue = DeliveryQueue::new(Settings::default(), 1, true);
        let notice = Notice::new(Person(0)).at(Moment::digest(HOUR));
        let [first, late] = [1, 2].map(|id| queue.prepare(at(0), id, &notice));
        queue.admit_new(at(0), first);
        assert_eq!(queue.advance(at(1), 9), None);
        queue.admit_new(at(1), late);
        assert_eq!(queue.advance(at(1), 9), Some(at(2)));
        assert!(matches!(queue.changes()[..], [Change::Updated { id: 2, at: end, .. }] if end == at(2)));
    }
}
