//! Adapts a group's progress to a log that has lost entries: at its start, by retention, or at its end, by a
//! failover.
//!
//! The progress has one bit for each offset from `base` on, in words of 64 bits. A set bit is a done entry.

use super::{Progress, WORD_BITS};

impl Progress {
    /// Skips entries before `log_start`, which were deleted. Returns how many of those from `from` on were
    /// not done.
    #[cfg(any(test, feature = "kafka"))]
    pub(crate) fn skip_deleted(&mut self, from: u64, log_start: u64) -> u64 {
        let end = self.bitmap_end();
        let deleted = log_start.saturating_sub(from.max(self.base));
        let unhandled = deleted - self.done_between(from, log_start).count() as u64;

        if log_start > self.low_watermark() {
            // Restarting clears the bitmap, so the done entries from `log_start` on are saved and marked
            // again.
            let done_later: Vec<u64> = self.done_between(log_start, end).collect();
            self.restart_at(log_start);
            for offset in done_later {
                self.mark_done(offset);
            }
        }

        unhandled
    }

    /// The offsets from `from` up to, but not including, `to` that are marked as done in the bitmap.
    #[cfg(any(test, feature = "kafka"))]
    fn done_between(&self, from: u64, to: u64) -> impl Iterator<Item = u64> {
        let end = self.bitmap_end();
        (from.max(self.base)..to.min(end)).filter(|offset| self.is_done(*offset))
    }

    /// Forgets the entries from `end` on: the log has lost them, and gives their offsets to new ones.
    pub(crate) fn truncate(&mut self, end: u64) {
        // All remaining entries are done, so the progress starts anew at `end`.
        if end <= self.low_watermark() {
            *self = Self {
                is_active: self.is_active,
                ..Self::new(end)
            };
            return;
        }

        let word = ((end - self.base) / WORD_BITS) as usize;
        let bit = (end - self.base) % WORD_BITS;
        // Keep the word that contains `end`, and clear its bits from `end` on.
        self.words.truncate(word + 1);
        if let Some(last) = self.words.get_mut(word) {
            *last &= (1 << bit) - 1;
        }

        // Drop the attempts of the lost entries. Nor may new entries at their offsets count as *suspects*,
        // which a crashed owner may have fetched.
        self.attempts.split_off(&end);
        self.limit_suspects(end);
    }
}
