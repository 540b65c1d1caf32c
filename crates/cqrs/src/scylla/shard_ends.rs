//! The known ends of the logs.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::{Token, throttle::Throttle};

/// One in this many requests reads the logs themselves instead of the noted ends, because a writer may have
/// died before it noted the end.
const THOROUGH: u64 = 16;

#[derive(Debug)]
pub(super) struct ShardEnds {
    known: Box<[AtomicU64]>,
    looks: AtomicU64,
    pub(super) pace: Throttle,
}

impl ShardEnds {
    pub(super) fn new(shards: u32) -> Self {
        let known = (0..shards).map(|_| AtomicU64::new(0)).collect();
        Self {
            known,
            looks: AtomicU64::new(0),
            pace: Throttle::default(),
        }
    }

    pub(super) fn at(&self, shard: u32) -> u64 {
        self.known
            .get(shard as usize)
            .map_or(0, |end| end.load(Ordering::Acquire))
    }

    /// Notes that an event of this number exists, and is the last of its batch.
    pub(super) fn saw(&self, shard: u32, number: u64) {
        if let Some(end) = self.known.get(shard as usize) {
            end.fetch_max(number, Ordering::AcqRel);
        }
    }

    pub(super) fn is_thorough(&self) -> bool {
        self.looks
            .fetch_add(1, Ordering::Relaxed)
            .is_multiple_of(THOROUGH)
    }

    /// Returns whether there are events that a reader at `seen` lacks.
    pub(super) fn has_news(&self, seen: &Token) -> bool {
        (0..)
            .zip(&self.known)
            .any(|(shard, end)| end.load(Ordering::Acquire) > seen.at(shard))
    }
}
