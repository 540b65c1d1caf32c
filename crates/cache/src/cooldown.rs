//! Pauses between failed refreshes of a key.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use backends::Backoff;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::Key;

/// The pauses after a failure.
const BACKOFF: Backoff = Backoff::new(Duration::from_secs(1), Duration::from_secs(8));
/// The maximum number of keys. Refreshes of further keys are not delayed.
const MOST: usize = 4_096;

/// Keeps reads of stale entries from querying a failed database each time.
#[derive(Debug)]
pub(crate) struct Cooldowns<K> {
    /// The size of the map.
    count: AtomicUsize,
    keys: Mutex<HashMap<K, Cooldown>>,
}

#[derive(Clone, Copy, Debug)]
struct Cooldown {
    until: Instant,
    backoff: Backoff,
}

impl<K: Key> Cooldowns<K> {
    pub(crate) fn new() -> Self {
        Self {
            count: AtomicUsize::new(0),
            keys: Mutex::default(),
        }
    }

    /// Returns whether refreshes of `key` are paused.
    pub(crate) fn holds(&self, key: &K) -> bool {
        self.count.load(Ordering::Relaxed) > 0
            && self
                .keys
                .lock()
                .get(key)
                .is_some_and(|rest| Instant::now() < rest.until)
    }

    /// Records a failed load of `key`. The pause depends on a random number.
    pub(crate) fn failed(&self, key: &K, random: u64) {
        let now = Instant::now();
        let mut keys = self.keys.lock();
        let mut backoff = keys.get(key).map_or(BACKOFF, |rest| rest.backoff);
        let until = now + backoff.pause_by(random);

        if keys.len() >= MOST {
            keys.retain(|_, rest| now < rest.until);
        }

        if keys.len() < MOST {
            keys.insert(key.clone(), Cooldown { until, backoff });
        }
        self.count.store(keys.len(), Ordering::Relaxed);
    }

    /// Records a successful load of `key`.
    pub(crate) fn worked(&self, key: &K) {
        if self.count.load(Ordering::Relaxed) > 0 {
            let mut keys = self.keys.lock();
            keys.remove(key);
            self.count.store(keys.len(), Ordering::Relaxed);
        }
    }
}
