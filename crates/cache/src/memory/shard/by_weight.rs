//! Evicts entries to keep a store within its maximum weight.
//!
//! Nobody knows in advance how many values fit, so a shard may hold only one or two, and its own order then says
//! nothing about which value is the least useful. The policy therefore applies to a [`Group`] of shards that
//! together hold enough entries. Each entry records its place in the order of the whole store, so the queues of
//! a group act as one.

use super::{Evicted, Expires, Queue, Shard};

/// The queues of several shards, seen as those of one.
#[derive(Default)]
pub(in crate::memory) struct Group {
    shards: usize,
    pub(in crate::memory) entries: usize,
    oldest_small: Oldest,
    oldest_main: Oldest,
}

/// The place of the oldest entry of a queue, and the index of its shard.
type Oldest = Option<(u64, usize)>;

impl Group {
    /// Estimates the number of entries in a store with this many shards.
    pub(in crate::memory) const fn extrapolate(&self, shard_count: usize) -> u32 {
        (self.entries * shard_count / self.shards) as u32
    }

    /// Returns the shard and the queue of the entry that is next in line. Under LRU, the small queue is empty.
    pub(in crate::memory) fn next_in_line(&self, is_small_full: bool) -> Option<(usize, Queue)> {
        let small = self.oldest_small.map(|(_, shard)| (shard, Queue::Small));
        let main = self.oldest_main.map(|(_, shard)| (shard, Queue::Main));
        small.filter(|_| is_small_full).or(main).or(small)
    }
}

impl<K: Eq, T: Expires, L: Default> Shard<K, T, L> {
    /// Adds this shard, which has the index `own_index`, to `group`. The node `spared` is left out, so that it is not
    /// evicted to make room for itself.
    pub(in crate::memory) fn join(&mut self, group: &mut Group, own_index: usize, spared: Option<u32>) {
        group.shards += 1;

        for (queue, oldest) in [
            (Queue::Small, &mut group.oldest_small),
            (Queue::Main, &mut group.oldest_main),
        ] {
            let spared =
                spared.filter(|index| self.table.get(*index).is_some_and(|node| node.queue == queue));
            group.entries += self.table.queue_len(queue) - usize::from(spared.is_some());

            // At the back, it would hide the other entries of its queue.
            if let Some(index) = spared.filter(|index| self.table.back(queue) == Some(*index)) {
                self.move_to_front(index, queue);
            }

            let back = self.table.back(queue).filter(|index| Some(*index) != spared);
            let own_oldest = back.map(|index| (self.table.extra(index).position, own_index));
            *oldest = oldest.iter().copied().chain(own_oldest).min();
        }
    }

    /// Evicts the oldest entry of `queue`, unless its uses earn it another round. `entries` is the number of
    /// entries in the whole store.
    pub(in crate::memory) fn evict_oldest(&mut self, now: u64, queue: Queue, entries: u32) -> Evicted<K, T> {
        // Another thread may have emptied the queue since this shard joined the group.
        let index = self.table.back(queue)?;
        if now < self.table[index].value.expires_at() && self.keep_if_used(index) {
            return None;
        }

        let weight = self.table.extra(index).weight;
        let node = self.remove(index)?;
        if self.count_eviction(now, &node) {
            let weights = self.weights.as_ref()?;
            weights.remember_evicted(node.fingerprint, weight, entries);
        }
        Some(node)
    }
}
