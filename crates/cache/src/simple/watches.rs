//! Tells a read that holds a stale value whether its key has changed since.
//!
//! The read cannot look the key up again after its load has failed. It would have to hold the error across an
//! `await`, and its future has to be `Send` even if the error is not.

use std::{
    hash::Hash,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering::Relaxed},
    },
};

use super::per_key::{PerKey, Share};

/// The keys that reads are watching. A change removes its key, so that the watches are no longer current.
pub(super) struct Watches<K> {
    keys: PerKey<K, ()>,
    /// Whether there ever was a watch. It keeps the lock off the changes of caches without stale values.
    is_used: AtomicBool,
}

pub(super) type Watch<'a, K> = Share<'a, K, ()>;

impl<K: Clone + Eq + Hash> Watches<K> {
    pub(super) fn new() -> Self {
        Self {
            keys: PerKey::new(),
            is_used: AtomicBool::new(false),
        }
    }

    /// Starts to watch `key`. Call this before reading its entry.
    pub(super) fn watch<'a>(&'a self, key: &'a K) -> Watch<'a, K> {
        self.is_used.store(true, Relaxed);
        self.keys.share(key, Arc::default)
    }

    /// Returns whether a change has to be reported. Ask this under the lock of the change, or later.
    #[inline]
    pub(super) fn is_used(&self) -> bool {
        self.is_used.load(Relaxed)
    }

    /// Tells the watches of `key` that it has changed. Call this after changing its entry, so that a read either
    /// finds the new entry or is told.
    pub(super) fn changed(&self, key: &K) {
        if self.is_used() {
            self.keys.0.lock().remove(key);
        }
    }

    pub(super) fn changed_all(&self) {
        self.keys.0.lock().clear();
    }
}
