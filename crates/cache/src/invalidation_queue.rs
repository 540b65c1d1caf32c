//! A queue of failed invalidations that are retried.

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
    waiting: HashMap<K, QueuedInvalidation>,
    /// The order of delivery.
    order: VecDeque<K>,
    pushes: u64,
    /// Whether a task is delivering invalidations.
    is_delivering: bool,
}

/// A queued invalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct QueuedInvalidation {
    pub(crate) floor: Floor,
    /// Changes with each further write of the key.
    push: u64,
}

/// The result of queuing an invalidation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PushResult {
    /// Queued. A task is already delivering.
    Queued,
    /// Queued. The caller must start a task that delivers.
    QueuedFirst,
    /// The queue is full.
    Full,
}

impl<K: Key> InvalidationQueue<K> {
    pub(crate) fn new(capacity: usize) -> Self {
        let state = State {
            waiting: HashMap::new(),
            order: VecDeque::new(),
            pushes: 0,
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
        state.pushes += 1;
        let push = state.pushes;

        if let Some(present) = state.waiting.get_mut(key) {
            *present = QueuedInvalidation {
                floor: floor.max(present.floor),
                push,
            };
        } else if state.waiting.len() >= self.capacity {
            return PushResult::Full;
        } else {
            state
                .waiting
                .insert(key.clone(), QueuedInvalidation { floor, push });
            state.order.push_back(key.clone());
            self.count.fetch_add(1, Ordering::Release);
        }

        if std::mem::replace(&mut state.is_delivering, true) {
            PushResult::Queued
        } else {
            PushResult::QueuedFirst
        }
    }

    /// Returns whether an invalidation of `key` is queued.
    #[inline]
    pub(crate) fn holds(&self, key: &K) -> bool {
        self.count.load(Ordering::Acquire) > 0 && self.state.lock().waiting.contains_key(key)
    }

    pub(crate) fn len(&self) -> usize {
        self.count.load(Ordering::Acquire)
    }

    /// Returns the next invalidation. `None` also records that the delivering task ends.
    pub(crate) fn peek(&self) -> Option<(K, QueuedInvalidation)> {
        let mut state = self.state.lock();
        let first = state
            .order
            .front()
            .and_then(|key| Some((key.clone(), *state.waiting.get(key)?)));

        state.is_delivering = first.is_some();
        first
    }

    /// Removes the invalidation of `key` after its delivery, unless another write has changed it since it was
    /// `waiting`.
    pub(crate) fn delivered(&self, key: &K, waiting: QueuedInvalidation) {
        let mut state = self.state.lock();
        if state.waiting.get(key) == Some(&waiting) {
            state.waiting.remove(key);

            if state.order.front() == Some(key) {
                state.order.pop_front();
            } else {
                state.order.retain(|other| other != key);
            }

            self.count.fetch_sub(1, Ordering::Release);
        }
    }

    /// Moves the first invalidation to the end, after its delivery has failed.
    pub(crate) fn pass(&self) {
        let mut state = self.state.lock();
        if let Some(first) = state.order.pop_front() {
            state.order.push_back(first);
        }
    }

    /// Records that the delivering task ended early.
    pub(crate) fn abandoned(&self) {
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
        let pending: InvalidationQueue<u64> = InvalidationQueue::new(1);
        assert_eq!(pending.push(&1, floor(5)), PushResult::QueuedFirst);
        assert_eq!(pending.push(&2, floor(1)), PushResult::Full);
        assert_eq!(pending.push(&1, floor(3)), PushResult::Queued);

        let (key, waiting) = pending.peek().unwrap();
        assert_eq!((key, waiting.floor), (1, floor(5)));
        assert_eq!(pending.push(&1, floor(5)), PushResult::Queued);
        pending.delivered(&1, waiting);
        assert!(
            pending.holds(&1),
            "one more write asked for it while it was on its way"
        );
        pending.delivered(&1, pending.peek().unwrap().1);
        assert_eq!(
            (pending.holds(&1), pending.peek(), pending.len()),
            (false, None, 0)
        );

        assert_eq!(
            pending.push(&1, floor(8)),
            PushResult::QueuedFirst,
            "the last delivery has ended"
        );
    }

    #[test]
    fn one_that_cannot_be_delivered_lets_the_others_pass() {
        let pending: InvalidationQueue<u64> = InvalidationQueue::new(10);
        for key in 1..4 {
            pending.push(&key, Floor::UNKNOWN);
        }

        pending.pass();
        let (key, waiting) = pending.peek().unwrap();
        assert_eq!(key, 2);
        pending.delivered(&2, waiting);

        let turns: Vec<u64> = (0..3)
            .map(|_| (pending.peek().unwrap().0, pending.pass()).0)
            .collect();
        assert_eq!(turns, [3, 1, 3]);
    }
}
