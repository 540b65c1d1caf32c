//! The pause after a failed attempt.

use std::time::Duration;

/// Exponential backoff with full jitter: the pause after the nth failure is random, up to `2^n` units. So
/// messages that failed together are not tried again together.
///
/// ```
/// use std::time::Duration;
///
/// let quick = notification::Backoff { unit: Duration::from_millis(100), most: Duration::from_secs(60) };
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Backoff {
    /// The base of the pauses: one second by default.
    pub unit: Duration,
    /// The longest pause.
    #[doc(alias = "max")]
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
    /// It is at least as long as the provider requested by `retry_after`, up to an hour or
    /// [`most`](Self::most), whichever is longer.
    #[must_use]
    pub fn pause(&self, failures: u8, retry_after: Option<Duration>, seed: u64) -> Duration {
        /// The limit for what providers request, as some request centuries.
        const HOUR: Duration = Duration::from_secs(3_600);

        // The limit keeps the shift within a `u32`.
        let units = 1 << failures.min(30);
        let max_pause = self.unit.saturating_mul(units).min(self.most);

        // With the failures in its highest byte, the seed gives each attempt another pause.
        let random = mix(seed ^ (u64::from(failures) << 56));
        let jittered = fraction_of(max_pause, random);

        let Some(retry_after) = retry_after else {
            return jittered;
        };

        // Messages that had to wait are spread over one more unit, so that they do not all return at once.
        let requested = retry_after.min(self.most.max(HOUR));
        requested.saturating_add(jittered.min(self.unit))
    }
}

/// Returns `duration * numerator / 2^64`.
fn fraction_of(duration: Duration, numerator: u64) -> Duration {
    let nanos = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
    let product = u128::from(nanos) * u128::from(numerator);
    Duration::from_nanos((product >> 64) as u64)
}

/// Spreads any numbers evenly over 64 bits: the last step of `SplitMix64` (Steele, Lea, Flood, OOPSLA 2014).
pub(super) const fn mix(mut z: u64) -> u64 {
    z = z.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}
