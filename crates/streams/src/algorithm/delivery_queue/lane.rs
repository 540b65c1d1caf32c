//! A *lane* keeps the entries of one key in order, in the queue of a consumer. An entry is delivered *early*
//! if an earlier entry of its key is still in progress.

use std::collections::VecDeque;

use super::QueuedEntry;

/// The delivery state of one key. It is small, because every key with an entry in progress has one.
#[derive(Default)]
pub(super) struct Lane {
    /// Entries that wait for the earlier ones.
    pub(super) waiting: LazyQueue,
    /// Number of entries in progress: queued, being handled, or given up.
    pub(super) in_progress: u32,
    /// All entries in progress are in their first attempt, so others may follow early.
    pub(super) allows_early: bool,
    /// The key is in [`DeliveryQueue::early_keys`](super::DeliveryQueue).
    pub(super) is_in_early_keys: bool,
}

/// A queue that allocates nothing until it is used.
#[derive(Default)]
pub(super) struct LazyQueue(Option<Box<Items>>);

type Items = VecDeque<QueuedEntry>;

impl Lane {
    /// The lane of a key whose first entry is in progress.
    pub(super) fn new() -> Self {
        Self {
            in_progress: 1,
            ..Self::default()
        }
    }

    /// Whether another entry may be delivered early.
    pub(super) fn can_deliver_early(&self, max_in_progress: usize) -> bool {
        self.allows_early && (self.in_progress as usize) < max_in_progress
    }

    /// Takes the next entry, if it may be delivered early.
    pub(super) fn pop_early(&mut self, max_in_progress: usize) -> Option<QueuedEntry> {
        // An entry that is delivered again may have crashed its consumer. So early delivery stops at such an
        // entry, and also when no entry waits.
        let is_next_new = self.waiting.first().is_some_and(|next| next.attempts.is_new());
        self.allows_early &= is_next_new;
        if !self.can_deliver_early(max_in_progress) {
            return None;
        }

        self.in_progress += 1;
        self.waiting.pop()
    }
}

impl LazyQueue {
    pub(super) fn first(&self) -> Option<&QueuedEntry> {
        self.0.as_ref()?.front()
    }

    pub(super) fn pop(&mut self) -> Option<QueuedEntry> {
        self.0.as_mut()?.pop_front()
    }

    pub(super) fn push(&mut self, item: QueuedEntry) {
        self.0.get_or_insert_default().push_back(item);
    }

    /// Puts entries to the front, in their order.
    pub(super) fn put_back(&mut self, items: impl DoubleEndedIterator<Item = QueuedEntry>) {
        let queue = self.0.get_or_insert_default();
        for item in items.rev() {
            queue.push_front(item);
        }
    }

    /// Keeps only the entries for which `is_kept` returns `true`. Returns the number of the others.
    pub(super) fn retain(&mut self, is_kept: impl Fn(&QueuedEntry) -> bool) -> usize {
        let Some(queue) = &mut self.0 else { return 0 };
        let before = queue.len();
        queue.retain(is_kept);
        before - queue.len()
    }
}
