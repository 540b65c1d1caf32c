//! A shard: a hash table of indices, the nodes they refer to, and the eviction queues.

use std::{
    borrow::Borrow,
    hash::{BuildHasher, Hash},
    sync::Arc,
};

use hashbrown::HashTable;

use super::{
    Counts, HashBuilder, Policy,
    ghost::Ghost,
    links::{LinkedQueues, Queue},
    weight::WeightLimit,
};
use crate::{
    Entry, Floor,
    slot::{Content, Filled, Leased, Slot, Token},
};

/// The table and the queues refer to nodes by their index.
#[repr(C)]
pub(super) struct Shard<K, V> {
    /// These come first, in the cache line of the lock, so that a hit writes to no other line of the shard.
    counts: Counts,
    table: HashTable<u32>,
    nodes: Vec<Option<Node<K, V>>>,
    links: LinkedQueues,
    ghost: Ghost,
    capacity: usize,
    policy: Policy,
    weight_limit: Option<Arc<WeightLimit<K, V>>>,
}

pub(super) struct Node<K, V> {
    key: K,
    slot: Slot<V>,
}

/// An evicted node. The caller must drop it after unlocking the shard, because dropping a value may take
/// long.
pub(super) type Evicted<K, V> = Option<Node<K, V>>;

/// The current time, the hash of a key, and the hasher.
#[derive(Clone, Copy)]
pub(super) struct Lookup<'a> {
    pub(super) now: u64,
    pub(super) hash: u64,
    pub(super) hasher: &'a HashBuilder,
}

impl<K: Clone + Eq + Hash, V: Clone> Shard<K, V> {
    pub(super) fn new(capacity: usize, policy: Policy, weight_limit: Option<Arc<WeightLimit<K, V>>>) -> Self {
        let main = capacity - small_room(capacity);
        let ghost = Ghost::new(if policy == Policy::S3Fifo { main } else { 0 });

        Self {
            table: HashTable::new(),
            nodes: Vec::new(),
            links: LinkedQueues::new(),
            ghost,
            capacity,
            policy,
            counts: Counts::default(),
            weight_limit,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    pub(super) fn counts(&self) -> Counts {
        Counts {
            entries: self.len(),
            bare: self.links.len(Queue::Bare),
            ..self.counts
        }
    }

    /// Returns the entry, or the index of the node if it has nothing to serve. Unless `idle_ms` is 0, the
    /// entry is kept for that long.
    #[inline]
    pub(super) fn get<Q>(&mut self, at: Lookup<'_>, key: &Q, idle_ms: u64) -> Result<Entry<V>, Option<u32>>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        let index = self.find(at.hash, key).ok_or(None)?;
        let content = self
            .slot(index)
            .and_then(|slot| slot.get(at.now))
            .ok_or(Some(index))?;
        let entry = entry(content, at.now);

        if idle_ms > 0 {
            self.slot_mut(index).touch(at.now, idle_ms);
        }

        self.counts.hits += 1;
        self.touch(index);
        Ok(entry)
    }

    /// Counts a miss, and drops the node at `index` if it has ended.
    #[cold]
    pub(super) fn missed(&mut self, at: Lookup<'_>, index: Option<u32>) -> Evicted<K, V> {
        self.counts.misses += 1;
        self.forget_if_ended(at, index?)
    }

    pub(super) fn lease(
        &mut self,
        at: Lookup<'_>,
        key: &K,
        token: Token,
        ms: u64,
        seen: Option<u64>,
    ) -> (Leased<Entry<V>>, Evicted<K, V>) {
        let (index, dropped) = self.find_or_insert(at, key);
        let leased = match self.slot_mut(index).lease(at.now, token, ms, seen) {
            Leased::Granted => Leased::Granted,
            Leased::Held { for_ms } => Leased::Held { for_ms },
            Leased::Filled(content) => Leased::Filled(entry(content, at.now)),
        };

        match leased {
            Leased::Filled(_) => self.touch(index),
            // The entry is the most recent one without content again.
            Leased::Granted if self.links.queue(index) == Queue::Bare => {
                self.links.move_to_front(index, Queue::Bare);
            }
            _ => (),
        }

        (leased, dropped)
    }

    pub(super) fn fill(
        &mut self,
        at: Lookup<'_>,
        key: &K,
        token: Token,
        content: Content<V>,
    ) -> (Filled, Evicted<K, V>) {
        let Some(index) = self.find(at.hash, key) else {
            return (Slot::default().fill(at.now, token, content), None);
        };

        let filled = self.change(index, |slot| slot.fill(at.now, token, content));
        match filled {
            Filled::Stored => {
                self.has_content(at, index);
                (filled, None)
            }
            Filled::Refused(_) => (filled, self.forget_if_ended(at, index)),
        }
    }

    pub(super) fn renew(&mut self, at: Lookup<'_>, key: &K, token: Token, ms: u64) -> bool {
        let index = self.find(at.hash, key);
        index.is_some_and(|index| self.slot_mut(index).renew(at.now, token, ms))
    }

    pub(super) fn revoke(&mut self, at: Lookup<'_>, key: &K) {
        if let Some(index) = self.find(at.hash, key) {
            self.slot_mut(index).revoke();
        }
    }

    pub(super) fn release(&mut self, at: Lookup<'_>, key: &K, token: Token) -> Evicted<K, V> {
        let index = self.find(at.hash, key)?;
        self.slot_mut(index).release(token);
        self.forget_if_ended(at, index)
    }

    pub(super) fn invalidate(
        &mut self,
        at: Lookup<'_>,
        key: &K,
        floor: Floor,
        keep_ms: u64,
    ) -> Evicted<K, V> {
        if keep_ms == 0 && self.find(at.hash, key).is_none() {
            return None;
        }

        let (index, dropped) = self.find_or_insert(at, key);
        self.change(index, |slot| slot.invalidate(at.now, floor, keep_ms));
        self.links.move_to_front(index, Queue::Bare);

        // At most one of these is set: a new floor that displaced another entry has not ended.
        self.forget_if_ended(at, index).or(dropped)
    }

    pub(super) fn put(&mut self, at: Lookup<'_>, key: &K, content: Content<V>) -> Evicted<K, V> {
        let (index, dropped) = self.find_or_insert(at, key);
        self.change(index, |slot| slot.put(content));
        self.has_content(at, index);
        dropped
    }

    pub(super) fn remove(&mut self, at: Lookup<'_>, key: &K) -> Evicted<K, V> {
        let index = self.find(at.hash, key)?;
        self.forget(at.hash, index)
    }

    /// Drops all content and revokes all leases. Floors remain.
    pub(super) fn clear(&mut self, at: Lookup<'_>) {
        self.ghost.clear();

        for index in 0..self.nodes.len() as u32 {
            if self.nodes[index as usize].is_none() {
                continue;
            }

            self.change(index, |slot| slot.invalidate(at.now, Floor::UNKNOWN, 0));
            let ended = self.nodes[index as usize]
                .as_ref()
                .filter(|node| node.slot.ends_at() <= at.now);

            if let Some(hash) = ended.map(|node| at.hasher.hash_one(&node.key)) {
                drop(self.forget(hash, index));
            } else {
                self.links.move_to_front(index, Queue::Bare);
            }
        }
    }

    #[inline]
    fn find<Q>(&self, hash: u64, key: &Q) -> Option<u32>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        let is_it = |index: &u32| {
            let node = &self.nodes[*index as usize];
            node.as_ref().is_some_and(|node| node.key.borrow() == key)
        };
        self.table.find(hash, is_it).copied()
    }

    #[inline]
    fn slot(&self, index: u32) -> Option<&Slot<V>> {
        self.nodes[index as usize].as_ref().map(|node| &node.slot)
    }

    #[inline]
    fn slot_mut(&mut self, index: u32) -> &mut Slot<V> {
        match &mut self.nodes[index as usize] {
            Some(node) => &mut node.slot,
            None => unreachable!("an index in the table has a node"),
        }
    }

    /// Changes a slot, and updates the total weight.
    #[inline]
    fn change<T>(&mut self, index: u32, step: impl FnOnce(&mut Slot<V>) -> T) -> T {
        let before = self.weight(index);
        let done = step(self.slot_mut(index));
        if let Some(weight_limit) = &self.weight_limit {
            weight_limit.changed(before, self.weight(index));
        }
        done
    }

    /// Returns the weight of an entry, or 0 if there is no limit.
    #[inline]
    fn weight(&self, index: u32) -> u64 {
        let Some(weight_limit) = &self.weight_limit else {
            return 0;
        };
        self.nodes[index as usize]
            .as_ref()
            .map_or(0, |node| weight_limit.of_slot(&node.key, &node.slot))
    }

    fn find_or_insert(&mut self, at: Lookup<'_>, key: &K) -> (u32, Evicted<K, V>) {
        if let Some(index) = self.find(at.hash, key) {
            return (index, None);
        }

        let node = Node {
            key: key.clone(),
            slot: Slot::default(),
        };

        let dropped = if self.len() >= self.capacity {
            self.evict(at)
        } else {
            None
        };

        if !self.links.is_any_free() && self.nodes.len() == self.nodes.capacity() {
            // Double the capacity, but never beyond the maximum.
            let additional = self.nodes.len().max(8).min(self.capacity - self.nodes.len());
            self.nodes.reserve_exact(additional);
            self.links.reserve_exact(additional);
        }

        let index = self.links.take(Queue::Bare);
        match self.nodes.get_mut(index as usize) {
            Some(place) => *place = Some(node),
            None => self.nodes.push(Some(node)),
        }

        let nodes = &self.nodes;
        let rehash = |index: &u32| {
            nodes[*index as usize]
                .as_ref()
                .map_or(0, |node| at.hasher.hash_one(&node.key))
        };

        self.table.insert_unique(at.hash, index, rehash);
        (index, dropped)
    }

    /// Records a use of an entry with content.
    #[inline]
    fn touch(&mut self, index: u32) {
        match self.policy {
            Policy::Lru => self.links.move_to_front_within(index, Queue::Main),
            Policy::S3Fifo => self.links.used(index),
        }
    }

    /// Records that an entry was filled.
    fn has_content(&mut self, at: Lookup<'_>, index: u32) {
        match (self.policy, self.links.queue(index)) {
            (Policy::Lru, _) => self.links.move_to_front(index, Queue::Main),
            (Policy::S3Fifo, Queue::Bare) => {
                let queue = if self.ghost.remove(at.hash) {
                    Queue::Main
                } else {
                    Queue::Small
                };

                self.links.move_to_front(index, queue);
                self.links.set_uses(index, 0);
            }
            (Policy::S3Fifo, Queue::Small | Queue::Main) => (),
        }
    }

    fn has_ended(&self, now: u64, index: u32) -> bool {
        self.slot(index).is_none_or(|slot| slot.ends_at() <= now)
    }

    fn forget_if_ended(&mut self, at: Lookup<'_>, index: u32) -> Evicted<K, V> {
        if !self.has_ended(at.now, index) {
            return None;
        }
        self.counts.expired += u64::from(self.links.queue(index) != Queue::Bare);
        self.forget(at.hash, index)
    }

    fn forget(&mut self, hash: u64, index: u32) -> Evicted<K, V> {
        if let Some(weight_limit) = &self.weight_limit {
            weight_limit.changed(self.weight(index), 0);
        }

        if let Ok(entry) = self.table.find_entry(hash, |i| *i == index) {
            entry.remove();
        }

        self.links.give(index);
        self.nodes[index as usize].take()
    }

    fn evict(&mut self, at: Lookup<'_>) -> Evicted<K, V> {
        let index = self.victim(at.now)?;
        self.evict_it(at, index)
    }

    /// Evicts an entry with content, if there is one, to reduce the weight.
    pub(super) fn shed(&mut self, at: Lookup<'_>) -> Evicted<K, V> {
        let index = match self.policy {
            Policy::Lru => self.links.back(Queue::Main),
            // There may be far fewer entries than the capacity allows.
            Policy::S3Fifo => {
                self.victim_of_s3_fifo(at.now, self.links.len(Queue::Small) + self.links.len(Queue::Main))
            }
        };

        self.evict_it(at, index?)
    }

    fn evict_it(&mut self, at: Lookup<'_>, index: u32) -> Evicted<K, V> {
        let hash = at.hasher.hash_one(&self.nodes[index as usize].as_ref()?.key);
        let queue = self.links.queue(index);

        if self.has_ended(at.now, index) {
            self.counts.expired += u64::from(queue != Queue::Bare);
        } else {
            self.counts.evicted += 1;
            if queue == Queue::Small {
                self.ghost.insert(hash);
            }
        }

        self.forget(hash, index)
    }

    /// Selects the entry to evict. Leases and floors without content go first if they have ended, or if they
    /// exceed their share. Otherwise, keys that are requested but never filled would displace all content.
    /// They are not always first, because a running load needs its lease.
    fn victim(&mut self, now: u64) -> Option<u32> {
        let bare = self.links.back(Queue::Bare);
        let share = (self.capacity / 10).max((self.capacity / 2).min(16));

        let is_bare = |index: &u32| self.links.len(Queue::Bare) > share || self.has_ended(now, *index);
        if let Some(index) = bare.filter(is_bare) {
            return Some(index);
        }

        match self.policy {
            Policy::Lru => self.links.back(Queue::Main),
            Policy::S3Fifo => self.victim_of_s3_fifo(now, self.capacity),
        }
        .or(bare)
    }

    /// Selects an entry by S3-FIFO, for queues with room for `capacity` entries.
    fn victim_of_s3_fifo(&mut self, now: u64, capacity: usize) -> Option<u32> {
        let ended = [Queue::Small, Queue::Main]
            .into_iter()
            .filter_map(|queue| self.links.back(queue));

        if let Some(index) = ended.into_iter().find(|index| self.has_ended(now, *index)) {
            return Some(index);
        }

        let room = small_room(capacity);
        loop {
            let small = self.links.back(Queue::Small);
            let main = self.links.back(Queue::Main);
            let index = small
                .filter(|_| self.links.len(Queue::Small) >= room)
                .or(main)
                .or(small)?;
            let uses = self.links.uses(index);

            match self.links.queue(index) {
                Queue::Small if uses > 1 => self.links.set_uses(index, 0),
                Queue::Main if uses > 0 => self.links.set_uses(index, uses - 1),
                _ => return Some(index),
            }

            self.links.move_to_front(index, Queue::Main);
        }
    }
}

/// Returns the size of the small queue.
const fn small_room(capacity: usize) -> usize {
    if capacity < 10 { 1 } else { capacity / 10 }
}

#[inline]
fn entry<V: Clone>(content: &Content<V>, now: u64) -> Entry<V> {
    Entry {
        value: content.value.clone(),
        version: content.version,
        fresh_ms: content.fresh_until.cast_signed().wrapping_sub(now.cast_signed()),
        expires_ms: content.expires_at.saturating_sub(now),
        fresh_until: content.fresh_until,
        load_ms: content.load_ms,
    }
}
