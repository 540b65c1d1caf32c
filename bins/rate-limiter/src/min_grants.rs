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
/// The limiter rounds times to this.
const LIMITER_RESOLUTION: Duration = Duration::from_micros(1);

/// The minimum number of grants for the observed key.
pub(crate) struct MinGrants {
    quota: Quota,
    /// For this long after a denial, the bucket cannot be full.
    min_refill_time: Duration,
    /// The highest lower bound that any worker has found.
    bound: AtomicU64,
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
    first_denial: Time,
    /// The reading of the clock just before the latest denied request.
    last_denial: Time,
}

impl MinGrants {
    /// Returns `None` if the bound does not apply: for a limit of several quotas, for windows, for a bucket
    /// that can be full within a microsecond, and for a quota that the limiter does not count exactly.
    pub(crate) fn new(limit: &Limit) -> Option<Self> {
        let part = limit.parts().next()?;
        if limit.parts().len() > 1 || part.algorithm().is_windowed() {
            return None;
        }

        // The limiter counts in fractions of a token, at most one for each microsecond of the period. It is
        // exact while a full bucket and one period's refill stay below 2^53 of them; 2^52 leaves a margin.
        let quota = *part.quota();
        let max_fractions = u128::from(quota.burst() + quota.tokens()) * quota.period().as_micros();
        if max_fractions >= 1 << 52 {
            return None;
        }

        // A denied bucket has less than one token, so it must gain more than `burst - 1` to be full.
        let refill_nanos =
            quota.period().as_nanos() * u128::from(quota.burst() - 1) / u128::from(quota.tokens());
        let refill = Duration::from_nanos(u64::try_from(refill_nanos).ok()?);

        Some(Self {
            quota,
            min_refill_time: refill.checked_sub(LIMITER_RESOLUTION)?,
            bound: AtomicU64::new(0),
        })
    }

    /// The minimum number of grants; 0 if it is unknown.
    pub(crate) fn get(&self) -> u64 {
        self.bound.load(Ordering::Relaxed)
    }

    /// Records a denial that was decided between `before.at` and `after`, and raises the bound.
    fn record_denial(&self, observer: &mut Observer, before: Snapshot, after: Time) {
        // The series continues if even the longest possible time since its last denial cannot fill the
        // bucket.
        let series = match observer.series.take() {
            Some(series) if after.since(series.last_denial) < self.min_refill_time => DenialSeries {
                last_denial: before.at,
                ..series
            },
            _ => DenialSeries {
                granted: before.granted,
                first_denial: after,
                last_denial: before.at,
            },
        };

        // The shortest possible length of the series, less a microsecond for the limiter's rounding.
        let min_length = series
            .last_denial
            .since(series.first_denial)
            .saturating_sub(LIMITER_RESOLUTION);
        let gained = u128::from(self.quota.tokens()) * min_length.as_nanos() / self.quota.period().as_nanos();

        // Up to one of the gained tokens may still be in the bucket.
        let granted = u64::try_from(gained).unwrap_or(u64::MAX).saturating_sub(1);
        // The bound is the grants before the series plus those during it.
        if granted > 0 {
            self.bound
                .fetch_max(series.granted.saturating_add(granted), Ordering::Relaxed);
        }

        observer.series = Some(series);
    }
}

impl Observer {
    /// Called before each request of the observed key. The closures are called only if this request is
    /// observed.
    pub(crate) fn before_request(
        &mut self,
        read_clock: impl FnOnce() -> Time,
        read_grants: impl FnOnce() -> u64,
    ) {
        self.requests = self.requests.wrapping_add(1);
        // The grants are read before the time, so that the number does not include later ones.
        self.before = self.requests.is_multiple_of(OBSERVE_EVERY).then(|| Snapshot {
            granted: read_grants(),
            at: read_clock(),
        });
    }

    /// Called after the request.
    pub(crate) fn after_request(
        &mut self,
        min_grants: &MinGrants,
        allowed: bool,
        read_clock: impl FnOnce() -> Time,
    ) {
        let before = self.before.take();
        if !allowed && let Some(before) = before {
            min_grants.record_denial(self, before, read_clock());
        }
    }
}
