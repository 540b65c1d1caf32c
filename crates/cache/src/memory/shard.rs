//! One shard of the store in memory: a hash table of indices, the nodes that they refer to, and the eviction
//! queues.
//!
//! A node holds a key and its content. Its lease (the right to fill the key) and its floor (the version that
//! a fill must exceed) are in a second vector, so that more nodes fit in the CPU cache. Together they form a
//! [`Slot`]. A node has *ended* when all three have expired. Nodes without content are in the queue `Bare`.
//! The others are in `Small` or `Main` under S3-FIFO, and in `Main` under LRU.
//!
//! Under S3-FIFO, new content starts in `Small`, and moves to `Main` if it is used more than once there. The
//! *ghost* remembers keys that were evicted from `Small`; if they return, they start in `Main`.
//!
//! Times and durations are in milliseconds.

use std::{
    borrow::Borrow,
    hash::{BuildHasher, Hash},
    sync::Arc,
};

use hashbrown::HashTable;

use super::{
    HashBuilder, Policy, ShardStats,
    ghost::Ghost,
    links::{LinkedQueues, Queue},
    weight::WeightLimit,
};
use crate::{
    Entry, Floor,
    slot::{Admission, Content, FillResponse, LeaseResponse, LeaseToken, Slot},
};

/// The table and the queues refer to nodes by their index.
#[repr(C)]
pub(super) struct Shard<K, V> {
    /// These come first, in the cache line of the lock, so that a hit writes to no other line of the shard.
    counts: ShardStats,
    table: HashTable<u32>,
    /// `None` at an index that is free for reuse.
    nodes: Vec<Option<Node<K, V>>>,
    links: LinkedQueues,
    /// The lease and the floor of the node at the same index.
    admissions: Vec<Admission>,
    ghost: Ghost,
    capacity: usize,
    policy: Policy,
    weight_limit: Option<Arc<WeightLimit<K, V>>>,
}

pub(super) struct Node<K, V> {
    key: K,
    content: Option<Content<V>>,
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
        let main = capacity - small_capacity(capacity);
        let ghost = Ghost::new(if policy == Policy::S3Fifo { main } else { 0 });

        Self {
            table: HashTable::new(),
            nodes: Vec::new(),
            admissions: Vec::new(),
            links: LinkedQueues::new(),
            ghost,
            capacity,
            policy,
            counts: ShardStats::default(),
            weight_limit,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    pub(super) fn counts(&self) -> ShardStats {
        ShardStats {
            entries: self.len(),
            bare: self.links.len(Queue::Bare),
            ..self.counts
        }
    }

    /// Returns the entry of `key`. A miss is `Err`, with the index of the key's node if there is one, for
    /// `record_miss`. Unless `idle_ms` is 0, a hit extends the life of the entry; see `Slot::touch`.
    #[inline]
    pub(super) fn get<Q>(
        &mut self,
        lookup: Lookup<'_>,
        key: &Q,
        idle_ms: u64,
    ) -> Result<Entry<V>, Option<u32>>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        let index = self.find(lookup.hash, key).ok_or(None)?;
        let content = self.content(index, lookup.now).ok_or(Some(index))?;
        let entry = entry(content, lookup.now);

        if idle_ms > 0 {
            self.with_slot(index, |slot| slot.touch(lookup.now, idle_ms));
        }

        self.counts.hits += 1;
        self.record_use(index);
        Ok(entry)
    }

    /// Counts a miss, and drops the node at `index` if it has ended.
    #[cold]
    pub(super) fn record_miss(&mut self, lookup: Lookup<'_>, index: Option<u32>) -> Evicted<K, V> {
        self.counts.misses += 1;
        self.remove_if_ended(lookup, index?)
    }

    /// Requests a lease for `ms`. `seen` is the `fresh_until` of the content that the caller wants to
    /// replace.
    pub(super) fn lease(
        &mut self,
        lookup: Lookup<'_>,
        key: &K,
        token: LeaseToken,
        ms: u64,
        seen: Option<u64>,
    ) -> (LeaseResponse<Entry<V>>, Evicted<K, V>) {
        let (index, evicted) = self.find_or_insert(lookup, key);
        let leased = self.with_slot(index, |slot| match slot.lease(lookup.now, token, ms, seen) {
            LeaseResponse::Granted => LeaseResponse::Granted,
            LeaseResponse::Held { for_ms } => LeaseResponse::Held { for_ms },
            LeaseResponse::Filled(content) => LeaseResponse::Filled(entry(content, lookup.now)),
        });

        match leased {
            LeaseResponse::Filled(_) => self.record_use(index),
            // A new lease makes it the last of the bare nodes to be evicted.
            LeaseResponse::Granted if self.links.queue(index) == Queue::Bare => {
                self.links.move_to_front(index, Queue::Bare);
            }
            _ => (),
        }

        (leased, evicted)
    }

    pub(super) fn fill(
        &mut self,
        lookup: Lookup<'_>,
        key: &K,
        token: LeaseToken,
        content: Content<V>,
    ) -> (FillResponse, Evicted<K, V>) {
        let Some(index) = self.find(lookup.hash, key) else {
            // Without a node there is no lease, so an empty slot refuses the fill.
            return (Slot::default().fill(lookup.now, token, content), None);
        };

        let filled = self.change(index, |slot| slot.fill(lookup.now, token, content));
        match filled {
            FillResponse::Stored => {
                self.record_fill(lookup, index);
                (filled, None)
            }
            FillResponse::Refused(_) => (filled, self.remove_if_ended(lookup, index)),
        }
    }

    pub(super) fn renew(&mut self, lookup: Lookup<'_>, key: &K, token: LeaseToken, ms: u64) -> bool {
        let index = self.find(lookup.hash, key);
        index.is_some_and(|index| self.with_slot(index, |slot| slot.renew(lookup.now, token, ms)))
    }

    pub(super) fn revoke(&mut self, lookup: Lookup<'_>, key: &K) {
        if let Some(index) = self.find(lookup.hash, key) {
            self.with_slot(index, Slot::revoke);
        }
    }

    pub(super) fn release(&mut self, lookup: Lookup<'_>, key: &K, token: LeaseToken) -> Evicted<K, V> {
        let index = self.find(lookup.hash, key)?;
        self.with_slot(index, |slot| slot.release(token));
        self.remove_if_ended(lookup, index)
    }

    pub(super) fn invalidate(
        &mut self,
        lookup: Lookup<'_>,
        key: &K,
        floor: Floor,
        keep_ms: u64,
    ) -> Evicted<K, V> {
        // There is nothing to drop, and no floor to leave.
        if keep_ms == 0 && self.find(lookup.hash, key).is_none() {
            return None;
        }

        let (index, evicted) = self.find_or_insert(lookup, key);
        self.change(index, |slot| slot.invalidate(lookup.now, floor, keep_ms));
        self.links.move_to_front(index, Queue::Bare);

        // At most one of these is set: a new floor that displaced another entry has not ended.
        self.remove_if_ended(lookup, index).or(evicted)
    }

    pub(super) fn put(&mut self, lookup: Lookup<'_>, key: &K, content: Content<V>) -> Evicted<K, V> {
        let (index, evicted) = self.find_or_insert(lookup, key);
        self.change(index, |slot| slot.put(content));
        self.record_fill(lookup, index);
        evicted
    }

    pub(super) fn remove(&mut self, lookup: Lookup<'_>, key: &K) -> Evicted<K, V> {
        let index = self.find(lookup.hash, key)?;
        self.remove_node(lookup.hash, index)
    }

    /// Drops all content and revokes all leases. Floors remain.
    pub(super) fn clear(&mut self, lookup: Lookup<'_>) {
        self.ghost.clear();

        for index in 0..self.nodes.len() as u32 {
            if self.nodes[index as usize].is_none() {
                continue;
            }

            self.change(index, |slot| slot.invalidate(lookup.now, Floor::UNKNOWN, 0));
            let ended = self.nodes[index as usize]
                .as_ref()
                .filter(|_| self.has_ended(lookup.now, index));

            if let Some(hash) = ended.map(|node| lookup.hasher.hash_one(&node.key)) {
                drop(self.remove_node(hash, index));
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
        let has_key = |index: &u32| {
            let node = &self.nodes[*index as usize];
            node.as_ref().is_some_and(|node| node.key.borrow() == key)
        };
        self.table.find(hash, has_key).copied()
    }

    /// Returns the content at `index`, unless it has expired.
    #[inline]
    fn content(&self, index: u32, now: u64) -> Option<&Content<V>> {
        let content = self.nodes[index as usize].as_ref()?.content.as_ref()?;
        (now < content.expires_at).then_some(content)
    }

    /// Puts the slot at `index` together, applies `operation` to it, and stores its parts again.
    #[inline]
    fn with_slot<T>(&mut self, index: u32, operation: impl FnOnce(&mut Slot<V>) -> T) -> T {
        let Some(node) = &mut self.nodes[index as usize] else {
            unreachable!("an index in the table has a node");
        };
        let admission = &mut self.admissions[index as usize];

        let mut slot = Slot::from_parts(node.content.take(), *admission);
        let result = operation(&mut slot);
        (node.content, *admission) = slot.into_parts();
        result
    }

    /// Changes a slot, and updates the total weight.
    #[inline]
    fn change<T>(&mut self, index: u32, operation: impl FnOnce(&mut Slot<V>) -> T) -> T {
        let before = self.weight(index);
        let result = self.with_slot(index, operation);
        if let Some(weight_limit) = &self.weight_limit {
            weight_limit.changed(before, self.weight(index));
        }
        result
    }

    /// Returns the weight of an entry, or 0 if there is no limit.
    #[inline]
    fn weight(&self, index: u32) -> u64 {
        let Some(weight_limit) = &self.weight_limit else {
            return 0;
        };
        self.nodes[index as usize].as_ref().map_or(0, |node| {
            let value = node.content.as_ref().and_then(|content| content.value.as_ref());
            weight_limit.weigh_value(&node.key, value)
        })
    }

    /// Returns the index of the node of `key`. A missing one is created without content, and may evict
    /// another.
    fn find_or_insert(&mut self, lookup: Lookup<'_>, key: &K) -> (u32, Evicted<K, V>) {
        if let Some(index) = self.find(lookup.hash, key) {
            return (index, None);
        }

        let node = Node {
            key: key.clone(),
            content: None,
        };

        let evicted = if self.len() >= self.capacity {
            self.evict(lookup)
        } else {
            None
        };

        if !self.links.has_free_index() && self.nodes.len() == self.nodes.capacity() {
            // Double the vectors, from 8 nodes on, but never beyond the capacity of the shard.
            let additional = self.nodes.len().max(8).min(self.capacity - self.nodes.len());
            self.nodes.reserve_exact(additional);
            self.admissions.reserve_exact(additional);
            self.links.reserve_exact(additional);
        }

        let index = self.links.allocate(Queue::Bare);
        if let Some(vacant) = self.nodes.get_mut(index as usize) {
            *vacant = Some(node);
            self.admissions[index as usize] = Admission::default();
        } else {
            self.nodes.push(Some(node));
            self.admissions.push(Admission::default());
        }

        let nodes = &self.nodes;
        let rehash = |index: &u32| {
            nodes[*index as usize]
                .as_ref()
                .map_or(0, |node| lookup.hasher.hash_one(&node.key))
        };

        self.table.insert_unique(lookup.hash, index, rehash);
        (index, evicted)
    }

    /// Records a use of an entry with content.
    #[inline]
    fn record_use(&mut self, index: u32) {
        match self.policy {
            Policy::Lru => self.links.move_to_front_within(index, Queue::Main),
            Policy::S3Fifo => self.links.record_use(index),
        }
    }

    /// Records that an entry was filled.
    fn record_fill(&mut self, lookup: Lookup<'_>, index: u32) {
        match (self.policy, self.links.queue(index)) {
            (Policy::Lru, _) => self.links.move_to_front(index, Queue::Main),
            (Policy::S3Fifo, Queue::Bare) => {
                let queue = if self.ghost.remove(lookup.hash) {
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
        self.content(index, now).is_none() && self.admissions[index as usize].ends_at() <= now
    }

    fn remove_if_ended(&mut self, lookup: Lookup<'_>, index: u32) -> Evicted<K, V> {
        if !self.has_ended(lookup.now, index) {
            return None;
        }
        self.counts.expired += u64::from(self.links.queue(index) != Queue::Bare);
        self.remove_node(lookup.hash, index)
    }

    fn remove_node(&mut self, hash: u64, index: u32) -> Evicted<K, V> {
        if let Some(weight_limit) = &self.weight_limit {
            weight_limit.changed(self.weight(index), 0);
        }

        if let Ok(entry) = self.table.find_entry(hash, |i| *i == index) {
            entry.remove();
        }

        self.links.free(index);
        self.nodes[index as usize].take()
    }

    fn evict(&mut self, lookup: Lookup<'_>) -> Evicted<K, V> {
        let index = self.victim(lookup.now)?;
        self.evict_index(lookup, index)
    }

    /// Evicts an entry with content, if there is one, to reduce the weight.
    pub(super) fn evict_content(&mut self, lookup: Lookup<'_>) -> Evicted<K, V> {
        let index = match self.policy {
            Policy::Lru => self.links.back(Queue::Main),
            // There may be far fewer entries than the capacity allows.
            // The size of the small queue therefore follows from the actual number.
            Policy::S3Fifo => self.s3_fifo_victim(
                lookup.now,
                self.links.len(Queue::Small) + self.links.len(Queue::Main),
            ),
        };

        self.evict_index(lookup, index?)
    }

    fn evict_index(&mut self, lookup: Lookup<'_>, index: u32) -> Evicted<K, V> {
        let hash = lookup.hasher.hash_one(&self.nodes[index as usize].as_ref()?.key);
        let queue = self.links.queue(index);

        if self.has_ended(lookup.now, index) {
            self.counts.expired += u64::from(queue != Queue::Bare);
        } else {
            self.counts.evicted += 1;
            if queue == Queue::Small {
                self.ghost.insert(hash);
            }
        }

        self.remove_node(hash, index)
    }

    /// Selects the entry to evict. Leases and floors without content go first if they have ended, or if they
    /// exceed their share. Otherwise, keys that are requested but never filled would displace all content.
    /// They are not always first, because a running load needs its lease.
    fn victim(&mut self, now: u64) -> Option<u32> {
        let bare = self.links.back(Queue::Bare);

        // A tenth of the capacity. Small shards allow up to 16, but at most half.
        let bare_limit = (self.capacity / 10).max((self.capacity / 2).min(16));

        let should_evict =
            |index: &u32| self.links.len(Queue::Bare) > bare_limit || self.has_ended(now, *index);
        if let Some(index) = bare.filter(should_evict) {
            return Some(index);
        }

        match self.policy {
            Policy::Lru => self.links.back(Queue::Main),
            Policy::S3Fifo => self.s3_fifo_victim(now, self.capacity),
        }
        .or(bare)
    }

    /// Selects an entry by S3-FIFO, for queues that hold `capacity` entries.
    fn s3_fifo_victim(&mut self, now: u64, capacity: usize) -> Option<u32> {
        let mut oldest = [Queue::Small, Queue::Main]
            .into_iter()
            .filter_map(|queue| self.links.back(queue));
        if let Some(index) = oldest.find(|index| self.has_ended(now, *index)) {
            return Some(index);
        }

        let small_limit = small_capacity(capacity);
        loop {
            let small = self.links.back(Queue::Small);
            let main = self.links.back(Queue::Main);

            // Evict from the small queue while it is at its limit, and otherwise from the main one.
            let index = small
                .filter(|_| self.links.len(Queue::Small) >= small_limit)
                .or(main)
                .or(small)?;
            let uses = self.links.uses(index);

            // An entry that was used gets another round in the main queue.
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
const fn small_capacity(capacity: usize) -> usize {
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
