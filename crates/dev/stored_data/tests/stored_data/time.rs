//! Durations, clocks, and waiting for a condition.

use std::time::Duration;

use clock::{Clock, ManualClock, Time, WallClock};
use tokio::time::{interval, timeout};

use crate::Result;

pub(crate) const SECOND: Duration = Duration::from_secs(1);
pub(crate) const HOUR: Duration = Duration::from_hours(1);
pub(crate) const DAY: Duration = Duration::from_hours(24);
/// The longest period of a quota.
pub(crate) const YEAR: Duration = Duration::from_secs(365 * DAY.as_secs());
/// Longer than the data will be read, and short enough for a time in nanoseconds since 1970.
pub(crate) const CENTURY: Duration = Duration::from_secs(100 * YEAR.as_secs());
pub(crate) const MILLENNIUM: Duration = Duration::from_secs(1_000 * YEAR.as_secs());

/// How long a check waits for what has to happen.
pub(crate) const DEADLINE: Duration = Duration::from_secs(30);
/// How long a check watches for what must not happen.
pub(crate) const QUIET_PERIOD: Duration = Duration::from_millis(500);

/// Noon of 17 December 2026 in Unix seconds, shortly before the first archive was written.
pub(crate) const START: u64 = 1_797_508_800;

/// Returns a clock at [`START`]. Writers and checks use it wherever a library accepts a clock.
pub(crate) fn manual_clock() -> ManualClock {
    ManualClock::at(Time::ZERO + Duration::from_secs(START))
}

pub(crate) fn unix_seconds() -> u64 {
    WallClock.now().as_nanos() / 1_000_000_000
}

/// Returns the whole years since a time in Unix seconds. The stored buckets gain one token a year.
pub(crate) fn years_since(seconds: u64) -> u64 {
    unix_seconds().saturating_sub(seconds) / YEAR.as_secs()
}

/// Waits until `condition` holds. The error names it as `what`.
pub(crate) async fn until(what: &str, condition: impl AsyncFnMut() -> bool) -> Result {
    if holds_within(DEADLINE, condition).await {
        Ok(())
    } else {
        Err(format!("timed out waiting until {what}").into())
    }
}

pub(crate) async fn holds_within(limit: Duration, mut condition: impl AsyncFnMut() -> bool) -> bool {
    let poll = async {
        let mut ticks = interval(Duration::from_millis(5));
        while !condition().await {
            ticks.tick().await;
        }
    };
    timeout(limit, poll).await.is_ok()
}

/// For writers only: lets leases end and background work run, neither of which has a signal.
pub(crate) async fn let_pass(duration: Duration) {
    tokio::time::sleep(duration).await;
}
