//! Entries that were deleted, or replaced by others.

use super::Progress;

impl Progress {
    /// Skips entries before `start`, which were deleted. Returns how many of those from `from` on were not
    /// done.
    #[cfg(any(test, feature = "kafka"))]
    pub(crate) fn forget(&mut self, from: u64, start: u64) -> u64 {
        let end = self.base + self.words.len() as u64 * 64;
        let done =
            |from: u64, to: u64| (from.max(self.base)..to.min(end)).filter(|number| self.is_done(*number));

        let open = start.saturating_sub(from.max(self.base)) - done(from, start).count() as u64;
        if start > self.low() {
            let later: Vec<u64> = done(start, end).collect();
            self.restart_at(start);
            later.into_iter().for_each(|number| _ = self.finish(number));
        }

        open
    }

    /// Forgets entries from `end` on: other ones have their numbers now.
    pub(crate) fn cut(&mut self, end: u64) {
        if end <= self.low() {
            *self = Self {
                is_attended: self.is_attended,
                ..Self::new(end)
            };
            return;
        }

        let word = ((end - self.base) / 64) as usize;
        let bit = (end - self.base) % 64;
        self.words.truncate(word + 1);
        self.words
            .get_mut(word)
            .into_iter()
            .for_each(|word| *word &= (1 << bit) - 1);
        self.attempts.split_off(&end);
        self.limit_suspects(end);
    }
}
