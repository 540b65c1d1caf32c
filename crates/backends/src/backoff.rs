//! [`Backoff`]: how often a failed call is tried, and how long to wait between the attempts.

use std::{
    hash::{BuildHasher, RandomState},
    time::Duration,
};

/// A retry policy: how many attempts to make, and how long to wait between them.
///
/// The delay starts at 100 ms, and doubles after each attempt up to 10 s. Each delay varies at random by up to
/// a quarter, so that calls which failed together are not retried together. It is never shorter than
/// [`first`](Self::first), and never longer than [`max_delay`](Self::max_delay).
///
/// ```
/// use std::time::Duration;
/// use backends::Backoff;
///
/// // The second attempt follows after about 50 ms, and the third after another 100 ms.
/// let three = Backoff::times(3).first(Duration::from_millis(50));
/// assert_eq!(three.attempts(), 3);
///
/// let for_a_day = Backoff::lasting(Duration::from_hours(24)).max_delay(Duration::from_mins(10));
/// assert_eq!(for_a_day.attempts(), 173);
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    limit: Limit,
    first: Duration,
    max_delay: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Limit {
    /// `u32::MAX` means no limit.
    Attempts(u32),
    Total(Duration),
}

impl Backoff {
    /// A single attempt, with no retries.
    pub const ONCE: Self = Self::times(1);
    /// Ten attempts in about half a minute.
    pub const STANDARD: Self = Self::times(10);

    /// Makes up to `times` attempts, and always at least one. A consumer or a worker refuses 0, because other queues read it
    /// as "no limit".
    #[must_use]
    pub const fn times(times: u32) -> Self {
        Self::with_limit(Limit::Attempts(times))
    }

    /// Retries for about `total`.
    ///
    /// This allows as many attempts as it takes for the delays between them to add up to `total`, on average.
    /// The time that the attempts themselves take is not counted, and neither is the time in which the process
    /// is down.
    #[must_use]
    pub const fn lasting(total: Duration) -> Self {
        Self::with_limit(Limit::Total(total))
    }

    /// Retries until an attempt succeeds.
    ///
    /// Prefer [`lasting`](Self::lasting) where giving up is what alerts an operator, as it is for a saga's
    /// compensation.
    #[must_use]
    pub const fn forever() -> Self {
        Self::times(u32::MAX)
    }

    const fn with_limit(limit: Limit) -> Self {
        Self {
            limit,
            first: Duration::from_millis(100),
            max_delay: Duration::from_secs(10),
        }
    }

    /// Sets the delay before the first retry. For more than 10 s, raise [`max_delay`](Self::max_delay) too.
    #[must_use]
    pub const fn first(self, first: Duration) -> Self {
        Self { first, ..self }
    }

    /// Sets the maximum delay between attempts. It also limits the first one.
    #[must_use]
    pub const fn max_delay(self, max_delay: Duration) -> Self {
        Self { max_delay, ..self }
    }

    /// Returns the maximum number of attempts, or `u32::MAX` if there is no limit.
    #[must_use]
    pub fn attempts(&self) -> u32 {
        match self.limit {
            Limit::Attempts(attempts) => attempts.max(1),
            Limit::Total(total) => self.attempts_within(total),
        }
    }

    /// Returns whether another attempt follows after `failures` failed ones.
    #[must_use]
    pub fn allows_retry(&self, failures: u32) -> bool {
        let attempts = self.attempts();
        failures < attempts || attempts == u32::MAX
    }

    /// Returns the delay after `failures` failed attempts, whether or not [another](Self::allows_retry) may
    /// follow.
    #[must_use]
    pub fn delay(&self, failures: u32) -> Duration {
        // Each `RandomState` has different keys.
        self.delay_with_random(failures, RandomState::new().hash_one(0))
    }

    /// Like [`delay`](Self::delay), but takes the jitter from `random`, which should be spread evenly over all
    /// values of a `u64`.
    #[must_use]
    pub fn delay_with_random(&self, failures: u32, random: u64) -> Duration {
        let (shortest, longest) = self.range(failures);

        // The top 53 bits, which an `f64` holds exactly, give a fraction from 0 to 1.
        let fraction = (random >> 11) as f64 / (1_u64 << 53) as f64;
        let jitter = longest.saturating_sub(shortest).mul_f64(fraction);
        shortest.saturating_add(jitter).min(longest)
    }

    /// Returns the shortest and the longest delay after `failures` failed attempts.
    fn range(&self, failures: u32) -> (Duration, Duration) {
        let factor = 2_u32.saturating_pow(failures.saturating_sub(1));
        let doubled = self.first.saturating_mul(factor);

        // Jitter lengthens a delay. At the maximum it cannot, so there it shortens it.
        let longest = doubled.saturating_add(doubled / 4).min(self.max_delay);
        let shortest = doubled.min(longest / 5 * 4).max(self.first).min(longest);
        (shortest, longest)
    }

    /// Returns the number of attempts whose average delays add up to at least `total`.
    fn attempts_within(&self, total: Duration) -> u32 {
        /// The delay grows no further after this many failures, since its factor is a `u32`.
        const GROWING: u32 = u32::BITS + 1;

        let average = |failures| {
            let (shortest, longest) = self.range(failures);
            // A retry takes some time even without a delay, so the limit is finite.
            (shortest / 2 + longest / 2).max(Duration::from_millis(1))
        };

        let mut left = total;
        for attempts in 1..GROWING {
            if left.is_zero() {
                return attempts;
            }
            left = left.saturating_sub(average(attempts));
        }

        let further = left.as_nanos().div_ceil(average(GROWING).as_nanos());
        u32::try_from(further).map_or(u32::MAX, |further| further.saturating_add(GROWING))
    }
}

/// Returns whether a backoff was made by `Backoff::times(0)`.
#[must_use]
pub fn has_zero_attempts(backoff: &Backoff) -> bool {
    backoff.limit == Limit::Attempts(0)
}

/// The pauses of a loop that retries without a limit. To start again after a success, copy it from a constant.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pauses {
    backoff: Backoff,
    failures: u32,
}

impl Pauses {
    /// Creates pauses that start at `first` and double up to `max`.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self {
            backoff: Backoff::forever().first(first).max_delay(max),
            failures: 0,
        }
    }

    /// Counts a failure, and returns the delay before the next attempt.
    #[must_use]
    pub fn pause(&mut self) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.backoff.delay(self.failures)
    }

    /// Like [`pause`](Self::pause), but takes the jitter from `random`.
    #[must_use]
    pub fn pause_with_random(&mut self, random: u64) -> Duration {
        self.failures = self.failures.saturating_add(1);
        self.backoff.delay_with_random(self.failures, random)
    }

    /// Returns these pauses as they would be after `failures` more failures.
    #[must_use]
    pub const fn after(self, failures: u32) -> Self {
        Self {
            failures: self.failures.saturating_add(failures),
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    #[test]
    fn delays_double_and_vary_between_the_first_and_the_maximum() {
        let backoff = Backoff::forever().first(ms(40)).max_delay(ms(400));
        let delays = |random| [1, 2, 3, 4, 5, 99].map(|n| backoff.delay_with_random(n, random).as_millis());

        assert_eq!(delays(0), [40, 80, 160, 320, 320, 320]);
        assert_eq!(delays(1 << 63), [45, 90, 180, 360, 360, 360]);
        assert_eq!(delays(u64::MAX), [50, 100, 200, 400, 400, 400]);
        assert!((0..100).any(|_| backoff.delay(9) != backoff.delay(9)));
    }

    #[test]
    fn a_first_delay_at_or_above_the_maximum_is_constant() {
        for first in [SECOND, 2 * SECOND] {
            let backoff = Backoff::forever().first(first).max_delay(SECOND);
            assert_eq!([backoff.delay(1), backoff.delay(50)], [SECOND; 2]);
        }
    }

    #[test]
    fn retries_end_at_the_limit() {
        assert!(Backoff::times(3).allows_retry(2));
        assert!(!Backoff::times(3).allows_retry(3));
        assert!(!Backoff::ONCE.allows_retry(1));
        assert_eq!(Backoff::times(0).attempts(), 1);
        assert!(Backoff::forever().allows_retry(u32::MAX));
    }

    #[test]
    fn a_total_time_is_reached_by_the_last_delay_and_not_before() {
        for total in [ms(1), SECOND, 60 * SECOND, 86_400 * SECOND] {
            for max_delay in [ms(100), 10 * SECOND, 3_600 * SECOND] {
                let backoff = Backoff::lasting(total).max_delay(max_delay);
                let waited = |attempts| -> Duration {
                    (1..attempts).map(|n| backoff.delay_with_random(n, 1 << 63)).sum()
                };

                assert!(waited(backoff.attempts()) >= total, "{backoff:?}");
                assert!(waited(backoff.attempts() - 1) < total, "{backoff:?}");
            }
        }
        assert_eq!(Backoff::lasting(Duration::ZERO).attempts(), 1);
    }

    #[test]
    fn extreme_durations_do_not_panic() {
        let longest = Backoff::lasting(Duration::MAX)
            .first(Duration::MAX)
            .max_delay(Duration::MAX);
        assert_eq!(longest.delay(u32::MAX), Duration::MAX);
        assert!(longest.attempts() <= 3);
        assert!(longest.first(SECOND).delay_with_random(u32::MAX, u64::MAX) > SECOND);

        let at_once = Backoff::lasting(SECOND).first(Duration::ZERO);
        assert_eq!(at_once.delay(7), Duration::ZERO);
        assert_eq!(at_once.attempts(), 1_001);
        assert_eq!(Backoff::lasting(Duration::MAX).attempts(), u32::MAX);
    }

    #[test]
    fn pauses_count_the_failures() {
        let mut pauses = Pauses::new(ms(10), SECOND);
        assert_eq!(pauses.after(3).pause_with_random(0), ms(80));
        assert_eq!(
            [(); 3].map(|()| pauses.pause_with_random(0)),
            [ms(10), ms(20), ms(40)]
        );
    }
}
