//! Evicts entries to keep a store within its maximum weight.
//!
//! Nobody knows in advance how many values fit, so a shard may hold only one or two, and its own order then says
//! nothing about which value is the least useful. The policy therefore applies to a [`Group`] of shards that
//! together hold enough entries. Each entry records its place in the order of the whole store, so the queues of
//! a group act as one.

use std::hash::{BuildHasher, Hash};

use super::{Evicted, Lookup, Queue, Shard};

/// The queues of several shards, seen as those of one.
#[derive(Default)]
pub(in crate::memory) struct Group {
    shards: usize,
    entries: usize,
    oldest_small: Oldest,
    oldest_main: Oldest,
}

/// The place of the oldest entry of a queue, and the index of its shard.
type Oldest = Option<(u64, usize)>;

impl Group {
    pub(in crate::memory) const fn entries(&self) -> usize {
        self.entries
    }

    /// Estimates the number of entries in a store with this many shards.
    pub(in crate::memory) const fn extrapolate(&self, shard_count: usize) -> usize {
        self.entries * shard_count / self.shards
    }

    /// Returns the shard and the queue of the entry that is next in line. Under LRU, the small queue is empty.
    pub(in crate::memory) fn next_in_line(&self, is_small_full: bool) -> Option<(usize, Queue)> {
        let small = self.oldest_small.map(|(_, shard)| (shard, Queue::Small));
        let main = self.oldest_main.map(|(_, shard)| (shard, Queue::Main));

        if is_small_full {
            small.or(main)
        } else {
            main.or(small)
        }
    }
}

impl<K: Clone + Eq + Hash, V: Clone> Shard<K, V> {
    /// Adds this shard, which has the index `own_index`, to `group`. With `spare_newest`, the entry that was
    /// stored last is left out, so that it is not evicted to make room for itself.
    pub(in crate::memory) fn join(&mut self, group: &mut Group, own_index: usize, spare_newest: bool) {
        let spared = self
            .newest
            .filter(|index| spare_newest && self.nodes[*index as usize].is_some());
        group.shards += 1;

        for (queue, oldest) in [
            (Queue::Small, &mut group.oldest_small),
            (Queue::Main, &mut group.oldest_main),
        ] {
            let spared = spared.filter(|index| self.queues.queue(*index) == queue);
            group.entries += self.queues.len(queue) - usize::from(spared.is_some());

            // At the back, it would hide the other entries of its queue.
            if let Some(index) = spared.filter(|index| self.queues.back(queue) == Some(*index)) {
                self.move_to_front(index, queue);
            }

            let back = self.queues.back(queue).filter(|index| Some(*index) != spared);
            let own_oldest = back.map(|index| (self.places[index as usize], own_index));
            *oldest = oldest.iter().copied().chain(own_oldest).min();
        }
    }

    /// Evicts the oldest entry of `queue`, unless its uses earn it another round. `entries` is the number of
    /// entries in the whole store.
    pub(in crate::memory) fn evict_oldest(
        &mut self,
        lookup: Lookup<'_>,
        queue: Queue,
        entries: usize,
    ) -> Evicted<K, V> {
        // Another thread may have emptied the queue since this shard joined the group.
        let index = self.queues.back(queue)?;
        if !self.has_ended(lookup.now, index) && self.keep_if_used(index) {
            return None;
        }

        let hash = lookup.hasher.hash_one(&self.nodes[index as usize].as_ref()?.key);
        if self.count_eviction(lookup.now, index) && queue == Queue::Small {
            self.weight_limit.as_ref()?.remember_evicted(hash, entries);
        }
        self.remove_node(hash, index)
    }

    /// Records that the entry at `index` is now the newest of its queue.
    pub(super) fn set_place(&mut self, index: u32, place: u64) {
        self.places.resize(self.nodes.len(), 0);
        self.places[index as usize] = place;
    }
}
