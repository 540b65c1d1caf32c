//! Keys that cannot go on: what an operator can do to them, and whether they hold up the whole queue.

use super::{DeliveryQueue, QueuedEntry, extract};
use crate::EntryId;

impl DeliveryQueue {
    /// Ends the pause of the key's entry that waits for a retry.
    pub(crate) fn hurry_key(&mut self, key: u64) {
        if let Some(lane) = self.lanes.get(&key)
            && let Some(mut item) = self.retries.remove_paused(lane.retry_slot)
        {
            item.attempts = item.attempts.due_now();
            self.changed_attempts.insert(item.id, item.attempts);
            self.resume(item);
        }
    }

    /// Acknowledges the entries of the key that are before `end` in its partition, even one that a handler has.
    /// Returns their number.
    pub(crate) fn drop_key(&mut self, key: u64, end: EntryId) -> u64 {
        let is_before_end = |id: EntryId| id.partition == end.partition && id < end;
        let is_dropped = |item: &QueuedEntry| item.key_hash == key && is_before_end(item.id);
        let Some(lane) = self.lanes.get_mut(&key) else {
            return 0;
        };
        let acks_before = self.unstored_acks;

        // The lane is emptied first, or each entry that is finished below would start the next one.
        let slot = lane.retry_slot;
        let is_starved = lane.in_progress == 0;
        for id in lane.remove_waiting(is_before_end, &mut self.usage) {
            self.changed_attempts.remove(&id);
            self.queue_ack(id);
        }

        // A blocked key needs no search, so dropping all of them takes linear time.
        if let Some(item) = self.retries.remove_at(slot, is_dropped) {
            self.finish(&item);
        } else if is_starved {
            self.remove_empty_lanes();
        } else {
            self.finish_in_progress(is_dropped);
        }
        (self.unstored_acks - acks_before) as u64
    }

    /// Whether the buffer is full and every entry in progress is in a pause, so that no other key is served.
    pub(crate) fn is_clogged(&self) -> bool {
        let has_work = !self.ready.is_empty() || self.retries.due_count() > 0 || !self.is_idle();
        self.fetchable_entries() == 0 && !has_work && !self.needs_driver()
    }

    /// Acknowledges the matching entries in progress, wherever they are.
    fn finish_in_progress(&mut self, is_dropped: impl Fn(&QueuedEntry) -> bool) {
        let mut items = self.in_flight.take_back(&is_dropped);
        for item in &items {
            self.retries.ended(item);
        }

        let (started, waiting) = self.retries.remove(&is_dropped);
        items.extend(started.into_iter().chain(waiting));
        items.extend(extract(&mut self.ready, &is_dropped));
        items.extend(extract(&mut self.unloaded_retries, &is_dropped));
        let dead = extract(&mut self.dead, |dead| is_dropped(&dead.item));
        items.extend(dead.into_iter().map(|dead| dead.item));

        for item in &items {
            self.finish(item);
        }
    }
}
