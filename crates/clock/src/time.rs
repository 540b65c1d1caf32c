//! A reading of a clock.

use std::{ops::Add, time::Duration};

/// A point in time, in whole nanoseconds since the origin of its clock.
///
/// It is stored in 64 bits, which cover 584 years. Arithmetic saturates instead of wrapping.
///
/// ```
/// use clock::Time;
/// use std::time::Duration;
///
/// let later = Time::ZERO + Duration::from_secs(2);
/// assert_eq!(later.since(Time::ZERO), Duration::from_secs(2));
/// assert_eq!(Time::ZERO.since(later), Duration::ZERO);
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Time(u64);

impl Time {
    /// The clock's origin, from which all times are counted.
    pub const ZERO: Self = Self(0);

    /// Creates the time that is `nanos` nanoseconds after the clock's origin.
    #[must_use]
    pub const fn from_nanos(nanos: u64) -> Self {
        Self(nanos)
    }

    /// Returns the number of nanoseconds since the clock's origin.
    #[must_use]
    pub const fn as_nanos(self) -> u64 {
        self.0
    }

    /// Returns the number of whole microseconds since the clock's origin, rounded down.
    #[must_use]
    pub const fn as_micros(self) -> u64 {
        self.0 / 1_000
    }

    /// Returns the time elapsed from `earlier` to `self`, or zero if `earlier` is actually later.
    #[must_use]
    pub const fn since(self, earlier: Self) -> Duration {
        Duration::from_nanos(self.0.saturating_sub(earlier.0))
    }
}

impl Add<Duration> for Time {
    type Output = Self;

    fn add(self, by: Duration) -> Self {
        Self(self.0.saturating_add(saturating_nanos(by)))
    }
}

/// The nanoseconds of `duration`, at most `u64::MAX`.
pub(crate) fn saturating_nanos(duration: Duration) -> u64 {
    u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arithmetic_saturates() {
        let end = Time::from_nanos(u64::MAX);
        assert_eq!(end + Duration::MAX, end);
        assert_eq!(Time::ZERO.since(end), Duration::ZERO);
        assert_eq!(Time::from_nanos(1_999).as_micros(), 1);
    }
}
