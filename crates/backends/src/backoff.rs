//! Exponential backoff with jitter.

use std::{
    hash::{BuildHasher, RandomState},
    time::Duration,
};

/// Exponential backoff with jitter: the delay between attempts doubles up to a maximum.
///
/// Each delay is a random 50 to 100% of its nominal length, so that clients that failed together do not retry
/// together. To reset the backoff, copy it from a constant:
///
/// ```
/// use std::time::Duration;
/// use backends::Backoff;
///
/// const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));
///
/// let mut backoff = BACKOFF;
/// assert!(backoff.pause() <= Duration::from_millis(10));
/// assert!(backoff.pause() <= Duration::from_millis(20));
/// backoff = BACKOFF; // after a success
/// assert!(backoff.pause() <= Duration::from_millis(10));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    next: Duration,
    max: Duration,
}

impl Backoff {
    /// Creates a backoff whose delay starts at `first` and doubles up to `max`.
    #[must_use]
    pub const fn new(first: Duration, max: Duration) -> Self {
        Self { next: first, max }
    }

    /// Returns the delay before the next attempt, and doubles the following one, up to the maximum. Does not
    /// sleep.
    #[must_use]
    pub fn pause(&mut self) -> Duration {
        // Each `RandomState` has different keys.
        self.pause_with_random(RandomState::new().hash_one(0))
    }

    /// Like [`pause`](Self::pause), but takes the jitter from `random`. Use this in deterministic tests.
    #[must_use]
    pub fn pause_with_random(&mut self, random: u64) -> Duration {
        let full = self.next.min(self.max);
        self.next = full.saturating_mul(2);

        // The top 53 bits, which an `f64` holds exactly, give a fraction from 0 to 1.
        let jitter = (random >> 11) as f64 / (1_u64 << 53) as f64;
        let half = full / 2;
        half + half.mul_f64(jitter)
    }

    /// Returns this backoff as it would be after `pauses` calls to [`pause`](Self::pause).
    #[must_use]
    pub const fn after(self, pauses: u32) -> Self {
        Self {
            next: self.next.saturating_mul(2_u32.saturating_pow(pauses)),
            ..self
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pauses(backoff: &mut Backoff, random: u64) -> Vec<u128> {
        (0..5)
            .map(|_| backoff.pause_with_random(random).as_millis())
            .collect()
    }

    #[test]
    fn pauses_double_up_to_the_longest() {
        let ms = Duration::from_millis;
        let mut backoff = Backoff::new(ms(10), ms(50));
        // The full lengths are 10, 20, 40, 50 and 50 ms. A random number of 0 gives half of each, and
        // `1 << 63` three quarters.
        assert_eq!(pauses(&mut backoff, 0), [5, 10, 20, 25, 25]);
        backoff = Backoff::new(ms(10), ms(50));
        assert_eq!(pauses(&mut backoff, 1 << 63), [7, 15, 30, 37, 37]);
        assert!((ms(25)..=ms(50)).contains(&backoff.pause()));
    }

    #[test]
    fn extreme_pauses_are_no_error() {
        let mut backoff = Backoff::new(Duration::MAX, Duration::MAX);
        assert!(backoff.pause_with_random(u64::MAX) >= Duration::MAX / 2);
        assert!(backoff.pause_with_random(u64::MAX) <= Duration::MAX);
        assert_eq!(
            Backoff::new(Duration::ZERO, Duration::ZERO).pause(),
            Duration::ZERO
        );
    }
}
