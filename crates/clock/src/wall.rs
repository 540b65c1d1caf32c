//! The time of day.

use std::time::{SystemTime, UNIX_EPOCH};

use crate::{Clock, Time, time::saturating_nanos};

/// The system time, counted from the Unix epoch. You can compare its readings across processes and machines.
///
/// Use it for timestamps that you store, such as when a lease expires or when a record was created.
/// Administrators and time servers adjust the system time, so it may go backwards, and it differs between
/// machines.
///
/// ```
/// use clock::{Clock, WallClock};
///
/// let created_at = WallClock.now().as_micros(); // since 1970
/// assert!(created_at > 1_700_000_000_000_000);
/// ```
#[derive(Clone, Copy, Debug, Default)]
pub struct WallClock;

impl Clock for WallClock {
    #[inline]
    #[expect(
        clippy::disallowed_methods,
        reason = "the one place from which the time of day is taken"
    )]
    fn now(&self) -> Time {
        // A time before 1970 is treated as the epoch.
        let since_epoch = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
        Time::from_nanos(saturating_nanos(since_epoch))
    }
}

#[test]
fn the_year_is_right() {
    let years = WallClock.now().as_micros() / 1_000_000 / 31_556_952;
    assert!((55..500).contains(&years), "{years} years since 1970");
}
