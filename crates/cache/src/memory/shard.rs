//! One shard of a store in memory, which decides what to evict.
//!
//! LRU keeps a queue in order of use: a hit moves its entry to the front, and the last entry is evicted.
//! `examples/textbook_cache_aside.rs` shows the simplest version.
//!
//! Nodes without content are in the `Bare` queue. The others are in `Small` or `Main` under S3-FIFO, and in `Main`
//! under LRU.
//!
//! Under S3-FIFO, new content starts in `Small`, and moves to `Main` if it is used more than once there. The
//! *ghost* remembers keys that were evicted from `Small`; if they return, they start in `Main`.
//!
//! Until the first eviction, new content starts in `Main` if `Small` is full. Otherwise `Small` would grow to fill
//! the whole shard while it warms up, and the first eviction would spare none of the keys that were read only once.
//!
//! Times are in milliseconds.

use std::sync::Arc;

pub(super) use self::by_weight::Group;
use super::{
    Policy, Stats,
    ghost::Ghost,
    sweep::Sweep,
    table::{Node, Queue, Table},
    weight::Weights,
};

mod by_weight;

/// What a shard stores for a key.
pub(crate) trait Expires {
    /// Returns the time from which this is of no use.
    fn expires_at(&self) -> u64;
}

/// Stores a `T` for each key. `L` is whatever else its owner keeps under the same lock.
///
/// `repr(C)` keeps what a hit needs in the cache line of the lock.
#[repr(C)]
pub(crate) struct Shard<K, T, L> {
    pub(super) hits: u64,
    pub(super) policy: Policy,
    /// Whether no entry was evicted since the shard was created or cleared.
    is_cold: bool,
    pub(crate) table: Table<K, T>,
    pub(crate) loads: L,
    capacity: usize,
    /// The share of the small queue.
    small_capacity: usize,
    weights: Option<Arc<Weights>>,
    ghost: Ghost,
    pub(super) sweep: Sweep,
    pub(super) misses: u64,
    evicted: u64,
    expired: u64,
}

/// A removed node. The caller must drop it after unlocking the shard, because dropping a value may take long.
pub(crate) type Evicted<K, T> = Option<Node<K, T>>;

impl<K: Eq, T: Expires, L: Default> Shard<K, T, L> {
    pub(super) fn new(capacity: usize, policy: Policy, weights: Option<Arc<Weights>>) -> Self {
        let small_capacity = (capacity / 10).max(1);
        Self {
            hits: 0,
            policy,
            is_cold: true,
            table: Table::with_capacity(0),
            loads: L::default(),
            capacity,
            small_capacity,
            weights,
            // The ghost remembers as many keys as the main queue holds.
            ghost: Ghost::new((capacity - small_capacity) as u32),
            sweep: Sweep::new(),
            misses: 0,
            evicted: 0,
            expired: 0,
        }
    }

    pub(super) fn add_stats_to(&self, total: &mut Stats) {
        total.entries += self.table.len();
        total.bare += self.table.queue_len(Queue::Bare);
        total.hits += self.hits;
        total.misses += self.misses;
        total.evicted += self.evicted;
        total.expired += self.expired;
    }

    /// Adds a node for a key that has none, and returns its index. The `weight` is `None` if it has no content.
    #[inline(always)]
    pub(crate) fn insert(
        &mut self,
        now: u64,
        hash: u64,
        key: K,
        value: T,
        weight: Option<u64>,
    ) -> (u32, Evicted<K, T>) {
        let is_full = self.table.len() >= self.capacity;
        let evicted = if is_full { self.evict(now) } else { None };
        if self.table.rebuild_if_full() {
            self.sweep.record_moves();
        }

        let fingerprint = hash as u32;
        let mut queue = Queue::Bare;
        if weight.is_some() {
            queue = self.first_queue(fingerprint);
            self.sweep.record_expiry(value.expires_at());
        }

        let index = self.table.insert(Node {
            key,
            value,
            fingerprint,
            queue,
            uses: 0,
        });
        if let Some((weights, weight)) = self.weights.as_ref().zip(weight) {
            self.table.extra_mut(index).position = weights.next_position();
            self.set_weight(index, weight);
        }
        (index, evicted)
    }

    /// Records that a node has new content. Under S3-FIFO, one that had content before keeps its place.
    pub(crate) fn record_fill(&mut self, index: u32, weight: u64) {
        let node = &mut self.table[index];
        self.sweep.record_expiry(node.value.expires_at());

        if node.queue == Queue::Bare || self.policy == Policy::Lru {
            node.uses = 0;
            let fingerprint = node.fingerprint;
            let queue = self.first_queue(fingerprint);
            self.move_to_front(index, queue);
        }
        self.set_weight(index, weight);
    }

    /// Records that a node has no content, and makes it the last such node to be evicted.
    pub(super) fn record_bare(&mut self, index: u32) {
        self.set_weight(index, 0);
        self.table.move_to_front(index, Queue::Bare);
    }

    /// Records a use of a node with content under LRU.
    pub(super) fn make_most_recent(&mut self, index: u32) {
        self.table.move_to_front(index, Queue::Main);
        if let Some(weights) = &self.weights {
            self.table.extra_mut(index).position = weights.latest_position();
        }
    }

    #[inline(always)]
    pub(crate) fn remove(&mut self, index: u32) -> Evicted<K, T> {
        self.set_weight(index, 0);
        self.table.remove(index)
    }

    pub(crate) fn remove_if_expired(&mut self, now: u64, index: u32) -> Evicted<K, T> {
        let node = self
            .table
            .get(index)
            .filter(|node| node.value.expires_at() <= now)?;

        // Only content counts as expired, and not a lease or a floor.
        self.expired += u64::from(node.queue != Queue::Bare);
        self.remove(index)
    }

    /// Forgets the evictions, for a shard whose content is dropped.
    pub(crate) fn forget_history(&mut self) {
        self.ghost = Ghost::new(self.ghost.capacity);
        self.is_cold = true;
    }

    /// Checks roughly the next `buckets` buckets, and removes the expired nodes. The caller must drop them after
    /// unlocking the shard.
    pub(super) fn remove_expired(&mut self, now: u64, buckets: usize) -> Vec<Node<K, T>> {
        let mut expired = Vec::new();
        for _ in 0..self.sweep.take_batch(buckets, self.table.indices().len()) {
            let index = self.sweep.advance(self.table.indices());
            expired.extend(self.remove_if_expired(now, index));

            if let Some(node) = self.table.get(index).filter(|node| node.queue != Queue::Bare) {
                self.sweep.record_expiry(node.value.expires_at());
            }
        }
        expired
    }

    /// Returns the queue in which new content starts.
    #[inline(always)]
    fn first_queue(&mut self, fingerprint: u32) -> Queue {
        let skips_small = self.policy == Policy::Lru
            || (self.is_cold && self.table.queue_len(Queue::Small) >= self.small_capacity)
            || self.ghost.remove(fingerprint)
            || (self.weights.as_ref()).is_some_and(|weights| weights.forget_evicted(fingerprint));
        if skips_small { Queue::Main } else { Queue::Small }
    }

    /// Moves a node with content to the front of `queue`.
    #[inline(always)]
    fn move_to_front(&mut self, index: u32, queue: Queue) {
        if let Some(weights) = &self.weights {
            weights.record_move(self.table[index].queue, queue, self.table.extra(index).weight);
            self.table.extra_mut(index).position = weights.next_position();
        }
        self.table.move_to_front(index, queue);
    }

    /// Records the weight of a node, and updates the total. Does nothing without a weight limit.
    #[inline(always)]
    fn set_weight(&mut self, index: u32, weight: u64) {
        if let Some(weights) = &self.weights
            && let Some(queue) = self.table.get(index).map(|node| node.queue)
        {
            let before = std::mem::replace(&mut self.table.extra_mut(index).weight, weight);
            weights.record_change(queue, before, weight);
        }
    }

    #[inline(always)]
    fn evict(&mut self, now: u64) -> Evicted<K, T> {
        let index = self.select_victim(now)?;
        let node = self.remove(index)?;

        // The oldest node is rarely in the CPU's cache. Reading the next one now overlaps that wait with the others of
        // this insert.
        let next = self.table.back(node.queue).and_then(|next| self.table.get(next));
        std::hint::black_box(next.map(|next| next.uses));

        if self.count_eviction(now, &node) {
            self.ghost.insert(node.fingerprint);
        }
        Some(node)
    }

    /// Counts the eviction of a node. Returns whether the ghost should remember it.
    fn count_eviction(&mut self, now: u64, node: &Node<K, T>) -> bool {
        self.is_cold = false;
        if node.value.expires_at() <= now {
            self.expired += u64::from(node.queue != Queue::Bare);
            return false;
        }

        self.evicted += 1;
        node.queue == Queue::Small
    }

    /// Selects the node to evict. Leases and floors without content go first if they have expired or exceed their
    /// share, because keys that are requested but never filled would otherwise displace all content. They do not
    /// always go first, because a running load needs its lease.
    #[inline(always)]
    fn select_victim(&mut self, now: u64) -> Option<u32> {
        let has_expired = |index: &u32| self.table[*index].value.expires_at() <= now;

        let oldest_bare = self.table.back(Queue::Bare);
        if let Some(index) = oldest_bare {
            // The share of bare nodes is a tenth of the capacity. A small shard allows up to 16, but at most half
            // of its capacity.
            let bare_limit = (self.capacity / 10).max((self.capacity / 2).min(16));
            if self.table.queue_len(Queue::Bare) > bare_limit || has_expired(&index) {
                return Some(index);
            }
        }

        if self.sweep.is_due(now) {
            let oldest = [Queue::Small, Queue::Main].map(|queue| self.table.back(queue));
            if let Some(expired) = oldest.into_iter().flatten().find(has_expired) {
                return Some(expired);
            }
        }

        // Nodes that are passed over move to the front of the main queue.
        loop {
            // Evict from the small queue while it is at its limit, and otherwise from the main one.
            let is_small_full = self.table.queue_len(Queue::Small) >= self.small_capacity;
            let oldest_main = self.table.back(Queue::Main).filter(|_| !is_small_full);
            let Some(index) = oldest_main.or_else(|| self.table.back(Queue::Small)) else {
                return oldest_bare;
            };

            if !self.keep_if_used(index) {
                return Some(index);
            }
        }
    }

    /// Gives the oldest node of a queue a second chance if it was used enough, by moving it to the front of the
    /// main queue. Returns whether it moved, which only happens under S3-FIFO.
    #[inline(always)]
    fn keep_if_used(&mut self, index: u32) -> bool {
        // A node that was used more than once in the small queue moves to the main one. There, each use buys it
        // another round.
        let node = &mut self.table[index];
        match node.queue {
            Queue::Small if node.uses > 1 => node.uses = 0,
            Queue::Main if node.uses > 0 => node.uses -= 1,
            _ => return false,
        }

        self.move_to_front(index, Queue::Main);
        true
    }
}
