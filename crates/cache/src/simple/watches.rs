//! Tells a read that holds a stale value whether its key has changed since.
//!
//! The read cannot look the key up again after its load has failed. It would have to hold the error across an
//! `await`, and its future has to be `Send` even if the error is not.

use std::{
    collections::HashMap,
    hash::Hash,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use parking_lot::Mutex;

/// The keys that reads are watching. The watches of a key share one `Arc`, which a change removes from the map.
pub(super) struct Watches<K> {
    keys: Mutex<HashMap<K, Arc<()>>>,
    /// Whether there ever was a watch. It keeps the lock off the changes of caches without stale values.
    is_used: AtomicBool,
}

pub(super) struct Watch<'a, K: Eq + Hash> {
    watches: &'a Watches<K>,
    key: &'a K,
    /// `None` only while the watch is dropped.
    token: Option<Arc<()>>,
}

impl<K: Clone + Eq + Hash> Watches<K> {
    pub(super) fn new() -> Self {
        Self {
            keys: Mutex::default(),
            is_used: AtomicBool::new(false),
        }
    }

    /// Starts to watch `key`. Call this before reading its entry.
    pub(super) fn watch<'a>(&'a self, key: &'a K) -> Watch<'a, K> {
        self.is_used.store(true, Relaxed);
        let token = Arc::clone(self.keys.lock().entry(key.clone()).or_default());

        Watch {
            watches: self,
            key,
            token: Some(token),
        }
    }

    /// Tells the watches of `key` that it has changed. Call this after changing its entry, so that a read either
    /// finds the new entry or is told.
    pub(super) fn changed(&self, key: &K) {
        if self.is_used.load(Relaxed) {
            self.keys.lock().remove(key);
        }
    }

    pub(super) fn changed_all(&self) {
        self.keys.lock().clear();
    }
}

impl<K: Eq + Hash> Watch<'_, K> {
    pub(super) fn is_unchanged(&self) -> bool {
        let keys = self.watches.keys.lock();
        keys.get(self.key).map(Arc::as_ptr) == self.token.as_ref().map(Arc::as_ptr)
    }
}

impl<K: Eq + Hash> Drop for Watch<'_, K> {
    fn drop(&mut self) {
        // Under the lock, the count cannot change, so the last watch of a key always removes it.
        let mut keys = self.watches.keys.lock();
        self.token = None;
        if keys
            .get(self.key)
            .is_some_and(|token| Arc::strong_count(token) == 1)
        {
            keys.remove(self.key);
        }
    }
}
