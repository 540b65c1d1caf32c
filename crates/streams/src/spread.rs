//! Spreads the jobs that have no key over the partitions, and so over the workers.
//!
//! A member tends to own neighbouring partitions, so taking the partitions in order would give a short burst to one
//! member. Steps of the golden ratio reach every range of partitions evenly. They start at a random point, because a
//! process may push only one job.

use std::sync::{
    OnceLock,
    atomic::{AtomicU32, Ordering},
};

/// The golden ratio's fraction of 2^32.
const STEP: u32 = 0x9E37_79B9;

/// Each handle of a stream has one. Until it is enabled, the backend's own rule applies.
#[derive(Default)]
pub(crate) struct Spread(OnceLock<AtomicU32>);

impl Spread {
    #[cfg(feature = "jobs")]
    pub(crate) fn enable(&self) {
        use std::hash::{BuildHasher as _, RandomState};

        // Each `RandomState` has different keys.
        self.0
            .get_or_init(|| AtomicU32::new(RandomState::new().hash_one(0) as u32));
    }

    /// The partition for the next record without a key; `None` unless this is enabled.
    #[inline]
    pub(crate) fn next(&self, partitions: u32) -> Option<u32> {
        let point = self.0.get()?.fetch_add(STEP, Ordering::Relaxed);
        Some(((u64::from(point) * u64::from(partitions)) >> 32) as u32)
    }
}
