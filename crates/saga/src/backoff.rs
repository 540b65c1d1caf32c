//! The retry policy of a step or compensation: the number of attempts, and exponential backoff between
//! them.

use std::time::Duration;

/// A retry policy: how many attempts to make, and how long to wait between them. The delay doubles after each
/// attempt.
///
/// ```
/// use std::time::Duration;
/// use saga::Backoff;
///
/// // The second attempt follows after 50 ms, the third after another 100 ms.
/// let backoff = Backoff::times(3).first(Duration::from_millis(50));
/// # let _ = backoff;
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The maximum number of attempts; `u32::MAX` means no limit.
    times: u32,
    first: Duration,
    max_delay: Duration,
}

impl Backoff {
    /// A single attempt, with no retries.
    pub const ONCE: Self = Self::times(1);
    /// Ten attempts in about half a minute. This is the default for compensations, and for steps that cannot be
    /// undone (the pivot and the steps after it).
    pub const STANDARD: Self = Self::times(10);

    /// Creates a policy that makes up to `times` attempts, and always at least one. The delay starts at 100 ms
    /// and doubles up to 10 s.
    #[must_use]
    pub const fn times(times: u32) -> Self {
        let times = if times == 0 { 1 } else { times };
        Self {
            times,
            first: Duration::from_millis(100),
            max_delay: Duration::from_secs(10),
        }
    }

    /// Retries until an attempt succeeds.
    ///
    /// Prefer a limit of some hours, such as `Backoff::times(1_500)`, for compensations and for steps that cannot
    /// be undone. They are retried even after a [refusal](crate::RetryClass::Refused), except for a pivot's
    /// first request. Without a limit, such a saga is never parked and raises no alert, until you
    /// [interrupt](crate::Operator::interrupt) it.
    #[must_use]
    pub const fn forever() -> Self {
        Self::times(u32::MAX)
    }

    /// Sets the delay before the first retry.
    #[must_use]
    pub const fn first(self, first: Duration) -> Self {
        Self { first, ..self }
    }

    /// Sets the maximum delay between attempts.
    #[must_use]
    pub const fn max_delay(self, max_delay: Duration) -> Self {
        Self { max_delay, ..self }
    }

    pub(crate) const fn is_unlimited(&self) -> bool {
        self.times == u32::MAX
    }

    /// The pause after this many attempts, or `None` after the last one.
    pub(crate) fn pause(&self, attempts: u32) -> Option<Duration> {
        if attempts >= self.times && !self.is_unlimited() {
            return None;
        }

        let factor = 2_u32.saturating_pow(attempts.saturating_sub(1));
        Some(self.first.saturating_mul(factor).min(self.max_delay))
    }
}

#[test]
fn pauses_double_up_to_the_longest_and_end() {
    let ms = Duration::from_millis;
    let backoff = Backoff::times(5).first(ms(10)).max_delay(ms(35));
    let pauses: Vec<_> = (1..=5).map(|attempts| backoff.pause(attempts)).collect();
    assert_eq!(
        pauses,
        [Some(ms(10)), Some(ms(20)), Some(ms(35)), Some(ms(35)), None]
    );
    assert_eq!(Backoff::ONCE.pause(1), None);
    assert_eq!(Backoff::times(0), Backoff::ONCE);
    assert_eq!(Backoff::forever().pause(u32::MAX), Some(Duration::from_secs(10)));
}
