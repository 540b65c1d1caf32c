//! The numbers of messages that the members of a group have seen, in any order.

use std::collections::VecDeque;

/// The maximum number of 64-bit words that are kept. Beyond it, the oldest are dropped, and their numbers
/// count as seen.
const MAX_WORDS: usize = 1 << 14;

/// A bit set that slides forward as the lowest numbers become complete.
#[derive(Debug, Default)]
pub(crate) struct SeenNumbers {
    /// Numbers up to this one count as seen. Numbers begin at 1.
    seen_up_to: u64,
    /// A bit for each number after `seen_up_to`: the lowest bit of the first word stands for
    /// `seen_up_to + 1`.
    words: VecDeque<u64>,
}

impl SeenNumbers {
    /// Adds a number; returns whether it is new.
    pub(crate) fn insert(&mut self, number: u64) -> bool {
        let Some(offset) = number.checked_sub(self.seen_up_to + 1) else {
            return false;
        };

        let word = (offset / 64) as usize;
        let bit = 1 << (offset % 64);

        if word >= self.words.len() {
            self.words.resize(word + 1, 0);
        }

        let is_new = self.words[word] & bit == 0;
        self.words[word] |= bit;

        // Slide past the words that are full, or too old.
        while self.words.front() == Some(&u64::MAX) || self.words.len() > MAX_WORDS {
            self.words.pop_front();
            self.seen_up_to += 64;
        }
        is_new
    }

    /// Whether a number was seen, or is too old to come.
    pub(crate) fn has(&self, number: u64) -> bool {
        let Some(offset) = number.checked_sub(self.seen_up_to + 1) else {
            return true;
        };

        let bit = 1 << (offset % 64);
        self.words
            .get((offset / 64) as usize)
            .is_some_and(|word| word & bit != 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_number_is_new_once_in_any_order() {
        let mut window = SeenNumbers::default();
        // 7 and 1,000 have no common factor, so each number comes once.
        let numbers = || (0..1_000).map(|offset| offset * 7 % 1_000 + 1);
        assert!(!window.has(1));
        assert!(numbers().all(|number| window.insert(number)));
        assert!(numbers().all(|number| window.has(number) && !window.insert(number)));
        // The full words were dropped.
        assert!(window.words.len() < 2, "{window:?}");
        assert!(!window.has(1_001));
    }

    #[test]
    fn memory_stays_bounded_if_numbers_are_missing() {
        let mut window = SeenNumbers::default();
        assert!(
            (1..10_000_000)
                .filter(|number| number % 3 == 0)
                .all(|number| window.insert(number))
        );

        assert!(window.words.len() <= MAX_WORDS);
    }
}
