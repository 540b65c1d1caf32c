//! Random keys, and times in the forms that links store and show: whole seconds since 1970, and text in UTC.

use std::hash::{BuildHasher, Hasher, RandomState};

use clock::Time;

use super::Key;

impl Key {
    /// Creates a random key from the seeds that the system provides for hash tables.
    #[must_use]
    pub fn random() -> Self {
        let low = RandomState::new().build_hasher().finish();
        let high = RandomState::new().build_hasher().finish();
        Self::from_bytes(((u128::from(high) << 64) | u128::from(low)).to_le_bytes())
    }
}

/// Whole seconds since 1970.
pub(super) const fn seconds(time: Time) -> u64 {
    time.as_nanos() / 1_000_000_000
}

pub(super) const fn from_seconds(seconds: u64) -> Time {
    Time::from_nanos(seconds.saturating_mul(1_000_000_000))
}

/// Formats seconds since 1970 as `2026-12-21T13:30:00Z`.
#[cfg(feature = "http")]
pub(super) fn utc(seconds: u64) -> String {
    timestamp(seconds).to_string()
}

/// Converts seconds since 1970.
#[cfg(feature = "http")]
pub(super) fn timestamp(seconds: u64) -> jiff::Timestamp {
    // The conversion cannot fail: a `Time` ends in the year 2554, long before the last timestamp.
    jiff::Timestamp::from_second(seconds.cast_signed()).unwrap_or_default()
}

/// Formats seconds since 1970 as `2026-12-21 13:30`, for people.
#[cfg(feature = "http")]
pub(super) fn utc_minute(seconds: u64) -> String {
    utc(seconds)[.."YYYY-MM-DD hh:mm".len()].replace('T', " ")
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
