//! The idempotency keys of accepted notifications, for queues that keep them in memory.

use std::{collections::VecDeque, sync::Arc};

use clock::Time;
use hashbrown::HashMap;

use crate::queue::Settings;

#[derive(Debug, Default)]
pub(crate) struct IdempotencyKeys {
    /// The id of the notification that has each key.
    ids: HashMap<Arc<str>, u64>,
    /// Each key with the time at which it was claimed, the oldest first.
    by_age: VecDeque<(Time, Arc<str>)>,
}

impl IdempotencyKeys {
    /// Restores keys, each with its id and the time at which it was claimed.
    #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
    pub(crate) fn restore(stored: HashMap<Arc<str>, (u64, Time)>) -> Self {
        let mut keys = Self::default();
        for (key, (id, claimed_at)) in stored {
            keys.ids.insert(Arc::clone(&key), id);
            keys.by_age.push_back((claimed_at, key));
        }

        keys.by_age.make_contiguous().sort_unstable();
        keys
    }

    /// Returns the id of an earlier notification with `key`. If there is none, the key is stored for `id`.
    ///
    /// Keys beyond the limits of `settings` are removed first, and passed to `on_expired`.
    pub(crate) fn claim(
        &mut self,
        now: Time,
        key: &str,
        id: u64,
        settings: &Settings,
        mut on_expired: impl FnMut(Arc<str>),
    ) -> Option<u64> {
        while self.is_oldest_expired(now, settings)
            && let Some((_, expired)) = self.by_age.pop_front()
        {
            self.ids.remove(&expired);
            on_expired(expired);
        }

        if let Some(known) = self.ids.get(key) {
            return Some(*known);
        }

        let key: Arc<str> = key.into();
        self.ids.insert(Arc::clone(&key), id);
        self.by_age.push_back((now, key));
        None
    }

    /// `settings.keys_for` is how long a key is kept, and `settings.keys` how many are.
    fn is_oldest_expired(&self, now: Time, settings: &Settings) -> bool {
        let Some((claimed_at, _)) = self.by_age.front() else {
            return false;
        };

        let is_too_old = now.since(*claimed_at) >= settings.keys_for;
        let has_too_many = self.by_age.len() > settings.keys;
        is_too_old || has_too_many
    }
}
