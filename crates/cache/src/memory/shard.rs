//! One shard of the store in memory: a hash table of indices, the nodes that they refer to, and the eviction
//! queues.
//!
//! LRU keeps a list in order of use: a hit moves its entry to the front, and the last entry is evicted.
//! `examples/textbook_cache_aside.rs` shows the simplest version.
//!
//! A node holds a key and its content. Its lease (the right to fill the key) and its floor (the version that a fill
//! must exceed) are in a second vector, so that more nodes fit in the CPU cache. Together they form a [`Slot`]. A
//! node has expired (*ended*, in function names) once all three have expired. Nodes without content are in the
//! `Bare` queue. The others are in `Small` or `Main` under S3-FIFO, and in `Main` under LRU.
//!
//! Under S3-FIFO, new content starts in `Small`, and moves to `Main` if it is used more than once there. The
//! *ghost* remembers keys that were evicted from `Small`; if they return, they start in `Main`.
//!
//! Until the first eviction, new content starts in `Main` if `Small` is full. Otherwise `Small` would grow to fill
//! the whole shard while it warms up, and the first eviction would spare none of the keys that were read only once.
//!
//! Times and durations are in milliseconds.

use std::{
    borrow::Borrow,
    hash::{BuildHasher, Hash},
    sync::Arc,
};

use hashbrown::HashTable;

pub(super) use self::by_weight::Group;
use super::{
    HashBuilder, NO_IDLE_TIME, Policy, ShardStats,
    ghost::Ghost,
    links::{LinkedQueues, Queue},
    sweep::Sweep,
    weight::WeightLimit,
};
use crate::{
    Floor,
    backend::{Entry, FillResponse, LeaseResponse, LeaseToken},
    slot::{Admission, Content, Slot},
};

mod by_weight;

/// The table and the queues refer to nodes by their index.
#[repr(C)]
pub(super) struct Shard<K, V> {
    /// `repr(C)` keeps the counters first, in the cache line of the lock, so that a hit writes to no other
    /// line of the shard.
    stats: ShardStats,
    table: HashTable<u32>,
    /// `None` at an index that is free for reuse.
    nodes: Vec<Option<Node<K, V>>>,
    queues: LinkedQueues,
    /// The lease and the floor of the node at the same index.
    admissions: Vec<Admission>,
    ghost: Ghost,
    /// Whether no entry was evicted since the shard was created or cleared.
    is_cold: bool,
    sweep: Sweep,
    capacity: usize,
    policy: Policy,
    weight_limit: Option<Arc<WeightLimit<K, V>>>,
    /// When the node at the same index entered its queue, as a store-wide sequence number. Used only with a weight
    /// limit.
    places: Vec<u64>,
    /// With a weight limit, the weight that the value at the same index had when it was stored. It is recorded
    /// because a value with interior mutability may weigh something else by the time it is removed.
    weights: Vec<u64>,
    /// The node that was filled last.
    newest: Option<u32>,
}

pub(super) struct Node<K, V> {
    key: K,
    content: Option<Content<V>>,
}

/// An evicted node. The caller must drop it after unlocking the shard, because dropping a value may take
/// long.
pub(super) type Evicted<K, V> = Option<Node<K, V>>;

/// A read that found no content to serve.
pub(super) struct Miss {
    /// The node of the key, if it has one: with only a lease or a floor, or with expired content.
    pub(super) node_index: Option<u32>,
}

/// What an operation needs besides its arguments: the current time, the hash of its key, and the hasher for
/// the keys of other nodes.
#[derive(Clone, Copy)]
pub(super) struct Lookup<'a> {
    pub(super) now: u64,
    pub(super) hash: u64,
    pub(super) hasher: &'a HashBuilder,
}

impl<K: Clone + Eq + Hash, V: Clone> Shard<K, V> {
    pub(super) fn new(capacity: usize, policy: Policy, weight_limit: Option<Arc<WeightLimit<K, V>>>) -> Self {
        // The ghost remembers as many keys as the main queue holds. LRU has no use for it.
        let main_capacity = capacity - small_capacity(capacity);
        let ghost = Ghost::new(if policy == Policy::S3Fifo {
            main_capacity
        } else {
            0
        });

        Self {
            table: HashTable::new(),
            nodes: Vec::new(),
            admissions: Vec::new(),
            queues: LinkedQueues::new(),
            ghost,
            is_cold: true,
            sweep: Sweep::new(),
            capacity,
            policy,
            stats: ShardStats::default(),
            weight_limit,
            places: Vec::new(),
            weights: Vec::new(),
            newest: None,
        }
    }

    pub(super) fn len(&self) -> usize {
        self.table.len()
    }

    pub(super) fn stats(&self) -> ShardStats {
        ShardStats {
            entries: self.len(),
            bare: self.queues.len(Queue::Bare),
            ..self.stats
        }
    }

    /// Returns the entry of `key`. A hit keeps the entry for at least another `idle_ms`; see `Slot::touch`.
    /// After a miss, call `record_miss` with the `node_index` of the `Miss`.
    #[inline(always)]
    pub(super) fn get<Q>(&mut self, lookup: Lookup<'_>, key: &Q, idle_ms: u64) -> Result<Entry<V>, Miss>
    where
        K: Borrow<Q>,
        Q: Eq + ?Sized,
    {
        let index = self.find(lookup.hash, key).ok_or(Miss { node_index: None })?;
        let content = self.content(index, lookup.now).ok_or(Miss {
            node_index: Some(index),
        })?;
        let entry = to_entry(content, lookup.now);

        if idle_ms != NO_IDLE_TIME {
            self.with_slot(index, |slot| slot.touch(lookup.now, idle_ms));
        }

        self.stats.hits += 1;
        self.record_use(index);
        Ok(entry)
    }

    /// Counts a miss, and drops the node at `index` if it has expired.
    #[cold]
    pub(super) fn record_miss(&mut self, lookup: Lookup<'_>, index: Option<u32>) -> Evicted<K, V> {
        self.stats.misses += 1;
        self.remove_if_ended(lookup, index?)
    }

    /// Requests a lease for `ttl_ms`. `seen` is the `fresh_until` of the content that the caller wants to
    /// replace.
    #[inline]
    pub(super) fn lease(
        &mut self,
        lookup: Lookup<'_>,
        key: &K,
        token: LeaseToken,
        ttl_ms: u64,
        seen: Option<u64>,
    ) -> (LeaseResponse<Entry<V>>, Evicted<K, V>) {
        let (index, evicted) = self.find_or_insert(lookup, key);
        let leased = self.with_slot(index, |slot| {
            let response = slot.lease(lookup.now, token, ttl_ms, seen);
            response.map_filled(|content| to_entry(content, lookup.now))
        });

        match leased {
            LeaseResponse::Filled(_) => self.record_use(index),
            // A new lease moves the node to the end of the eviction order for bare nodes.
            LeaseResponse::Granted if self.queues.queue(index) == Queue::Bare => {
                self.queues.move_to_front(index, Queue::Bare);
            }
            _ => (),
        }

        (leased, evicted)
    }

    #[inline]
    pub(super) fn fill(
        &mut self,
        lookup: Lookup<'_>,
        key: &K,
        token: LeaseToken,
        content: Content<V>,
        weight: u64,
    ) -> (FillResponse, Evicted<K, V>) {
        let Some(index) = self.find(lookup.hash, key) else {
            // Without a node there is no lease, so an empty slot rejects the fill.
            return (Slot::default().fill(lookup.now, token, content), None);
        };

        self.sweep.record_expiry(content.expires_at);
        let filled = self.with_slot(index, |slot| slot.fill(lookup.now, token, content));
        match filled {
            FillResponse::Stored => {
                self.set_weight(index, weight);
                self.record_fill(lookup, index);
                (filled, None)
            }
            FillResponse::Refused(_) => (filled, self.remove_if_ended(lookup, index)),
        }
    }

    pub(super) fn renew(&mut self, lookup: Lookup<'_>, key: &K, token: LeaseToken, ttl_ms: u64) -> bool {
        let Some(index) = self.find(lookup.hash, key) else {
            return false;
        };
        self.with_slot(index, |slot| slot.renew(lookup.now, token, ttl_ms))
    }

    /// Returns the token of the lease of `key`, if one is valid.
    pub(super) fn current_lease(&self, lookup: Lookup<'_>, key: &K) -> Option<LeaseToken> {
        let index = self.find(lookup.hash, key)?;
        self.admissions[index as usize].lease(lookup.now)
    }

    pub(super) fn release(&mut self, lookup: Lookup<'_>, key: &K, token: LeaseToken) -> Evicted<K, V> {
        let index = self.find(lookup.hash, key)?;
        self.with_slot(index, |slot| slot.release(token));
        self.remove_if_ended(lookup, index)
    }

    /// Drops the content and the lease of `key`, and keeps `floor` for `keep_ms`.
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
        self.with_slot(index, |slot| slot.invalidate(lookup.now, floor, keep_ms));
        self.set_weight(index, 0);
        self.queues.move_to_front(index, Queue::Bare);

        // At most one of these is set, because a new floor that displaced another entry has not expired.
        self.remove_if_ended(lookup, index).or(evicted)
    }

    pub(super) fn put(
        &mut self,
        lookup: Lookup<'_>,
        key: &K,
        content: Content<V>,
        weight: u64,
    ) -> Evicted<K, V> {
        let (index, evicted) = self.find_or_insert(lookup, key);
        self.sweep.record_expiry(content.expires_at);
        self.with_slot(index, |slot| slot.put(content));
        self.set_weight(index, weight);
        self.record_fill(lookup, index);
        evicted
    }

    pub(super) fn remove(&mut self, lookup: Lookup<'_>, key: &K) -> Evicted<K, V> {
        let index = self.find(lookup.hash, key)?;
        self.remove_node(lookup.hash, index)
    }

    /// Copies the unexpired entries. This does not count as a use.
    pub(super) fn entries(&self, now: u64) -> Vec<(K, Entry<V>)> {
        self.collect_by_key(|index| Some(to_entry(self.content(index, now)?, now)))
    }

    /// Returns the valid leases.
    pub(super) fn leases(&self, now: u64) -> Vec<(K, LeaseToken)> {
        self.collect_by_key(|index| self.admissions[index as usize].lease(now))
    }

    /// Drops all content and revokes all leases. Floors remain.
    pub(super) fn clear(&mut self, lookup: Lookup<'_>) {
        self.ghost.clear();
        self.is_cold = true;

        for index in 0..self.nodes.len() as u32 {
            if self.nodes[index as usize].is_none() {
                continue;
            }

            // This drops the content and the lease, and sets no new floor. A node stays only for an earlier
            // floor.
            self.with_slot(index, |slot| slot.invalidate(lookup.now, Floor::UNKNOWN, 0));
            self.set_weight(index, 0);

            if self.has_ended(lookup.now, index)
                && let Some(node) = &self.nodes[index as usize]
            {
                let hash = lookup.hasher.hash_one(&node.key);
                drop(self.remove_node(hash, index));
            } else {
                self.queues.move_to_front(index, Queue::Bare);
            }
        }
    }

    /// Checks roughly the next `nodes` nodes, and removes the expired ones. The caller must drop them after
    /// unlocking the shard.
    #[inline]
    pub(super) fn sweep(&mut self, lookup: Lookup<'_>, nodes: usize) -> Vec<Node<K, V>> {
        if self.sweep.is_due(lookup.now) {
            self.sweep_batch(lookup, nodes)
        } else {
            Vec::new()
        }
    }

    fn sweep_batch(&mut self, lookup: Lookup<'_>, nodes: usize) -> Vec<Node<K, V>> {
        let mut ended = Vec::new();
        for _ in 0..self.sweep.take_batch(nodes, self.nodes.len()) {
            let index = self.sweep.advance(self.nodes.len());
            let Some(node) = &self.nodes[index as usize] else {
                continue;
            };

            if self.has_ended(lookup.now, index) {
                let hash = lookup.hasher.hash_one(&node.key);
                ended.extend(self.remove_if_ended(Lookup { hash, ..lookup }, index));
            } else if let Some(content) = &node.content {
                self.sweep.record_expiry(content.expires_at);
            }
        }

        ended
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

    /// Calls `select` with the index of each node, and returns what it finds, together with the node's key.
    fn collect_by_key<T>(&self, select: impl Fn(u32) -> Option<T>) -> Vec<(K, T)> {
        (0..)
            .zip(&self.nodes)
            .filter_map(|(index, node)| {
                let key = &node.as_ref()?.key;
                select(index).map(|found| (key.clone(), found))
            })
            .collect()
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

    /// Records the weight of the entry at `index`, and updates the total. Does nothing without a weight limit.
    #[inline]
    fn set_weight(&mut self, index: u32, weight: u64) {
        if let Some(weight_limit) = &self.weight_limit {
            let before = std::mem::replace(&mut self.weights[index as usize], weight);
            weight_limit.record_change(self.queues.queue(index), before, weight);
        }
    }

    /// Returns the index of the node of `key`. If there is none, this creates a node without content, which may
    /// evict another node.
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

        let index = self.insert_node(node);

        let nodes = &self.nodes;
        // The table stores only indices. When it grows, it needs the hashes of the keys behind them.
        let rehash = |index: &u32| {
            nodes[*index as usize]
                .as_ref()
                .map_or(0, |node| lookup.hasher.hash_one(&node.key))
        };

        self.table.insert_unique(lookup.hash, index, rehash);
        (index, evicted)
    }

    /// Stores a new node at a free index, in the queue `Bare`. The caller adds the index to the table.
    #[inline]
    fn insert_node(&mut self, node: Node<K, V>) -> u32 {
        let must_grow = !self.queues.has_free_index() && self.nodes.len() == self.nodes.capacity();
        if must_grow {
            // Double the vectors, from 8 nodes on, but never beyond the capacity of the shard.
            let additional = self.nodes.len().max(8).min(self.capacity - self.nodes.len());
            self.nodes.reserve_exact(additional);
            self.admissions.reserve_exact(additional);
            self.queues.reserve_exact(additional);
        }

        let index = self.queues.allocate(Queue::Bare);
        if let Some(vacant) = self.nodes.get_mut(index as usize) {
            *vacant = Some(node);
            self.admissions[index as usize] = Admission::default();
        } else {
            self.nodes.push(Some(node));
            self.admissions.push(Admission::default());
            if self.weight_limit.is_some() {
                self.weights.push(0);
            }
        }

        index
    }

    /// Records a use of an entry with content.
    #[inline]
    fn record_use(&mut self, index: u32) {
        match self.policy {
            Policy::Lru => {
                self.queues.move_to_front_within(index, Queue::Main);
                if let Some(weight_limit) = &self.weight_limit {
                    self.places[index as usize] = weight_limit.latest_place();
                }
            }
            Policy::S3Fifo => self.queues.record_use(index),
        }
    }

    /// Moves an entry that was filled to its queue. Under S3-FIFO, an entry that had content before keeps its
    /// place.
    fn record_fill(&mut self, lookup: Lookup<'_>, index: u32) {
        self.newest = Some(index);

        match (self.policy, self.queues.queue(index)) {
            (Policy::Lru, _) => self.move_to_front(index, Queue::Main),
            (Policy::S3Fifo, Queue::Bare) => {
                let skips_small =
                    self.is_cold && self.queues.len(Queue::Small) >= small_capacity(self.capacity);
                let queue = if skips_small || self.was_evicted(lookup.hash) {
                    Queue::Main
                } else {
                    Queue::Small
                };

                self.move_to_front(index, queue);
                self.queues.set_uses(index, 0);
            }
            (Policy::S3Fifo, Queue::Small | Queue::Main) => (),
        }
    }

    /// Moves an entry with content to the front of `queue`.
    #[inline]
    fn move_to_front(&mut self, index: u32, queue: Queue) {
        if let Some(weight_limit) = &self.weight_limit {
            weight_limit.record_move(self.queues.queue(index), queue, self.weights[index as usize]);
            self.set_place(index, weight_limit.next_place());
        }
        self.queues.move_to_front(index, queue);
    }

    /// Returns whether the ghost queue contains the key with this `hash`, and removes the key from it.
    fn was_evicted(&mut self, hash: u64) -> bool {
        let by_weight = self.weight_limit.as_ref();
        self.ghost.remove(hash) || by_weight.is_some_and(|limit| limit.forget_evicted(hash))
    }

    fn has_ended(&self, now: u64, index: u32) -> bool {
        self.content(index, now).is_none() && self.admissions[index as usize].ends_at() <= now
    }

    fn remove_if_ended(&mut self, lookup: Lookup<'_>, index: u32) -> Evicted<K, V> {
        if !self.has_ended(lookup.now, index) {
            return None;
        }

        // Only content counts as expired, and not a lease or a floor.
        if self.queues.queue(index) != Queue::Bare {
            self.stats.expired += 1;
        }
        self.remove_node(lookup.hash, index)
    }

    fn remove_node(&mut self, hash: u64, index: u32) -> Evicted<K, V> {
        self.set_weight(index, 0);

        if let Ok(entry) = self.table.find_entry(hash, |other| *other == index) {
            entry.remove();
        }

        self.queues.free(index);
        self.nodes[index as usize].take()
    }

    fn evict(&mut self, lookup: Lookup<'_>) -> Evicted<K, V> {
        let index = self.select_victim(lookup.now)?;
        let hash = lookup.hasher.hash_one(&self.nodes[index as usize].as_ref()?.key);

        if self.count_eviction(lookup.now, index) && self.queues.queue(index) == Queue::Small {
            self.ghost.insert(hash);
        }
        self.remove_node(hash, index)
    }

    /// Counts the eviction of the node at `index`. Returns `false` if the node had already expired.
    fn count_eviction(&mut self, now: u64, index: u32) -> bool {
        self.is_cold = false;

        let has_ended = self.has_ended(now, index);
        if !has_ended {
            self.stats.evicted += 1;
        } else if self.queues.queue(index) != Queue::Bare {
            self.stats.expired += 1;
        }
        !has_ended
    }

    /// Selects the entry to evict. Leases and floors without content go first if they have expired or exceed their
    /// share, because keys that are requested but never filled would otherwise displace all content. They do not
    /// always go first, because a running load needs its lease.
    fn select_victim(&mut self, now: u64) -> Option<u32> {
        // The share of bare nodes is a tenth of the capacity. A small shard allows up to 16, but at most half
        // of its capacity.
        let small_shard_limit = (self.capacity / 2).min(16);
        let bare_limit = (self.capacity / 10).max(small_shard_limit);

        let oldest_bare = self.queues.back(Queue::Bare);
        if let Some(index) = oldest_bare {
            let has_too_many_bare = self.queues.len(Queue::Bare) > bare_limit;
            if has_too_many_bare || self.has_ended(now, index) {
                return Some(index);
            }
        }

        let with_content = match self.policy {
            Policy::Lru => self.queues.back(Queue::Main),
            Policy::S3Fifo => self.select_s3_fifo_victim(now),
        };
        with_content.or(oldest_bare)
    }

    /// Selects an entry by S3-FIFO. Entries that it passes over move to the front of the main queue.
    fn select_s3_fifo_victim(&mut self, now: u64) -> Option<u32> {
        // Evict an expired entry first.
        for queue in [Queue::Small, Queue::Main] {
            if let Some(oldest) = self.queues.back(queue)
                && self.has_ended(now, oldest)
            {
                return Some(oldest);
            }
        }

        let small_limit = small_capacity(self.capacity);
        loop {
            let oldest_small = self.queues.back(Queue::Small);
            let oldest_main = self.queues.back(Queue::Main);

            // Evict from the small queue while it is at its limit, and otherwise from the main one.
            let index = if self.queues.len(Queue::Small) >= small_limit {
                oldest_small.or(oldest_main)?
            } else {
                oldest_main.or(oldest_small)?
            };

            if !self.keep_if_used(index) {
                return Some(index);
            }
        }
    }

    /// Gives the oldest entry of a queue a second chance if it was used enough, by moving it to the front of the
    /// main queue. Returns whether it moved, which only happens under S3-FIFO.
    fn keep_if_used(&mut self, index: u32) -> bool {
        let uses = self.queues.uses(index);

        // An entry that was used more than once in the small queue moves to the main one. There, each use buys it
        // another round.
        match self.queues.queue(index) {
            Queue::Small if uses > 1 => self.queues.set_uses(index, 0),
            Queue::Main if uses > 0 => self.queues.set_uses(index, uses - 1),
            _ => return false,
        }

        self.move_to_front(index, Queue::Main);
        true
    }
}

/// Returns the size of the small queue.
const fn small_capacity(capacity: usize) -> usize {
    if capacity < 10 { 1 } else { capacity / 10 }
}

#[inline]
fn to_entry<V: Clone>(content: &Content<V>, now: u64) -> Entry<V> {
    Entry {
        value: content.value.clone(),
        version: content.version,
        fresh_ms: content.fresh_until.cast_signed().wrapping_sub(now.cast_signed()),
        expires_ms: content.expires_at.saturating_sub(now),
        fresh_until: content.fresh_until,
        load_ms: content.load_ms,
    }
}
