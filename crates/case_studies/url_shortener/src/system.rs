//! Stored times and random keys.

use std::hash::{BuildHasher, Hasher, RandomState};

use clock::Time;

use super::Key;

impl Key {
    /// Creates a random key from the seeds that the system provides for hash tables.
    #[must_use]
    pub fn random() -> Self {
        let word = || RandomState::new().build_hasher().finish().to_le_bytes();
        let one = word();
        let two = word();
        Self::from_bytes(std::array::from_fn(|place| {
            if place < 8 { one[place] } else { two[place - 8] }
        }))
    }
}

/// Whole seconds since 1970.
pub(super) const fn seconds(time: Time) -> u64 {
    time.as_nanos() / 1_000_000_000
}

pub(super) const fn from_seconds(seconds: u64) -> Time {
    Time::from_nanos(seconds.saturating_mul(1_000_000_000))
}

/// Formats a time as `2026-12-21T13:30:00Z`. The date is computed by the algorithm `civil_from_days` of H.
/// Hinnant.
#[cfg(feature = "http")]
pub(super) fn utc(seconds: u64) -> String {
    let days = seconds / 86_400;
    let rest = seconds % 86_400;
    let shifted = days + 719_468;
    let era = shifted / 146_097;
    let day_of_era = shifted % 146_097;
    let year_of_era = (day_of_era - day_of_era / 1_460 + day_of_era / 36_524 - day_of_era / 146_096) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    let shifted_month = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * shifted_month + 2) / 5 + 1;

    let month = if shifted_month < 10 {
        shifted_month + 3
    } else {
        shifted_month - 9
    };

    let year = era * 400 + year_of_era + u64::from(month <= 2);
    format!(
        "{year:04}-{month:02}-{day:02}T{:02}:{:02}:{:02}Z",
        rest / 3_600,
        rest / 60 % 60,
        rest % 60
    )
}

#[cfg(all(test, feature = "http"))]
mod tests {
    use super::*;

    #[test]
    fn dates_are_those_of_the_calendar() {
        for (seconds, text) in [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_399, "2000-02-28T23:59:59Z"),
            (951_782_400, "2000-02-29T00:00:00Z"),
            (951_868_800, "2000-03-01T00:00:00Z"),
            (1_798_761_599, "2026-12-31T23:59:59Z"),
            (4_107_542_400, "2100-03-01T00:00:00Z"),
        ] {
            assert_eq!(utc(seconds), text);
        }

        assert_ne!(Key::random(), Key::random());
    }
}
