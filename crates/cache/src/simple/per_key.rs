//! A value for each key that is in use, which all its users share.

use std::{collections::HashMap, hash::Hash, sync::Arc};

use parking_lot::Mutex;

pub(super) struct PerKey<K, T>(pub(super) Mutex<HashMap<K, Arc<T>>>);

/// The use of a key. Dropping the last one removes the key's value.
pub(super) struct Share<'a, K: Eq + Hash, T> {
    values: &'a PerKey<K, T>,
    key: &'a K,
    /// `None` only while this is dropped.
    value: Option<Arc<T>>,
}

impl<K: Clone + Eq + Hash, T> PerKey<K, T> {
    pub(super) fn new() -> Self {
        Self(Mutex::default())
    }

    pub(super) fn share<'a>(&'a self, key: &'a K, create: impl FnOnce() -> Arc<T>) -> Share<'a, K, T> {
        let value = Arc::clone(self.0.lock().entry(key.clone()).or_insert_with(create));
        Share {
            values: self,
            key,
            value: Some(value),
        }
    }
}

impl<K: Eq + Hash, T> Share<'_, K, T> {
    pub(super) fn value(&self) -> &T {
        self.value.as_deref().expect("only `drop` takes the value")
    }

    /// Returns whether the value is still that of its key, and was not removed.
    pub(super) fn is_current(&self) -> bool {
        self.values.0.lock().get(self.key).map(Arc::as_ptr) == self.value.as_ref().map(Arc::as_ptr)
    }
}

impl<K: Eq + Hash, T> Drop for Share<'_, K, T> {
    fn drop(&mut self) {
        // Under the lock, the count cannot change, so the last user of a key always removes it.
        let mut values = self.values.0.lock();
        self.value = None;
        if values.get(self.key).map(Arc::strong_count) == Some(1) {
            values.remove(self.key);
        }
    }
}
