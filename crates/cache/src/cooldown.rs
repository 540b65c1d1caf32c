//! Pauses the background refreshes of a key after one has failed, for a time that grows with each failure.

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
const MAX_KEYS: usize = 4_096;

/// Keeps reads of stale entries from querying a failed database each time.
#[derive(Debug)]
pub(crate) struct Cooldowns<K> {
    /// The number of keys, so that reads need no lock while there are none.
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
    pub(crate) fn is_paused(&self, key: &K) -> bool {
        if self.count.load(Ordering::Relaxed) == 0 {
            return false;
        }

        let keys = self.keys.lock();
        keys.get(key)
            .is_some_and(|cooldown| Instant::now() < cooldown.until)
    }

    /// Records a failed load of `key`, and pauses its refreshes. `random` provides the jitter of the pause.
    pub(crate) fn record_failure(&self, key: &K, random: u64) {
        let now = Instant::now();
        let mut keys = self.keys.lock();
        // Each pause advances the backoff, which is stored again below.
        let mut backoff = keys.get(key).map_or(BACKOFF, |cooldown| cooldown.backoff);
        let until = now + backoff.pause_with_random(random);

        // Keys whose pause is over are kept while there is space, so that their next pause is longer.
        if keys.len() >= MAX_KEYS {
            keys.retain(|_, cooldown| now < cooldown.until);
        }

        if keys.len() < MAX_KEYS {
            keys.insert(key.clone(), Cooldown { until, backoff });
        }
        self.count.store(keys.len(), Ordering::Relaxed);
    }

    /// Records a successful load of `key`.
    pub(crate) fn record_success(&self, key: &K) {
        if self.count.load(Ordering::Relaxed) > 0 {
            let mut keys = self.keys.lock();
            keys.remove(key);
            self.count.store(keys.len(), Ordering::Relaxed);
        }
    }
}
