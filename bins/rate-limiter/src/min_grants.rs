//! Calculates the minimum number of grants for a key that always has requests, to detect a limiter that
//! denies too often.
//!
//! A denial shows that the bucket is nearly empty. If the next denial comes before the bucket can be full
//! again, no token has overflowed in between. So from the first to the last of such denials, the key must
//! have been granted all tokens that have flowed in, except for one.

use std::{
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use clock::Time;
use rate_limiter::{Limit, Quota};

/// The observed key: the first one, which gets the most requests under every distribution.
pub(crate) const BUSIEST_KEY: u64 = 0;
/// One request in this many is observed, so that reading the clock takes negligible time.
const OBSERVE_EVERY: u32 = 64;

/// The minimum number of grants for the observed key.
pub(crate) struct MinGrants {
    quota: Quota,
    /// For this long after a denial, the bucket cannot be full.
    refill: Duration,
    /// The highest lower bound that any worker has found.
    min: AtomicU64,
}

/// The observations of one worker.
#[derive(Debug, Default)]
pub(crate) struct Observer {
    requests: u32,
    before: Option<Snapshot>,
    series: Option<DenialSeries>,
}

/// The state before an observed request.
#[derive(Clone, Copy, Debug)]
struct Snapshot {
    at: Time,
    granted: u64,
}

/// A series of denials between which the bucket was never full.
#[derive(Debug)]
struct DenialSeries {
    /// The number of grants before the first denial.
    granted: u64,
    /// The time after the first denial.
    began: Time,
    /// The time before the last denial.
    last: Time,
}

impl MinGrants {
    /// Returns `None` for limits without a bucket, and for those that are not counted exactly.
    pub(crate) fn new(limit: &Limit) -> Option<Self> {
        let mut parts = limit.parts();
        let (part, None) = (parts.next()?, parts.next()) else {
            return None;
        };

        let quota = *part.quota();
        let units = u128::from(quota.burst() + quota.tokens()) * quota.period().as_micros();
        let refill = quota.period().as_nanos() * u128::from(quota.burst() - 1) / u128::from(quota.tokens());

        // The limiter rounds times to microseconds.
        let refill =
            Duration::from_nanos(u64::try_from(refill).ok()?).checked_sub(Duration::from_micros(1))?;

        // Beyond 2^52, the limiter rounds its counts.
        let is_exact = !part.algorithm().is_windowed() && units < 1 << 52;
        is_exact.then_some(Self {
            quota,
            refill,
            min: AtomicU64::new(0),
        })
    }

    /// The minimum number of grants; 0 if it is unknown.
    pub(crate) fn get(&self) -> u64 {
        self.min.load(Ordering::Relaxed)
    }

    /// Records a denial between the times of `before` and `after`.
    fn deny(&self, observer: &mut Observer, before: Snapshot, after: Time) {
        let series = match observer.series.take() {
            Some(series) if after.since(series.last) < self.refill => DenialSeries {
                last: before.at,
                ..series
            },
            _ => DenialSeries {
                granted: before.granted,
                began: after,
                last: before.at,
            },
        };

        let lasted = series
            .last
            .since(series.began)
            .saturating_sub(Duration::from_micros(1));
        let flowed = u128::from(self.quota.tokens()) * lasted.as_nanos() / self.quota.period().as_nanos();

        let granted = u64::try_from(flowed).unwrap_or(u64::MAX).saturating_sub(1);
        if granted > 0 {
            self.min
                .fetch_max(series.granted.saturating_add(granted), Ordering::Relaxed);
        }

        observer.series = Some(series);
    }
}

impl Observer {
    /// Called before a request of the observed key.
    pub(crate) fn begin(&mut self, at: impl FnOnce() -> Time, granted: impl FnOnce() -> u64) {
        self.requests = self.requests.wrapping_add(1);
        // The grants are read before the time, so that the number does not include later ones.
        self.before = self.requests.is_multiple_of(OBSERVE_EVERY).then(|| Snapshot {
            granted: granted(),
            at: at(),
        });
    }

    /// Called after the request.
    pub(crate) fn end(&mut self, grants: &MinGrants, allowed: bool, at: impl FnOnce() -> Time) {
        if let Some(before) = self.before.take().filter(|_| !allowed) {
            grants.deny(self, before, at());
        }
    }
}
