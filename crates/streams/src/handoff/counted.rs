//! The set of hints that a handoff has counted. A *hint* is a request that is stored in a stream until its
//! target is available again.
//!
//! The stream may hold hints that are not counted: an append may succeed after its call has failed or was
//! dropped. It may also deliver a hint twice. Neither may release what was reserved for another hint, so each
//! hint has a number, and is released once.

use hashbrown::HashMap;

/// A set of mostly consecutive numbers, at about two bits each.
#[derive(Debug, Default)]
pub(super) struct CountedHints {
    next: u64,
    len: u64,
    /// Bitmaps of 64 numbers each, by `number / 64`. None of them is empty.
    words: HashMap<u64, u64>,
}

impl CountedHints {
    /// Counts a new hint, and returns its number.
    pub(super) fn add(&mut self) -> u64 {
        let number = self.next;
        self.next += 1;
        self.len += 1;

        *self.words.entry(number / 64).or_default() |= 1 << (number % 64);
        number
    }

    /// Removes a hint, and returns whether it was still counted.
    pub(super) fn remove(&mut self, number: u64) -> bool {
        let Some(word) = self.words.get_mut(&(number / 64)) else {
            return false;
        };

        let bit = 1 << (number % 64);
        let was_counted = *word & bit != 0;

        self.len -= u64::from(was_counted);
        *word &= !bit;
        if *word == 0 {
            self.words.remove(&(number / 64));
        }
        was_counted
    }

    /// Removes all hints. Their numbers are not used again.
    pub(super) fn clear(&mut self) {
        self.len = 0;
        self.words.clear();
    }

    pub(super) fn len(&self) -> u64 {
        self.len
    }

    pub(super) fn next_number(&self) -> u64 {
        self.next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_hint_is_removed_once_and_leaves_nothing_behind() {
        let mut counted = CountedHints::default();
        let numbers: Vec<_> = (0..200).map(|_| counted.add()).collect();

        assert!(!counted.remove(200));
        for number in numbers.into_iter().rev() {
            assert!(counted.remove(number));
            assert!(!counted.remove(number));
        }

        assert!(counted.words.is_empty());
    }
}
