//! The idempotency keys of accepted notifications, for queues that keep them in memory.

use std::{collections::VecDeque, sync::Arc};

use clock::Time;
use hashbrown::HashMap;

use crate::queue::Settings;

#[derive(Debug, Default)]
pub(crate) struct IdempotencyKeys {
    claims: HashMap<Arc<str>, Claim>,
    /// Each key with the time at which it was claimed, the oldest first.
    by_age: VecDeque<(Time, Arc<str>)>,
}

/// Which notification has a key, and since when.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Claim {
    pub(crate) id: u64,
    pub(crate) at: Time,
    /// See [`Queue::put`](crate::Queue::put).
    pub(crate) fingerprint: Option<u64>,
}

impl IdempotencyKeys {
    #[cfg(any(feature = "redis", feature = "kafka", feature = "postgres"))]
    pub(crate) fn restore(claims: HashMap<Arc<str>, Claim>) -> Self {
        let mut by_age: Vec<_> = claims
            .iter()
            .map(|(key, claim)| (claim.at, Arc::clone(key)))
            .collect();
        by_age.sort_unstable();

        Self {
            claims,
            by_age: by_age.into(),
        }
    }

    /// Returns the id of an earlier notification with `key`. If there is none, the key is stored for `claim`.
    ///
    /// Keys beyond the limits of `settings` are removed first, and passed to `on_expired`.
    pub(crate) fn claim(
        &mut self,
        key: &str,
        claim: Claim,
        settings: &Settings,
        mut on_expired: impl FnMut(Arc<str>),
    ) -> Option<u64> {
        while self.is_oldest_expired(claim.at, settings)
            && let Some((_, expired)) = self.by_age.pop_front()
        {
            self.claims.remove(&expired);
            on_expired(expired);
        }

        if let Some(known) = self.claims.get(key) {
            return Some(known.id);
        }

        let key: Arc<str> = key.into();
        self.claims.insert(Arc::clone(&key), claim);
        self.by_age.push_back((claim.at, key));
        None
    }

    /// The fingerprint of each of `keys` that has one, and is not too old.
    pub(crate) fn fingerprints(&self, keys: &[Box<str>], now: Time, settings: &Settings) -> Vec<Option<u64>> {
        keys.iter()
            .map(|key| {
                let claim = self.claims.get(&**key)?;
                claim
                    .fingerprint
                    .filter(|_| now.since(claim.at) < settings.keys_for)
            })
            .collect()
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
