//! The window of recent calls, from which the rates of failed and slow calls are computed.
//!
//! Only *bad* calls are stored here: those that failed or were slow. Timely successes are counted elsewhere,
//! without a lock, so the methods get that count as the argument `successes`.
//!
//! A window holds either the last calls (`CountWindow`), or those of the last period of time (`TimeWindow`).
//! A *bucket* is a tenth of that period. Its number is the current time divided by the length of a bucket.

use std::collections::VecDeque;

use crate::Cause;

/// The numbers of calls in a circuit's sliding window.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Counts {
    /// The total number of calls, not counting ignored ones.
    pub calls: u64,
    /// The number of calls that failed.
    pub failures: u64,
    /// The number of calls that were slow, whether they failed or not.
    pub slow: u64,
}

impl Counts {
    /// Returns the percentage of calls that failed, rounded down, or 0 if there were no calls.
    #[must_use]
    pub fn failure_percent(&self) -> u64 {
        self.failures * 100 / self.calls.max(1)
    }

    /// Returns the percentage of calls that were slow, rounded down, or 0 if there were no calls.
    #[must_use]
    pub fn slow_percent(&self) -> u64 {
        self.slow * 100 / self.calls.max(1)
    }
}

/// A call that failed or was slow.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BadCall {
    pub(crate) failed: bool,
    pub(crate) slow: bool,
}

/// The rules for opening a circuit. A value of 0 disables a rule.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct TripThresholds {
    pub(crate) consecutive_failures: u32,
    pub(crate) failure_percent: u64,
    pub(crate) slow_percent: u64,
    /// Rates do not apply to fewer calls.
    pub(crate) min_calls: u64,
}

impl TripThresholds {
    /// Applies the rules after a call that failed or was slow. Other calls never open a circuit. `streak` is
    /// the number of failures in a row.
    pub(crate) fn check(&self, counts: Counts, streak: u32) -> Option<Cause> {
        if self.consecutive_failures > 0 && streak >= self.consecutive_failures {
            return Some(Cause::ConsecutiveFailures(streak));
        }

        let reaches_percent = |count: u64, percent: u64| percent > 0 && count * 100 >= counts.calls * percent;
        if counts.calls < self.min_calls {
            None
        } else if reaches_percent(counts.failures, self.failure_percent) {
            Some(Cause::FailureRate(counts))
        } else if reaches_percent(counts.slow, self.slow_percent) {
            Some(Cause::SlowCalls(counts))
        } else {
            None
        }
    }
}

/// Failures in a row.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Streak {
    successes_at_last_failure: u64,
    length: u32,
}

impl Streak {
    /// Records a failure after this many successes in total, and returns the length of the streak.
    pub(crate) fn record_failure(&mut self, successes: u64) -> u32 {
        self.length = self.length(successes).saturating_add(1);
        self.successes_at_last_failure = successes;
        self.length
    }

    /// The number of failures since the last success, given the total of successes now. If that has grown,
    /// the streak is over.
    pub(crate) const fn length(&self, successes: u64) -> u32 {
        if self.successes_at_last_failure == successes {
            self.length
        } else {
            0
        }
    }
}

/// A window of the last `size` calls.
#[derive(Debug)]
pub(crate) struct CountWindow {
    size: u64,
    /// The bad calls in the window, oldest first, each with its number among all calls, from 1.
    bad_calls: VecDeque<(u64, BadCall)>,
    /// The bad calls and the added successes, including those that have left the window.
    recorded_calls: u64,
    /// How many of `bad_calls` failed.
    failures: u64,
    /// How many of `bad_calls` were slow.
    slow: u64,
}

impl CountWindow {
    pub(crate) const fn new(size: u64) -> Self {
        Self {
            size,
            bad_calls: VecDeque::new(),
            recorded_calls: 0,
            failures: 0,
            slow: 0,
        }
    }

    /// Records a bad call. `successes` is the total of timely successes so far.
    pub(crate) fn record(&mut self, successes: u64, bad_call: BadCall) {
        self.recorded_calls += 1;
        let call_number = successes + self.recorded_calls;
        self.bad_calls.push_back((call_number, bad_call));
        self.failures += u64::from(bad_call.failed);
        self.slow += u64::from(bad_call.slow);
    }

    /// Records successes that will not be a part of the argument `successes`.
    pub(crate) const fn add_successes(&mut self, count: u64) {
        self.recorded_calls += count;
    }

    /// Counts the calls in the window, after removing the bad calls that have left it. `successes` is the
    /// total of timely successes so far.
    pub(crate) fn counts(&mut self, successes: u64) -> Counts {
        let calls = successes + self.recorded_calls;
        while let Some((_, bad_call)) = self
            .bad_calls
            .pop_front_if(|(number, _)| *number + self.size <= calls)
        {
            self.failures -= u64::from(bad_call.failed);
            self.slow -= u64::from(bad_call.slow);
        }

        Counts {
            calls: calls.min(self.size),
            failures: self.failures,
            slow: self.slow,
        }
    }
}

/// Number of buckets in a window of time, including the current one.
pub(crate) const BUCKETS: u64 = 10;

/// A window of the last [`BUCKETS`] buckets of time.
#[derive(Debug, Default)]
pub(crate) struct TimeWindow {
    /// A ring: bucket `n` is at the index `n % BUCKETS`.
    buckets: [Bucket; BUCKETS as usize],
}

/// The bad calls of one bucket. `calls` does not include timely successes.
#[derive(Clone, Copy, Debug, Default)]
struct Bucket {
    number: u64,
    calls: u64,
    failures: u64,
    slow: u64,
}

impl TimeWindow {
    /// Records a call in the bucket `number`.
    pub(crate) fn record(&mut self, number: u64, bad_call: BadCall) {
        let bucket = self.bucket(number);
        bucket.calls += 1;
        bucket.failures += u64::from(bad_call.failed);
        bucket.slow += u64::from(bad_call.slow);
    }

    /// Records successes that will not be a part of the argument `successes`.
    pub(crate) fn add_successes(&mut self, number: u64, count: u64) {
        self.bucket(number).calls += count;
    }

    /// Returns the bucket `number`, which replaces any other at its index.
    fn bucket(&mut self, number: u64) -> &mut Bucket {
        let bucket = &mut self.buckets[(number % BUCKETS) as usize];
        if bucket.number != number {
            *bucket = Bucket {
                number,
                ..Bucket::default()
            };
        }
        bucket
    }

    /// Counts the calls in the window that ends with bucket `number`. Here, `successes` is the number of
    /// timely successes within that window, not their total.
    pub(crate) fn counts(&self, number: u64, successes: u64) -> Counts {
        let mut counts = Counts {
            calls: successes,
            ..Counts::default()
        };

        for bucket in &self.buckets {
            let is_in_window = bucket.number <= number && number < bucket.number + BUCKETS;
            if !is_in_window {
                continue;
            }

            counts.calls += bucket.calls;
            counts.failures += bucket.failures;
            counts.slow += bucket.slow;
        }
        counts
    }
}

/// The window from which the rates of a circuit are computed.
#[derive(Debug)]
#[expect(
    clippy::large_enum_variant,
    reason = "each circuit has one window, which is never moved"
)]
pub(crate) enum Window {
    Calls(CountWindow),
    Time(TimeWindow),
}
