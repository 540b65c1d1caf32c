//! Notifications with a [`Plan`], which are not simply sent at a fixed time.
//!
//! - A recurring notification stays in the queue. Each time it is due, a copy is sent: an *occurrence*.
//! - The *items* of a digest are all due at the same time. They are then merged into one of them.
//! - A local time moves when the recipient moves to another time zone.
//!
//! The queue holds each notification as an `Entry` in a *slot*, an index into its `entries`. The `journal_*`
//! methods note a change for a durable queue to store.

use std::{ops::Bound, sync::Arc, time::Duration};

use clock::Time;

use super::{Change, Delivery, DeliveryQueue, Entry, Timer};
use crate::{
    content::Content,
    notification::{Notification, Priority, RecipientId, Route},
    queue::{Recurring, State},
    recurrence::Recurrence,
    schedule::Plan,
    zone::Zone,
};

/// The limit for the text of a digest, since servers limit the size of a value. Further items go into the
/// next digest.
const MAX_DIGEST_BYTES: usize = 400_000;

/// What the items of one digest have in common.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct DigestKey {
    to: RecipientId,
    category: u8,
    priority: Priority,
    route: Route,
    tenant: u32,
    period: Duration,
}

impl Entry {
    /// `None` unless the entry is an item of a digest.
    fn digest_key(&self) -> Option<DigestKey> {
        let Plan::Digest(period) = self.plan()? else {
            return None;
        };

        Some(DigestKey {
            to: self.to,
            category: self.category,
            priority: self.priority,
            route: self.route,
            tenant: self.tenant,
            period,
        })
    }
}

/// The id of the digest into which a notification with these deliveries was merged. `end_as_merged` stores it
/// in `retry_at`, as nanoseconds.
pub(super) fn merged_into(deliveries: &[Delivery; 3]) -> Option<u64> {
    deliveries
        .iter()
        .find(|delivery| delivery.state == State::Unneeded && delivery.retry_at > Time::ZERO)
        .map(|delivery| delivery.retry_at.as_nanos())
}

impl DeliveryQueue {
    /// Creates the entry of a notification that is accepted `now`. It is not in the queue yet.
    pub(crate) fn prepare(&mut self, now: Time, id: u64, notification: &Notification) -> Entry {
        let mut entry = Entry::new(now, id, notification, self.settings.lifetime);
        if let Some(key) = entry.digest_key() {
            let due = self.join_digest(now, key, entry.starts_at);
            entry.reschedule(due);
        }
        entry
    }

    /// Admits an entry that was stored after [`prepare`](Self::prepare). If its digest has left meanwhile, it
    /// joins the next one.
    pub(crate) fn admit_prepared(&mut self, now: Time, mut entry: Entry) {
        let mut is_rescheduled = false;
        if let Some(key) = entry.digest_key()
            && entry.starts_at <= now
        {
            entry.reschedule(self.join_digest(now, key, now));
            is_rescheduled = true;
        }

        let id = entry.id;
        self.admit(now, entry);

        // The entry was stored with its earlier time, so the new one has to be stored too.
        if is_rescheduled && let Some(&slot) = self.slots.get(&id) {
            self.journal_progress(slot);
        }
    }

    /// Returns when the digest with this key is due. If none is being collected, a new one begins, which is
    /// due after its period, but not before `earliest`.
    fn join_digest(&mut self, now: Time, key: DigestKey, earliest: Time) -> Time {
        // Removes past digests whenever the map would have to grow.
        if self.digest_ends.len() == self.digest_ends.capacity() {
            self.digest_ends.retain(|_, end| *end > now);
        }

        // A new key gets the time zero, and so counts as a digest that is over.
        let end = self.digest_ends.entry(key).or_default();
        if *end <= now {
            *end = earliest.max(now + key.period);
        }
        *end
    }

    /// Adds an entry that was just admitted to the indexes for its plan.
    pub(super) fn index_plan(&mut self, now: Time, slot: u32) {
        let entry = &self.entries[slot as usize];
        let Some(plan) = entry.plan() else { return };

        // After a restart, later items join those that were stored.
        if let Some(key) = entry.digest_key()
            && entry.starts_at > now
        {
            self.digest_ends.insert(key, entry.starts_at);
        }
        if matches!(plan, Plan::Recurring(..)) {
            self.recurring.insert(entry.id);
        }
        if plan.recipient_zone().is_some() {
            self.in_recipient_zone.insert((entry.to, entry.id));
        }
    }

    /// Removes the plan of an entry, also from the indexes.
    pub(super) fn remove_plan(&mut self, slot: u32) {
        let entry = &mut self.entries[slot as usize];
        if entry.plan.take().is_some() {
            self.recurring.remove(&entry.id);
            self.in_recipient_zone.remove(&(entry.to, entry.id));
        }
    }

    /// Carries out the plan of an entry that became `due`. Returns whether the entry itself is to be sent.
    pub(super) fn carry_out_plan(&mut self, now: Time, due: Time, slot: u32) -> bool {
        match self.entries[slot as usize].plan() {
            Some(Plan::Recurring(recurrence, zone)) => {
                self.send_occurrence(now, due, slot, recurrence, zone.zone);
                return false;
            }
            Some(Plan::Digest(_)) => self.merge_digest(now, due, slot),
            // The notification is due, so a change of time zone must no longer move it.
            Some(Plan::Local(..)) => self.remove_plan(slot),
            Some(Plan::Occurrence { .. }) | None => {}
        }
        true
    }

    /// The `max` oldest recurring notifications that are newer than `after`.
    pub(crate) fn recurring(&self, after: Option<u64>, max: usize) -> Vec<Recurring> {
        let start = after.map_or(Bound::Unbounded, Bound::Excluded);
        let oldest = self.recurring.range((start, Bound::Unbounded)).take(max);
        oldest.filter_map(|id| self.describe_recurring(*id)).collect()
    }

    fn describe_recurring(&self, id: u64) -> Option<Recurring> {
        let entry = &self.entries[*self.slots.get(&id)? as usize];
        let Plan::Recurring(recurrence, zone) = entry.plan()? else {
            return None;
        };

        Some(Recurring {
            id,
            to: entry.to,
            next: entry.starts_at,
            recurrence,
            zone: zone.zone,
            content: entry.content.clone(),
        })
    }

    /// Queues a copy of the recurring notification in `slot`, and schedules the next time.
    fn send_occurrence(&mut self, now: Time, mut due: Time, slot: u32, recurrence: Recurrence, zone: Zone) {
        // After an outage, only the last time that was missed counts.
        let mut next = recurrence.after(zone, due);
        while let Some(missed) = next
            && missed <= now
        {
            due = missed;
            next = recurrence.after(zone, missed);
        }

        // The copy gets an id of its own, and knows when the next occurrence is due.
        let mut occurrence = Entry {
            id: self.reserve_ids(1),
            version: 0,
            plan: next.map(|next| Arc::new(Plan::Occurrence { next })),
            ..self.entries[slot as usize].clone()
        };
        occurrence.reschedule(due);

        match next {
            Some(next) => self.move_start(slot, next),
            None => {
                // That was the last occurrence.
                self.stop(slot, State::Expired);
            }
        }
        self.journal_progress(slot);
        self.finish_if_done(slot);

        self.journal_change(|| Change::Stored(Box::new(occurrence.clone())));
        self.admit(now, occurrence);
    }

    /// Merges all items of the digest that is `due` into the item in `digest_slot`, which is then sent like
    /// any other notification.
    fn merge_digest(&mut self, now: Time, due: Time, digest_slot: u32) {
        let digest = &self.entries[digest_slot as usize];
        let digest_id = digest.id;
        let Some(key) = digest.digest_key() else { return };

        // The other items still have their timers. That of `digest_slot` has just expired, and is gone.
        let mut item_slots: Vec<u32> = self.timers.starting_at(due).collect();
        item_slots.retain(|slot| self.entries[*slot as usize].digest_key() == Some(key));
        item_slots.push(digest_slot);
        // Ids grow, so the digest lists its items in the order of their acceptance.
        item_slots.sort_unstable_by_key(|slot| self.entries[*slot as usize].id);

        let mut contents = Vec::new();
        let mut total_bytes = 0;
        for slot in item_slots {
            let content = self.entries[slot as usize].content.clone();
            let bytes = content.as_deref().map_or(0, Content::text_bytes);

            // An item that does not fit moves to the next digest.
            if slot != digest_slot && total_bytes + bytes > MAX_DIGEST_BYTES {
                let next_digest = self.join_digest(now, key, now);
                self.move_start(slot, next_digest);
                self.journal_progress(slot);
                continue;
            }

            total_bytes += bytes;
            contents.extend(content);
            if slot != digest_slot {
                self.end_as_merged(slot, digest_id);
            }
        }

        self.remove_plan(digest_slot);
        // A single item is sent as it is.
        if contents.len() > 1 {
            let digest = &mut self.entries[digest_slot as usize];
            self.content_bytes -= digest.content_bytes();
            digest.content = Some(Arc::new(Content::digest(&contents)));
            self.content_bytes += digest.content_bytes();
            self.journal_entry(digest_slot);
        }
    }

    /// Ends an item whose text is in the digest `digest_id` now.
    fn end_as_merged(&mut self, slot: u32, digest_id: u64) {
        let stopped = self.stop(slot, State::Unneeded);

        // `retry_at` is no time here: it holds the id of the digest, since the stored format has no other
        // field for that. `merged_into` reads it back.
        let item = &mut self.entries[slot as usize];
        for channel in stopped.iter() {
            item.deliveries[channel as usize].retry_at = Time::from_nanos(digest_id);
        }

        // The status of the item follows that of the digest, if the queue remembers ended notifications.
        if self.settings.remembered > 0 {
            self.merged_into.insert(item.id, digest_id);
        }
        self.finish_if_done(slot);
    }

    /// Moves the notifications that go by the time zone of `recipient` from the zone `old` to `new`.
    pub(crate) fn change_zone(&mut self, recipient: RecipientId, old: Zone, new: Zone) {
        let ids = self
            .in_recipient_zone
            .range((recipient, 0)..=(recipient, u64::MAX));
        let slots: Vec<u32> = ids.filter_map(|(_, id)| self.slots.get(id).copied()).collect();

        for slot in slots {
            let entry = &mut self.entries[slot as usize];
            if let Some(plan) = entry.plan()
                && plan.recipient_zone() == Some(old)
                && let Some((moved_plan, due)) = plan.moved_to(new, entry.starts_at)
            {
                entry.plan = Some(Arc::new(moved_plan));
                self.move_start(slot, due);
                self.journal_entry(slot);
            }
        }
    }

    /// Lets an entry that has not started start at another time.
    fn move_start(&mut self, slot: u32, at: Time) {
        let entry = &mut self.entries[slot as usize];
        self.timers.remove(Timer::start(entry.starts_at, slot));
        entry.reschedule(at);
        self.timers.add(Timer::start(at, slot));
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::{queue::Settings, schedule::Schedule};

    #[test]
    fn an_item_that_is_stored_after_its_digest_has_left_is_in_the_next() {
        const HOUR: Duration = Duration::from_hours(1);

        let at = |hours: u32| Time::ZERO + HOUR * (100 + hours);
        let mut queue = DeliveryQueue::new(Settings::default(), 1).with_journal();
        let item = Notification::new(RecipientId(0)).at(Schedule::digest(HOUR));
        // Both items are prepared for the digest that is due at hour 1, but `late` is admitted only after
        // that.
        let [first, late] = [1, 2].map(|id| queue.prepare(at(0), id, &item));

        queue.admit_prepared(at(0), first);
        // `advance` handles up to 9 expired timers, and returns the time of the next one.
        assert_eq!(queue.advance(at(1), 9), None);

        queue.admit_prepared(at(1), late);
        assert_eq!(queue.advance(at(1), 9), Some(at(2)));
        // The new time of `late` has to be stored too.
        let changes = queue.take_changes();
        assert_matches!(changes[..], [Change::Updated { id: 2, progress }] if progress.starts_at == at(2));
    }
}
