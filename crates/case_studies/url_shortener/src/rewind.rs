//! Keeps a counter that was rewound from giving out the codes of lost links.
//!
//! A restore or a failover rewinds the counter that numbers the links, but not the clock. So a new number is
//! at least the number of milliseconds since 2026, which is above all lost ones that were not ahead of the clock.
//!
//! An import, more than 1,000 links a second, or a clock that was wrong put the counter ahead. Its number then only gives
//! a link its place in lists, and the code is made of a *spare* number, which a process takes from a random place.

use std::{
    hash::{BuildHasher, RandomState},
    ops::Range,
    sync::atomic::{AtomicU64, Ordering},
};

use clock::{Clock, Time, WallClock};

use crate::{Code, Numbering, words::is_barred};

/// The beginning of 2026, in milliseconds since 1970.
const EPOCH_MILLIS: u64 = 1_767_225_600_000;

/// How far a number may be ahead of the clock, and still give a code. A restore takes longer than this second.
const MAX_LEAD_MILLIS: u64 = 1_000;

/// No counter has passed through these: they began at 0, and have followed the clock only since 2027. They are below the
/// counter, so that a process of 0.2 does not count on from them.
const SPARE_NUMBERS: Range<u64> = 1_000_000_000..30_000_000_000;

/// The lowest number that a new link may have. It does not depend on the link's creation time, which an import
/// takes from its file.
pub(super) fn lowest_number() -> u64 {
    lowest_number_at(WallClock.now())
}

/// Whether a restore could be over before the clock has passed `number`, so that its code must not be used.
pub(super) fn is_ahead(number: u64) -> bool {
    number > lowest_number() + MAX_LEAD_MILLIS
}

/// The spare numbers of a process.
///
/// They are consecutive, because two runs overlap less often than two random sets: if 100,000 links with spare numbers are
/// lost and as many are created afterwards, they share a code in about one of 150,000 restores.
#[derive(Debug)]
pub(super) struct SpareNumbers {
    next: AtomicU64,
}

impl SpareNumbers {
    pub(super) fn new() -> Self {
        Self {
            next: AtomicU64::new(random()),
        }
    }

    /// Takes a number whose code is not offensive. The store has to check that no link has that code.
    pub(super) fn take(&self, numbering: Numbering) -> (u64, Code) {
        loop {
            let offset =
                self.next.fetch_add(1, Ordering::Relaxed) % (SPARE_NUMBERS.end - SPARE_NUMBERS.start);
            let number = SPARE_NUMBERS.start + offset;

            if let Some(code) = numbering.code(number).filter(|code| !is_barred(code)) {
                return (number, code);
            }
        }
    }

    /// Moves to another random place, after a code was in use. The next ones are probably in use, too.
    pub(super) fn move_elsewhere(&self) {
        self.next.store(random(), Ordering::Relaxed);
    }
}

fn random() -> u64 {
    RandomState::new().hash_one(0)
}

fn lowest_number_at(now: Time) -> u64 {
    let millis = (now.as_nanos() / 1_000_000).saturating_sub(EPOCH_MILLIS);
    // A clock that is far ahead must not use up the codes. A correct one reaches this bound in 2081.
    millis.min(Numbering::CODES / 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_wrong_clock_leaves_half_of_the_codes() {
        let at_millis = |millis: u64| lowest_number_at(Time::from_nanos(millis * 1_000_000));

        assert_eq!(at_millis(0), 0);
        assert_eq!(at_millis(EPOCH_MILLIS + 7), 7);
        assert_eq!(at_millis(10 * EPOCH_MILLIS), Numbering::CODES / 2);
    }
}
