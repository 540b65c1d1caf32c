//! *Early* delivery: with [`Rules::max_in_flight_per_key`](super::Rules) above 1, an entry may be delivered
//! while earlier ones of its key are still in flight. If one of these fails, the later ones are taken back.

use std::mem;

use super::{DeliveryQueue, QueuedEntry};
use crate::Delivery;

impl DeliveryQueue {
    /// Adds entries whose keys have others in flight to `taken`, until it has `max`.
    pub(super) fn take_early(&mut self, max: usize, batch: u32, taken: &mut Vec<Delivery>) {
        while taken.len() < max
            && let Some(key) = self.early_keys.pop_front()
        {
            let Some(lane) = self.lanes.get_mut(&key) else {
                continue;
            };
            lane.is_in_early_keys = false;

            // Keys get equal parts of the remaining space. The `+ 1` is this key, which has left the list.
            let share = (max - taken.len()).div_ceil(self.early_keys.len() + 1);
            for _ in 0..share {
                let Some(item) = lane.pop_early(self.rules.max_in_flight_per_key, self.now) else {
                    break;
                };
                taken.push(self.in_flight.deliver(item, batch, &self.rules.retry));
            }

            self.enqueue_early_key(key);
        }
    }

    /// Adds a key to `early_keys` if its next entry may be delivered early.
    pub(super) fn enqueue_early_key(&mut self, key: u64) {
        if self.rules.max_in_flight_per_key == 1 {
            return;
        }

        let Some(lane) = self.lanes.get_mut(&key) else {
            return;
        };

        if lane.is_in_early_keys || lane.waiting.first().is_none() {
            return;
        }

        if lane.can_deliver_early(self.rules.max_in_flight_per_key) {
            lane.is_in_early_keys = true;
            self.early_keys.push_back(key);
        }
    }

    /// Removes stale and repeated keys from the list when there are many.
    pub(super) fn compact_early_keys(&mut self) {
        // Each lane is listed at most once, so beyond this length most items are stale.
        if self.early_keys.len() <= 64 + 2 * self.lanes.len() {
            return;
        }

        let Self {
            early_keys, lanes, ..
        } = self;
        // Taking the flag keeps only the first occurrence of a key. It is set again below.
        early_keys.retain(|key| {
            lanes
                .get_mut(key)
                .is_some_and(|lane| mem::take(&mut lane.is_in_early_keys))
        });

        for key in &*early_keys {
            if let Some(lane) = lanes.get_mut(key) {
                lane.is_in_early_keys = true;
            }
        }
    }

    /// Takes back the entries of the same key that were delivered after `item`, and stops early delivery for
    /// the key. They wait in the lane again if the partition `is_assigned`, and are dropped otherwise.
    /// Returns whether `item` is then the only entry of its key in progress.
    pub(super) fn recall_later_entries(&mut self, item: &QueuedEntry, is_assigned: bool) -> bool {
        let Some(lane) = self.lanes.get_mut(&item.key_hash) else {
            return true;
        };

        lane.allows_early = false;
        if lane.in_progress == 1 {
            return true;
        }

        let later = self.in_flight.take_later(item.key_hash, item.id);
        lane.in_progress -= later.len() as u32;

        if is_assigned {
            lane.waiting.put_back(later.into_iter());
        } else {
            later.iter().for_each(|item| self.usage.remove(item));
        }

        lane.in_progress == 1
    }
}
