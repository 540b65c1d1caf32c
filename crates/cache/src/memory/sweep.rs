//! Decides which buckets of a shard are checked for expired content, and when.
//!
//! A cursor goes round the buckets, a few for each write. A heap or a timer wheel would find expired content
//! exactly, but would cost memory for each entry, and work for each hit that postpones an expiry.
//!
//! Times are in milliseconds.

use std::ops::Range;

/// The buckets that are checked for each write. A round then takes about a quarter as many writes as there are nodes,
/// so at most about a quarter of the content has expired.
pub(super) const BUCKETS_PER_WRITE: usize = 8;
/// How often a write checks all shards, so that those with few writes of their own release their values too.
pub(super) const PERIOD_MS: u64 = 1_000;
/// The buckets of each shard that are then checked for each millisecond that has passed.
pub(super) const BUCKETS_PER_MS: u64 = 4;
/// Fewer buckets are not checked at once, because the removed nodes need an allocation.
const MIN_BATCH: usize = 64;

pub(super) struct Sweep {
    /// No content expires before this time.
    due_at: u64,
    /// The earliest expiry among the content that was stored or checked in this round.
    next_due_at: u64,
    cursor: usize,
    /// The number of buckets whose check is outstanding.
    credit: usize,
}

impl Sweep {
    pub(super) const fn new() -> Self {
        Self {
            due_at: u64::MAX,
            next_due_at: u64::MAX,
            cursor: 0,
            credit: 0,
        }
    }

    /// Records the expiry of content that was stored, or that a check has left in place.
    #[inline]
    pub(super) fn record_expiry(&mut self, expires_at: u64) {
        self.due_at = self.due_at.min(expires_at);
        self.next_due_at = self.next_due_at.min(expires_at);
    }

    /// Records that the nodes have changed their buckets, so that this round may miss some.
    pub(super) const fn record_moves(&mut self) {
        self.next_due_at = self.due_at;
    }

    /// Returns whether any content may have expired.
    #[inline]
    pub(super) const fn is_due(&self, now: u64) -> bool {
        self.due_at <= now
    }

    /// Adds `buckets` to the outstanding checks. Returns how many of the shard's `total` to check now.
    pub(super) fn take_batch(&mut self, buckets: usize, total: usize) -> usize {
        self.credit = self.credit.saturating_add(buckets);
        if self.credit < MIN_BATCH.min(total) {
            return 0;
        }
        std::mem::take(&mut self.credit).min(total)
    }

    /// Returns the next of the `indices` to check.
    pub(super) fn advance(&mut self, indices: Range<u32>) -> u32 {
        if self.cursor >= indices.len() {
            self.cursor = 0;
            self.due_at = std::mem::replace(&mut self.next_due_at, u64::MAX);
        }

        self.cursor += 1;
        indices.start + self.cursor as u32 - 1
    }
}
