//! Calculates a lower bound on the grants of the busiest key, to detect a limiter that denies too often.
//!
//! The quota is a bucket that holds `burst` tokens and gains `tokens` in each `period`. Each request takes
//! one token. The bound follows from the denials:
//!
//! 1. At a denial, the bucket has less than one token.
//! 2. If the next denial comes before the bucket can be full, no token has overflowed in between. Such
//!    denials form a *series*.
//! 3. So all tokens that the bucket gained during a series were granted, except for less than one.
//!
//! A worker cannot see the moment of a decision, so it reads the clock before and after the request. Each
//! calculation uses the reading that makes the bound lower.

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
    /// The number of its requests for the observed key.
    requests: u32,
    /// The state before the request in progress, if that one is observed.
    before: Option<Snapshot>,
    series: Option<DenialSeries>,
}

/// The state before an observed request.
#[derive(Clone, Copy, Debug)]
struct Snapshot {
    at: Time,
    /// The grants of the key so far, by all workers.
    granted: u64,
}

/// A series of denials between which the bucket was never full.
#[derive(Debug)]
struct DenialSeries {
    /// The number of grants before the first denial.
    granted: u64,
    /// The reading of the clock just after the first denied request.
    began: Time,
    /// The reading of the clock just before the latest denied request.
    last: Time,
}

impl MinGrants {
    /// Returns `None` if the bound does not apply: for a limit of several quotas, for windows, for a bucket
    /// that can be full within a microsecond, and for a quota that the limiter does not count exactly.
    pub(crate) fn new(limit: &Limit) -> Option<Self> {
        let mut parts = limit.parts();
        let (part, None) = (parts.next()?, parts.next()) else {
            return None;
        };

        let quota = *part.quota();
        // The limiter divides a token into units, at most as many as the period has microseconds. So this
        // bounds the units of a full bucket and of one period's refill.
        let units = u128::from(quota.burst() + quota.tokens()) * quota.period().as_micros();
        // A denied bucket has less than one token, so it must gain more than `burst - 1` to be full.
        let refill = quota.period().as_nanos() * u128::from(quota.burst() - 1) / u128::from(quota.tokens());

        // The limiter rounds times to microseconds.
        let refill =
            Duration::from_nanos(u64::try_from(refill).ok()?).checked_sub(Duration::from_micros(1))?;

        // The limiter counts exactly as long as its units stay below 2^53; 2^52 leaves a margin.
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

    /// Records a denial that was decided between `before.at` and `after`, and raises the bound.
    fn deny(&self, observer: &mut Observer, before: Snapshot, after: Time) {
        // The series continues if even the longest possible time since its last denial cannot fill the
        // bucket.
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

        // The shortest possible length of the series, less a microsecond for the limiter's rounding.
        let lasted = series
            .last
            .since(series.began)
            .saturating_sub(Duration::from_micros(1));
        let flowed = u128::from(self.quota.tokens()) * lasted.as_nanos() / self.quota.period().as_nanos();

        // Up to one of the gained tokens may still be in the bucket.
        let granted = u64::try_from(flowed).unwrap_or(u64::MAX).saturating_sub(1);
        if granted > 0 {
            self.min
                .fetch_max(series.granted.saturating_add(granted), Ordering::Relaxed);
        }

        observer.series = Some(series);
    }
}

impl Observer {
    /// Called before each request of the observed key. `at` reads the clock and `granted` the grants of the
    /// key; they are called only if this request is observed.
    pub(crate) fn begin(&mut self, at: impl FnOnce() -> Time, granted: impl FnOnce() -> u64) {
        self.requests = self.requests.wrapping_add(1);
        // The grants are read before the time, so that the number does not include later ones.
        self.before = self.requests.is_multiple_of(OBSERVE_EVERY).then(|| Snapshot {
            granted: granted(),
            at: at(),
        });
    }

    /// Called after the request. `at` reads the clock.
    pub(crate) fn end(&mut self, grants: &MinGrants, allowed: bool, at: impl FnOnce() -> Time) {
        if let Some(before) = self.before.take().filter(|_| !allowed) {
            grants.deny(self, before, at());
        }
    }
}
