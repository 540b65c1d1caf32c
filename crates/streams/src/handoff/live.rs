//! Measures how long *live* messages take, which a handoff delivers at once, with and without a concurrent
//! replay of stored messages. The replay slows down if it makes them slower.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use super::monotonic_nanos;
use crate::algorithm::replay::LiveLatency;

/// Running means over a sample of the deliveries.
#[derive(Debug, Default)]
pub(super) struct LatencyMeans {
    /// Without a replay, in nanoseconds times [`SCALE`]; 0 before the first delivery.
    baseline: AtomicU64,
    /// During a replay, in the same unit.
    during_replay: AtomicU64,
    /// When the last measured delivery ended.
    last_sample_end: AtomicU64,
    is_replaying: AtomicBool,
}

/// One of this many deliveries is measured, and four times as many during a replay.
const SAMPLE_EVERY: u64 = 16;
/// A sample has a weight of 1 / `SCALE` in its mean.
const SCALE: u64 = 32;
/// Traffic counts as live if the last message came within this time.
const RECENT_NANOS: u64 = 20_000_000;

impl LatencyMeans {
    /// Called when delivery `number` begins. Returns the start time if this one is measured.
    pub(super) fn begin(&self, number: u64) -> Option<u64> {
        let every = if self.is_replaying() {
            SAMPLE_EVERY / 4
        } else {
            SAMPLE_EVERY
        };
        number.is_multiple_of(every).then(monotonic_nanos)
    }

    /// Called with the result of [`begin`](Self::begin) when the delivery has succeeded.
    pub(super) fn end(&self, start: Option<u64>) {
        let Some(start) = start else { return };
        let now = monotonic_nanos();
        self.last_sample_end.store(now, Ordering::Relaxed);

        let mean = if self.is_replaying.load(Ordering::Relaxed) {
            &self.during_replay
        } else {
            &self.baseline
        };

        let previous = mean.load(Ordering::Relaxed);
        let elapsed = now.saturating_sub(start).max(1);

        // An exponential moving average. A sample counts as at most about 8 times the mean, which limits
        // outliers such as a delivery that the system has suspended.
        let updated = if previous == 0 {
            elapsed * SCALE
        } else {
            let previous_nanos = previous / SCALE;
            let sample = elapsed.min(previous_nanos * 8 + 1);
            previous - previous_nanos + sample
        };

        mean.store(updated, Ordering::Relaxed);
    }

    /// Notes that a replay begins or ends.
    pub(super) fn set_replaying(&self, is_replaying: bool) {
        // At the start of a replay, its mean starts from the baseline.
        let was_replaying = self.is_replaying.swap(is_replaying, Ordering::Relaxed);
        if is_replaying && !was_replaying {
            self.during_replay
                .store(self.baseline.load(Ordering::Relaxed), Ordering::Relaxed);
        }
    }

    pub(super) fn is_replaying(&self) -> bool {
        self.is_replaying.load(Ordering::Relaxed)
    }

    /// The current means, if there is live traffic.
    pub(super) fn live(&self) -> Option<LiveLatency> {
        let is_recent =
            monotonic_nanos().saturating_sub(self.last_sample_end.load(Ordering::Relaxed)) < RECENT_NANOS;
        let baseline = self.baseline.load(Ordering::Relaxed);
        let current = self.during_replay.load(Ordering::Relaxed);
        (is_recent && baseline > 0).then_some(LiveLatency { baseline, current })
    }
}
