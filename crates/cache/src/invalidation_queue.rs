//! The queue of invalidations that failed and wait for a retry. One task at a time delivers them to the
//! store.
//!
//! Each has a *floor*: the highest version of the row that the write has made stale.
//!
//! While a key is in the queue, its entry in the store may be stale, so reads of that key skip the store. An
//! invalidation therefore stays queued until its delivery has succeeded.

use std::{
    collections::{HashMap, VecDeque},
    sync::atomic::{AtomicUsize, Ordering},
};

use parking_lot::Mutex;

use crate::{Floor, Key};

/// A bounded queue. For each key, it keeps the highest floor.
#[derive(Debug)]
pub(crate) struct InvalidationQueue<K> {
    capacity: usize,
    /// The size of the map. Every hit reads it without a lock.
    count: AtomicUsize,
    state: Mutex<State<K>>,
}

#[derive(Debug)]
struct State<K> {
    queued: HashMap<K, QueuedInvalidation>,
    /// The order of delivery.
    order: VecDeque<K>,
    /// The number of calls of `push` so far, which provides the sequence numbers.
    push_count: u64,
    /// Whether a task is delivering invalidations.
    is_delivering: bool,
}

/// A queued invalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueuedInvalidation {
    pub(crate) floor: Floor,
    /// Changes with each further write of the key, so that `remove_delivered` notices a write during the
    /// delivery, even one with the same floor.
    sequence: u64,
}

/// The result of queuing an invalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PushResult {
    /// Queued. A task is already delivering.
    Queued,
    /// Queued. The caller must start a task that delivers.
    StartDelivery,
    /// The queue is full.
    Full,
}

impl<K: Key> InvalidationQueue<K> {
    pub(crate) fn new(capacity: usize) -> Self {
        let state = State {
            queued: HashMap::new(),
            order: VecDeque::new(),
            push_count: 0,
            is_delivering: false,
        };

        Self {
            capacity,
            count: AtomicUsize::new(0),
            state: Mutex::new(state),
        }
    }

    pub(crate) fn push(&self, key: &K, floor: Floor) -> PushResult {
        let mut state = self.state.lock();
        state.push_count += 1;
        let sequence = state.push_count;

        if let Some(existing) = state.queued.get_mut(key) {
            *existing = QueuedInvalidation {
                floor: floor.max(existing.floor),
                sequence,
            };
        } else if state.queued.len() >= self.capacity {
            return PushResult::Full;
        } else {
            state
                .queued
                .insert(key.clone(), QueuedInvalidation { floor, sequence });
            state.order.push_back(key.clone());
            self.count.fetch_add(1, Ordering::Release);
        }

        if state.is_delivering {
            return PushResult::Queued;
        }

        state.is_delivering = true;
        PushResult::StartDelivery
    }

    /// Returns whether an invalidation of `key` is queued.
    #[inline(always)]
    pub(crate) fn contains(&self, key: &K) -> bool {
        self.count.load(Ordering::Acquire) > 0 && self.find(key)
    }

    /// Every hit asks for its key, and the queue is almost always empty.
    #[cold]
    fn find(&self, key: &K) -> bool {
        self.state.lock().queued.contains_key(key)
    }

    pub(crate) fn len(&self) -> usize {
        self.count.load(Ordering::Acquire)
    }

    /// Returns the next invalidation. If there is none, it also clears `is_delivering`, so the calling task
    /// must end.
    pub(crate) fn next_to_deliver(&self) -> Option<(K, QueuedInvalidation)> {
        let mut state = self.state.lock();
        let first = match state.order.front() {
            Some(key) => state.queued.get(key).map(|queued| (key.clone(), *queued)),
            None => None,
        };

        state.is_delivering = first.is_some();
        first
    }

    /// Removes the invalidation of `key` after its delivery, unless another write has changed it since
    /// [`next_to_deliver`](Self::next_to_deliver) returned `queued`.
    pub(crate) fn remove_delivered(&self, key: &K, queued: QueuedInvalidation) {
        let mut state = self.state.lock();
        if state.queued.get(key) == Some(&queued) {
            state.queued.remove(key);

            if state.order.front() == Some(key) {
                state.order.pop_front();
            } else {
                state.order.retain(|other| other != key);
            }

            self.count.fetch_sub(1, Ordering::Release);
        }
    }

    /// Moves the first invalidation to the end, after its delivery has failed.
    pub(crate) fn move_to_back(&self) {
        let mut state = self.state.lock();
        if let Some(first) = state.order.pop_front() {
            state.order.push_back(first);
        }
    }

    /// Records that the delivering task ended early.
    pub(crate) fn abandon_delivery(&self) {
        self.state.lock().is_delivering = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Version;

    #[test]
    fn keeps_the_highest_floor_of_each_key_and_no_more_keys_than_fit() {
        let floor = |version| Floor::at(Version::new(version).unwrap());
        let queue: InvalidationQueue<u64> = InvalidationQueue::new(1);
        assert_eq!(queue.push(&1, floor(5)), PushResult::StartDelivery);
        assert_eq!(queue.push(&2, floor(1)), PushResult::Full);
        assert_eq!(queue.push(&1, floor(3)), PushResult::Queued);

        let (key, queued) = queue.next_to_deliver().unwrap();
        assert_eq!((key, queued.floor), (1, floor(5)));
        assert_eq!(queue.push(&1, floor(5)), PushResult::Queued);
        queue.remove_delivered(&1, queued);
        assert!(
            queue.contains(&1),
            "one more write asked for it while it was on its way"
        );
        queue.remove_delivered(&1, queue.next_to_deliver().unwrap().1);
        assert_eq!(
            (queue.contains(&1), queue.next_to_deliver(), queue.len()),
            (false, None, 0)
        );

        assert_eq!(
            queue.push(&1, floor(8)),
            PushResult::StartDelivery,
            "the last delivery has ended"
        );
    }

    #[test]
    fn a_failed_invalidation_does_not_block_the_others() {
        let queue: InvalidationQueue<u64> = InvalidationQueue::new(10);
        for key in 1..4 {
            queue.push(&key, Floor::UNKNOWN);
        }

        queue.move_to_back();
        let (key, queued) = queue.next_to_deliver().unwrap();
        assert_eq!(key, 2);
        queue.remove_delivered(&2, queued);

        // The two that are left keep failing, and take turns.
        let mut turns = Vec::new();
        for _ in 0..3 {
            let (key, _) = queue.next_to_deliver().unwrap();
            turns.push(key);
            queue.move_to_back();
        }
        assert_eq!(turns, [3, 1, 3]);
    }
}
