//! Remembers which requests were granted locally, so that their refunds do not go to the store.
//!
//! A refund names only its key and the time of its grant. Comparing that time with the outage would not work,
//! because the store's grants carry the time of another clock.

use std::{
    collections::BTreeSet,
    hash::{BuildHasher as _, RandomState},
};

use parking_lot::Mutex;

/// This many grants take about 8 MB.
const MAX_GRANTS: usize = 250_000;

#[derive(Default)]
pub(super) struct LocalGrants {
    /// The time of each grant in microseconds, and the hash of its key.
    latest: Mutex<BTreeSet<(u64, u64)>>,
    hasher: RandomState,
}

impl LocalGrants {
    pub(super) fn insert(&self, key: &[u8], taken_at: u64) {
        let grant = (taken_at, self.hasher.hash_one(key));
        let mut latest = self.latest.lock();
        latest.insert(grant);
        if latest.len() > MAX_GRANTS {
            latest.pop_first();
        }
    }

    pub(super) fn contains(&self, key: &[u8], taken_at: u64) -> bool {
        let grant = (taken_at, self.hasher.hash_one(key));
        self.latest.lock().contains(&grant)
    }
}
