//! Throttles the replay of a hinted handoff.
//!
//! *Hints* are messages that were stored while their target was down. Once it is back, their *replay*
//! competes with *live* messages, so it runs in batches, with a pause after each.

/// Decides the size of the batches and the pauses between them. The replay's share of the time grows while
/// live traffic is as fast as without a replay, and shrinks when it gets slower: additive increase,
/// multiplicative decrease (Chiu and Jain, 1989).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ReplayThrottle {
    /// Maximum number of hints in flight.
    batch: usize,
    /// Part of the time that the replay may use, in units of 1/[`FULL_SHARE`].
    share: u64,
}

/// How long live deliveries take, in any unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LiveLatency {
    /// Without a replay.
    pub(crate) baseline: u64,
    /// During the current replay.
    pub(crate) current: u64,
}

/// The share that means 100% of the time.
const FULL_SHARE: u64 = 1_024;
const MIN_SHARE: u64 = 8;
/// The additive increase after a batch that did not slow live traffic down.
const SHARE_STEP: u64 = 8;
/// The batch size while there is live traffic. It is small, so that live messages never wait long behind one
/// batch.
const LIVE_BATCH: usize = 16;
const MAX_BATCH: usize = 512;

impl ReplayThrottle {
    /// Starts with a single hint, which probes the target.
    pub(crate) const fn new() -> Self {
        Self {
            batch: 1,
            share: FULL_SHARE / 16,
        }
    }

    /// Maximum number of hints in flight.
    pub(crate) const fn batch(&self) -> usize {
        self.batch
    }

    /// Whether the replay runs at full speed, with no failures or live traffic to slow it down.
    pub(crate) const fn is_wide_open(&self) -> bool {
        self.batch == MAX_BATCH
    }

    /// Notes that the target failed.
    pub(crate) fn fail(&mut self) {
        self.batch = (self.batch / 2).max(1);
        self.share = (self.share / 2).max(MIN_SHARE);
    }

    /// Notes that a batch was delivered in `elapsed`, and returns how long to pause for live traffic.
    ///
    /// There is no pause while the number of hints grows. In that case, live messages are queuing behind the hints
    /// of their keys, so the best way to help them is to finish the replay.
    pub(crate) fn pause_after(&mut self, elapsed: u64, live: Option<LiveLatency>, is_growing: bool) -> u64 {
        let live_to_protect = if is_growing { None } else { live };
        let Some(LiveLatency { baseline, current }) = live_to_protect else {
            self.batch = (self.batch * 2).min(MAX_BATCH);
            return 0;
        };

        // With live traffic, the batch moves towards `LIVE_BATCH` from either side.
        self.batch = if self.batch > LIVE_BATCH {
            self.batch * 3 / 4
        } else {
            (self.batch * 2).min(LIVE_BATCH)
        };

        // Up to an eighth slower is normal variation. With live traffic, the replay never gets more than half
        // of the time.
        self.share = if current > baseline + baseline / 8 {
            (self.share / 2).max(MIN_SHARE)
        } else {
            (self.share + SHARE_STEP).min(FULL_SHARE / 2)
        };

        // Choose the pause so that `elapsed / (elapsed + pause)` equals `share / FULL_SHARE`.
        elapsed.saturating_mul(FULL_SHARE - self.share) / self.share
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replay_gives_way_to_live_traffic_and_comes_back() {
        let mut replay = ReplayThrottle::new();
        assert_eq!(replay.batch(), 1);

        let slow = LiveLatency {
            baseline: 100,
            current: 150,
        };
        let fast = LiveLatency {
            baseline: 100,
            current: 105,
        };
        // Slow live traffic shrinks the share, so the pause grows.
        let before = replay.pause_after(1_000, Some(fast), false);
        (0..10).for_each(|_| _ = replay.pause_after(1_000, Some(slow), false));

        let slowed = replay.pause_after(1_000, Some(slow), false);
        assert!(slowed > 4 * before, "{slowed} {before}");
        // Fast live traffic lets the share grow to half: the pause is then as long as the batch.
        (0..100).for_each(|_| _ = replay.pause_after(1_000, Some(fast), false));
        assert_eq!(
            (replay.pause_after(1_000, Some(fast), false), replay.batch()),
            (1_000, LIVE_BATCH)
        );

        assert_eq!(
            (
                // No pause without live traffic, nor while the hints grow. Each of these calls doubles the
                // batch.
                replay.pause_after(1_000, None, false),
                replay.pause_after(1_000, Some(slow), true)
            ),
            (0, 0)
        );

        let batch = replay.batch();
        replay.fail();
        assert!(batch > LIVE_BATCH && replay.batch() <= batch / 2);
    }
}
