//! The eviction queues of a shard, as doubly linked lists of node indices. Entries join at the front, and are
//! evicted from the back.
//!
//! The links are stored apart from the entries, so that all links of a shard fit in a CPU cache. Moving an
//! entry is therefore cheap.

/// Marks a missing index.
const NIL: u32 = u32::MAX;

/// The queues that an entry can be in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(super) enum Queue {
    /// Entries without a value. They hold only a lease (the right to fill the key) or a floor (the version
    /// that a fill must exceed).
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
    /// The neighbour towards the back. For an unused index, the next unused one.
    next: u32,
}

/// The queue of an entry, and how often it was used since it entered that queue.
#[derive(Clone, Copy)]
struct EntryState {
    queue: Queue,
    uses: u8,
}

#[derive(Clone, Copy)]
struct List {
    front: u32,
    back: u32,
    len: u32,
}

pub(super) struct LinkedQueues {
    links: Vec<Link>,
    /// Stored separately from the links, so that counting a use changes no other data.
    states: Vec<EntryState>,
    /// Indexed by `Queue as usize`.
    queues: [List; 3],
    /// The first unused index. The others follow by `Link::next`.
    first_free: u32,
}

/// The maximum number of uses that are counted.
const MAX_USES: u8 = 3;

impl LinkedQueues {
    pub(super) const fn new() -> Self {
        let queues = [List {
            front: NIL,
            back: NIL,
            len: 0,
        }; 3];

        Self {
            links: Vec::new(),
            states: Vec::new(),
            queues,
            first_free: NIL,
        }
    }

    /// Returns whether the next call to `allocate` reuses an index.
    pub(super) const fn has_free_index(&self) -> bool {
        self.first_free != NIL
    }

    /// Adds an unused or new index to the front of `queue`.
    #[inline]
    pub(super) fn allocate(&mut self, queue: Queue) -> u32 {
        let link = Link { prev: NIL, next: NIL };
        let state = EntryState { queue, uses: 0 };

        let index = if self.first_free == NIL {
            self.links.push(link);
            self.states.push(state);
            self.links.len() as u32 - 1
        } else {
            let index = self.first_free;
            self.first_free = self.links[index as usize].next;
            self.links[index as usize] = link;
            self.states[index as usize] = state;
            index
        };

        self.push_front(index, queue);
        index
    }

    /// Removes an index, which can then be reused.
    #[inline]
    pub(super) fn free(&mut self, index: u32) {
        self.unlink(index);
        self.links[index as usize].next = self.first_free;
        self.first_free = index;
    }

    /// Reserves capacity for exactly `additional` more indices.
    pub(super) fn reserve_exact(&mut self, additional: usize) {
        self.links.reserve_exact(additional);
        self.states.reserve_exact(additional);
    }

    #[inline]
    pub(super) fn len(&self, queue: Queue) -> usize {
        self.queues[queue as usize].len as usize
    }

    /// Returns the index that has been in `queue` longest.
    #[inline]
    pub(super) fn back(&self, queue: Queue) -> Option<u32> {
        let back = self.queues[queue as usize].back;
        (back != NIL).then_some(back)
    }

    #[inline]
    pub(super) fn queue(&self, index: u32) -> Queue {
        self.states[index as usize].queue
    }

    #[inline]
    pub(super) fn uses(&self, index: u32) -> u8 {
        self.states[index as usize].uses
    }

    #[inline]
    pub(super) fn set_uses(&mut self, index: u32, uses: u8) {
        self.states[index as usize].uses = uses;
    }

    /// Counts a use.
    #[inline]
    pub(super) fn record_use(&mut self, index: u32) {
        let state = &mut self.states[index as usize];

        // Avoid the write if nothing changes, so that the cache line stays clean.
        if state.uses < MAX_USES {
            state.uses += 1;
        }
    }

    /// Moves an index from any queue to the front of `queue`.
    #[inline]
    pub(super) fn move_to_front(&mut self, index: u32, queue: Queue) {
        if self.queues[queue as usize].front != index {
            self.unlink(index);
            self.push_front(index, queue);
        }
    }

    /// Moves an index that already is in `queue` to its front. Unlike `move_to_front`, it touches neither the
    /// length of the queue nor the state of the entry.
    #[inline]
    pub(super) fn move_to_front_within(&mut self, index: u32, queue: Queue) {
        let Link { prev, next } = self.links[index as usize];
        if prev == NIL {
            // It already is at the front.
            return;
        }

        let list = &mut self.queues[queue as usize];
        let old_front = list.front;
        list.front = index;

        if next == NIL {
            list.back = prev;
        } else {
            self.links[next as usize].prev = prev;
        }

        self.links[prev as usize].next = next;
        self.links[old_front as usize].prev = index;
        self.links[index as usize] = Link {
            prev: NIL,
            next: old_front,
        };
    }

    #[inline]
    fn push_front(&mut self, index: u32, queue: Queue) {
        let list = &mut self.queues[queue as usize];
        let next = list.front;
        list.front = index;
        list.len += 1;

        if next == NIL {
            list.back = index;
        } else {
            self.links[next as usize].prev = index;
        }

        self.links[index as usize] = Link { prev: NIL, next };
        self.states[index as usize].queue = queue;
    }

    #[inline]
    fn unlink(&mut self, index: u32) {
        let Link { prev, next } = self.links[index as usize];
        let EntryState { queue, .. } = self.states[index as usize];
        let list = &mut self.queues[queue as usize];
        list.len -= 1;

        if prev == NIL {
            list.front = next;
        } else {
            self.links[prev as usize].next = next;
        }

        if next == NIL {
            self.queues[queue as usize].back = prev;
        } else {
            self.links[next as usize].prev = prev;
        }
    }
}
