//! The hash table of a shard, and its eviction queues.
//!
//! The nodes lie in the table itself, so a hit follows no pointer. Each queue is a ring of links, which refer to a
//! node by its *index*: the number of its bucket. Nodes join a queue at the front, and are evicted from the back.
//!
//! An index stays valid until its node is removed or the table is [rebuilt](Table::rebuild_if_full).

use std::{
    borrow::Borrow,
    ops::{Index, IndexMut, Range},
};

use hashbrown::HashTable;

/// The first indices have no buckets. Each stands for a queue, and closes its ring between the back and the front.
const QUEUES: u32 = 3;
/// The maximum number of uses that are counted.
const MAX_USES: u8 = 3;

/// `repr(C)` keeps what a hit reads at the start, in the cache line of the shard's lock.
#[repr(C)]
pub(crate) struct Table<K, T> {
    nodes: HashTable<Node<K, T>>,
    /// Indexed by `Queue as usize`.
    lengths: [u32; QUEUES as usize],
    links: Vec<Link>,
    /// Empty until a node needs one.
    extras: Vec<Extra>,
}

/// A key, and what is stored for it.
pub(crate) struct Node<K, T> {
    pub(crate) key: K,
    pub(crate) value: T,
    /// The low bits of the key's hash. The others select the shard.
    pub(super) fingerprint: u32,
    pub(super) queue: Queue,
    /// How often the node was used since it entered its queue.
    pub(super) uses: u8,
}

/// What only the nodes of a store with a weight limit or a time to idle need.
#[derive(Clone, Copy, Default)]
pub(crate) struct Extra {
    /// The time up to which reads may postpone the expiry, or 0 if they may not.
    pub(crate) extends_to: u64,
    /// The weight that the value had when it was stored. A value with interior mutability may weigh something else
    /// by the time it is removed.
    pub(super) weight: u64,
    /// When the node entered its queue, as a store-wide sequence number.
    pub(super) position: u64,
}

/// The queues that a node can be in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Queue {
    /// Nodes without content. They hold only a lease (the right to fill the key) or a floor (the version that a fill
    /// must exceed).
    Bare,
    /// New content (the small queue of S3-FIFO).
    Small,
    /// Content that has proven useful.
    Main,
}

#[derive(Clone, Copy)]
struct Link {
    /// The neighbour towards the front.
    prev: u32,
    /// The neighbour towards the back.
    next: u32,
}

impl<K, T> Node<K, T> {
    pub(crate) const fn record_use(&mut self) {
        // Avoid the write if nothing changes, so that the cache line stays clean.
        if self.uses < MAX_USES {
            self.uses += 1;
        }
    }
}

impl<K: Eq, T> Table<K, T> {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        let nodes = HashTable::with_capacity(capacity);
        let indices = 0..QUEUES + nodes.num_buckets() as u32;

        Self {
            nodes,
            lengths: [0; QUEUES as usize],
            links: indices.map(|own| Link { prev: own, next: own }).collect(),
            extras: Vec::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.nodes.len()
    }

    pub(super) const fn queue_len(&self, queue: Queue) -> usize {
        self.lengths[queue as usize] as usize
    }

    /// Returns the indices that may have a node.
    pub(crate) fn indices(&self) -> Range<u32> {
        QUEUES..self.links.len() as u32
    }

    pub(crate) fn get(&self, index: u32) -> Option<&Node<K, T>> {
        self.nodes.get_bucket((index - QUEUES) as usize)
    }

    /// Returns the index and the node of `key`.
    #[inline(always)]
    pub(crate) fn find<Q: Eq + ?Sized>(&mut self, hash: u64, key: &Q) -> Option<(u32, &mut Node<K, T>)>
    where
        K: Borrow<Q>,
    {
        // For a key on the heap, the fingerprint spares most visits there.
        let may_match = |node: &Node<K, T>| !std::mem::needs_drop::<K>() || node.fingerprint == hash as u32;
        let has_key = |node: &Node<K, T>| may_match(node) && node.key.borrow() == key;
        let found = self.nodes.find_entry(spread(hash as u32), has_key).ok()?;
        Some((found.bucket_index() as u32 + QUEUES, found.into_mut()))
    }

    #[inline(always)]
    pub(crate) fn index_of(&mut self, hash: u64, key: &K) -> Option<u32> {
        Some(self.find(hash, key)?.0)
    }

    /// Adds a node at the front of its queue. Call [`rebuild_if_full`](Self::rebuild_if_full) first.
    #[inline(always)]
    pub(super) fn insert(&mut self, node: Node<K, T>) -> u32 {
        let queue = node.queue;
        let index = self.place(node);
        self.push_front(index, queue);
        if let Some(extra) = self.extras.get_mut(index as usize) {
            *extra = Extra::default();
        }
        index
    }

    #[inline(always)]
    pub(super) fn remove(&mut self, index: u32) -> Option<Node<K, T>> {
        let node = self.take(index)?;
        self.unlink(index, node.queue);
        Some(node)
    }

    /// Returns the node that has been in `queue` longest.
    #[inline]
    pub(super) fn back(&self, queue: Queue) -> Option<u32> {
        Some(self.links[queue as usize].prev).filter(|index| *index >= QUEUES)
    }

    /// Moves a node from any queue to the front of `queue`.
    pub(super) fn move_to_front(&mut self, index: u32, queue: Queue) {
        if self.links[queue as usize].next == index {
            return;
        }

        let old_queue = std::mem::replace(&mut self[index].queue, queue);
        self.unlink(index, old_queue);
        self.push_front(index, queue);
    }

    pub(crate) fn extra(&self, index: u32) -> Extra {
        self.extras.get(index as usize).copied().unwrap_or_default()
    }

    pub(crate) fn extra_mut(&mut self, index: u32) -> &mut Extra {
        self.extras.resize(self.links.len(), Extra::default());
        &mut self.extras[index as usize]
    }

    /// Makes room for a node, and returns whether that has changed the indices. Left to itself, the hash table would
    /// move the nodes without their links.
    pub(super) fn rebuild_if_full(&mut self) -> bool {
        let is_full = self.nodes.len() == self.nodes.capacity();
        if is_full {
            self.rebuild();
        }
        is_full
    }

    /// Moves the nodes into a table with room for a third more. Removals leave tombstones, which also fill a table.
    /// The new one then has the same size.
    #[cold]
    fn rebuild(&mut self) {
        let mut old = std::mem::replace(self, Self::with_capacity(self.len() + self.len() / 3 + 1));
        self.lengths = old.lengths;

        let mut new_indices: Vec<_> = (0..QUEUES).map(Some).collect();
        new_indices.extend(old.indices().map(|index| Some(self.place(old.take(index)?))));

        // A node links only to other nodes and to its queue, all of which have new indices.
        let translate = |index: u32| new_indices[index as usize].unwrap_or_default();
        for (old_index, Link { prev, next }) in old.links.into_iter().enumerate() {
            let Some(index) = new_indices[old_index] else {
                continue;
            };

            self.links[index as usize] = Link {
                prev: translate(prev),
                next: translate(next),
            };
            if let Some(extra) = old.extras.get(old_index) {
                *self.extra_mut(index) = *extra;
            }
        }
    }

    /// Puts a node into a bucket, without linking it.
    #[inline(always)]
    fn place(&mut self, node: Node<K, T>) -> u32 {
        let hash = |node: &Node<K, T>| spread(node.fingerprint);
        self.nodes.insert_unique(hash(&node), node, hash).bucket_index() as u32 + QUEUES
    }

    /// Takes a node out of its bucket, without unlinking it.
    #[inline(always)]
    fn take(&mut self, index: u32) -> Option<Node<K, T>> {
        let bucket = self.nodes.get_bucket_entry((index - QUEUES) as usize).ok()?;
        Some(bucket.remove().0)
    }

    #[inline(always)]
    fn push_front(&mut self, index: u32, queue: Queue) {
        let prev = queue as u32;
        let next = std::mem::replace(&mut self.links[prev as usize].next, index);
        self.links[next as usize].prev = index;
        self.links[index as usize] = Link { prev, next };
        self.lengths[queue as usize] += 1;
    }

    #[inline(always)]
    fn unlink(&mut self, index: u32, queue: Queue) {
        let Link { prev, next } = self.links[index as usize];
        self.links[prev as usize].next = next;
        self.links[next as usize].prev = prev;
        self.lengths[queue as usize] -= 1;
    }
}

impl<K: Eq, T> Index<u32> for Table<K, T> {
    type Output = Node<K, T>;

    fn index(&self, index: u32) -> &Node<K, T> {
        self.get(index).expect("a valid index has a node")
    }
}

impl<K: Eq, T> IndexMut<u32> for Table<K, T> {
    fn index_mut(&mut self, index: u32) -> &mut Node<K, T> {
        let node = self.nodes.get_bucket_mut((index - QUEUES) as usize);
        node.expect("a valid index has a node")
    }
}

/// Spreads a fingerprint over 64 bits, because a hash table uses both the lowest and the highest ones.
#[inline]
pub(crate) const fn spread(fingerprint: u32) -> u64 {
    (fingerprint as u64) << 32 | fingerprint as u64
}
