//! Decides when a writer pauses, so that other processes get to append too.
//!
//! A writer that has lost a race has to catch up before it tries again, and by then a busy winner has appended its next
//! batch. The winner cannot see that anybody waits. So it pauses now and then: often after another process has appended,
//! and seldom once it seems to be alone.

use std::time::Duration;

/// A writer that is alone pauses after this many batches, which costs it 5 % of its time.
const MAX_BATCHES: u64 = 64;
/// A batch that has met an outage says nothing about the time that others need.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The batches that a writer has appended since the last one of another process.
#[derive(Default)]
pub(super) struct Streak {
    batches: u64,
    pause: Duration,
}

impl Streak {
    /// Counts a batch that took `duration` from its checks to its index.
    pub(super) fn extend(&mut self, duration: Duration) {
        self.batches += 1;

        let is_early_turn = self.batches > 1 && self.batches.is_power_of_two();
        if is_early_turn || self.batches.is_multiple_of(MAX_BATCHES) {
            // Another writer may have to lose its current attempt first, and then catch up and append.
            self.pause = (duration * 3).min(MAX_PAUSE);
        }
    }

    /// Returns how long to wait before the next batch.
    pub(super) fn take_pause(&mut self) -> Duration {
        std::mem::take(&mut self.pause)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_writer_pauses_ever_less_often_and_never_for_long() {
        let mut streak = Streak::default();
        let pauses = (1..=200).filter(|_| {
            streak.extend(Duration::from_mins(1));
            streak.take_pause() == MAX_PAUSE
        });

        assert_eq!(pauses.collect::<Vec<_>>(), [2, 4, 8, 16, 32, 64, 128, 192]);
        assert_eq!(streak.take_pause(), Duration::ZERO);
    }
}
