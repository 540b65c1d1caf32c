//! The pause after a failed attempt.

use std::time::Duration;

/// Exponential backoff with full jitter: the pause after the nth failure is random, up to `2^n` units. So
/// messages that failed together are not tried again together.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// One second by default; tests use less.
    pub unit: Duration,
    /// The longest pause.
    pub most: Duration,
}

impl Default for Backoff {
    fn default() -> Self {
        Self {
            unit: Duration::from_secs(1),
            most: Duration::from_secs(3_600),
        }
    }
}

impl Backoff {
    /// The pause after `failures` failures of the message that `seed` stands for.
    ///
    /// It is at least as long as the provider asked for, up to an hour or [`most`](Self::most), whichever is
    /// longer.
    #[must_use]
    pub fn pause(&self, failures: u8, asked: Option<Duration>, seed: u64) -> Duration {
        /// The limit for what providers ask for, as some ask for centuries.
        const HOUR: Duration = Duration::from_secs(3_600);

        let whole = self.unit.saturating_mul(1 << failures.min(30)).min(self.most);
        let nanos = u64::try_from(whole.as_nanos()).unwrap_or(u64::MAX);
        let part = (u128::from(mix(seed ^ u64::from(failures) << 56)) * u128::from(nanos)) >> 64;
        let pause = Duration::from_nanos(u64::try_from(part).unwrap_or(u64::MAX));

        // Messages that had to wait are spread over one more unit, so that they do not all return at once.
        asked.map_or(pause, |asked| {
            asked
                .min(self.most.max(HOUR))
                .saturating_add(pause.min(self.unit))
        })
    }
}

/// Spreads any numbers evenly over 64 bits: the last step of `SplitMix64` (Steele, Lea, Flood, OOPSLA 2014).
pub(super) const fn mix(mut z: u64) -> u64 {
    z = z.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
