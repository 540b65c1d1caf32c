//! Keeps a counter that was rewound from giving out the codes of lost links.
//!
//! A restore or a failover rewinds the counter that numbers the links, but not the clock. So a new number is
//! at least the number of milliseconds since 2026, which is above all lost ones. That holds while the counter
//! is not ahead of the clock, which takes more than 1,000 links a second, or a clock that was wrong. Otherwise a
//! process that outlives a failover can only stay above the numbers that it has taken itself.

use clock::{Clock, Time, WallClock};

use crate::Numbering;

/// The beginning of 2026, in milliseconds since 1970.
const EPOCH_MILLIS: u64 = 1_767_225_600_000;

/// The lowest number that a new link may have. It does not depend on the link's creation time, which an import
/// takes from its file.
pub(super) fn lowest_number() -> u64 {
    lowest_number_at(WallClock.now())
}

/// Tells operators if a store's `counter` is so far ahead of the clock that a restore may be over sooner.
pub(super) fn warn_if_ahead(counter: u64) {
    const HARMLESS_SECS: u64 = 60;

    let ahead_secs = counter.saturating_sub(lowest_number()) / 1_000;
    if ahead_secs > HARMLESS_SECS {
        tracing::warn!(
            target: "patterns.url_shortener",
            ahead_secs,
            "the numbers of links are ahead of the clock, so after a restore, a new link can get a lost link's code"
        );
    }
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
