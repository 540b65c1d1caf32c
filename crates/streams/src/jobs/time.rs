//! The times of jobs, which are microseconds since 1970.

use std::time::{Duration, SystemTime};

use clock::{Clock as _, WallClock};

/// The latest time, in the year 2255. Larger numbers are not exact in Redis.
pub(crate) const MAX_TIME: u64 = (1 << 53) - 1;
pub(crate) const DAY: u64 = 86_400_000_000;
/// A wait that is as good as endless, and that can be added to any instant.
pub(crate) const YEAR: Duration = Duration::from_hours(365 * 24);

/// The time by the clock of this machine.
pub(crate) fn wall_time() -> u64 {
    WallClock.now().as_nanos() / 1_000
}

/// Converts to microseconds. It rounds up, so that no job is early.
pub(crate) fn to_micros(duration: Duration) -> u64 {
    duration.as_nanos().div_ceil(1_000).min(MAX_TIME.into()) as u64
}

/// A time before 1970 counts as 1970.
pub(crate) fn from_system_time(time: SystemTime) -> u64 {
    to_micros(time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default())
}

pub(crate) fn to_system_time(time: u64) -> SystemTime {
    SystemTime::UNIX_EPOCH + Duration::from_micros(time.min(MAX_TIME))
}

/// The time from `start` to `end`, or zero.
pub(crate) const fn between(start: u64, end: u64) -> Duration {
    Duration::from_micros(end.saturating_sub(start))
}
