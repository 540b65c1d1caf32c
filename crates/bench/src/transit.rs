//! Times work that takes effect after the operation that has started it.

use std::{collections::HashMap, hash::Hash};

use clock::{Clock, PreciseClock, Time};
use parking_lot::Mutex;

use crate::Stage;

/// Times items, such as messages, from when they were due until they arrive somewhere else. A key identifies
/// an item at both ends. Each call takes one lock, so pass only a sample of the items if they are very many.
#[derive(Debug)]
pub struct Transit<K> {
    clock: PreciseClock,
    max_under_way: usize,
    /// When each item that is under way was due.
    starts: Mutex<HashMap<K, Time>>,
    /// The times of the items that have arrived, for [`Completion::with_latency_of`](crate::Completion::with_latency_of).
    pub times: Stage,
}

impl<K: Eq + Hash> Transit<K> {
    /// While `max_under_way` items are under way, further ones are not timed.
    #[must_use]
    pub fn new(max_under_way: usize) -> Self {
        Self {
            clock: PreciseClock::new(),
            max_under_way,
            starts: Mutex::default(),
            times: Stage::new(1),
        }
    }

    /// Notes that an item is about to be sent. Only the items of an open loop have a
    /// [`due`](crate::Workload::due) time. An item that is sent again keeps its first time.
    pub fn begin(&self, key: K, due: Option<Time>) {
        let start = due.unwrap_or_else(|| self.clock.now());
        let mut starts = self.starts.lock();
        if starts.len() < self.max_under_way {
            starts.entry(key).or_insert(start);
        }
    }

    /// Records the time of an item that has arrived, if it is being timed.
    pub fn end(&self, key: &K) {
        let start = self.starts.lock().remove(key);
        if let Some(start) = start {
            self.times.record(self.clock.now().since(start));
        }
    }
}

#[test]
fn only_items_within_the_limit_are_timed_and_each_once() {
    let transit = Transit::new(2);
    for key in [1, 2, 3] {
        transit.begin(key, None);
    }
    for key in [1, 1, 3, 4] {
        transit.end(&key);
    }
    assert_eq!(transit.times.calls(), 1);

    transit.begin(5, None);
    transit.end(&5);
    assert_eq!(transit.times.calls(), 2);
}
