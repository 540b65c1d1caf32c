//! Caches the *end* of the log of each shard, the number of its last event, for `CqlStore`.
//!
//! Writers publish their ends in the index table, where one request reads them all. A waiting reader
//! compares its checkpoint with this cache, and polls those published ends.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::{Checkpoint, throttle::Throttle};

/// One in this many requests reads the logs themselves instead of the published ends, because a writer may
/// have died before it noted the end.
const SCAN_EVERY: u64 = 16;

#[derive(Debug)]
pub(super) struct ShardEnds {
    known: Box<[AtomicU64]>,
    polls: AtomicU64,
    pub(super) throttle: Throttle,
}

impl ShardEnds {
    pub(super) fn new(shards: u32) -> Self {
        let known = (0..shards).map(|_| AtomicU64::new(0)).collect();
        Self {
            known,
            polls: AtomicU64::new(0),
            throttle: Throttle::default(),
        }
    }

    /// The last known end of a log; 0 if no event is known.
    pub(super) fn at(&self, shard: u32) -> u64 {
        self.known
            .get(shard as usize)
            .map_or(0, |end| end.load(Ordering::Acquire))
    }

    /// Records that an event of this number exists, and is the last of its batch.
    pub(super) fn observe(&self, shard: u32, number: u64) {
        if let Some(end) = self.known.get(shard as usize) {
            end.fetch_max(number, Ordering::AcqRel);
        }
    }

    /// Counts a poll, and returns whether it is one that reads the logs themselves.
    pub(super) fn should_scan_logs(&self) -> bool {
        self.polls
            .fetch_add(1, Ordering::Relaxed)
            .is_multiple_of(SCAN_EVERY)
    }

    /// Returns whether there are events that a reader at `seen` lacks.
    pub(super) fn has_new_events(&self, seen: &Checkpoint) -> bool {
        (0..)
            .zip(&self.known)
            .any(|(shard, end)| end.load(Ordering::Acquire) > seen.at(shard))
    }
}
