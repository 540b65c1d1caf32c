//! The pause after a failed attempt.

use std::time::Duration;

use backends::Backoff;

const SECOND: Duration = Duration::from_secs(1);

/// A message is retried until it expires.
pub(crate) const DEFAULT: Backoff = Backoff::forever()
    .first(SECOND)
    .max_delay(Duration::from_mins(30));

/// Returns the pause after `failures` failures of the message that `seed` stands for. If the provider has asked
/// for a delay with `retry_after`, that takes the place of the backoff's.
pub(crate) fn pause(backoff: &Backoff, failures: u8, retry_after: Option<Duration>, seed: u64) -> Duration {
    /// The limit for what providers request, as some request centuries.
    const HOUR: Duration = Duration::from_hours(1);

    // With the failures in its highest byte, the seed gives each attempt another pause.
    let random = mix(seed ^ (u64::from(failures) << 56));
    let delay = backoff.delay_with_random(failures.into(), random);
    let Some(retry_after) = retry_after else {
        return delay;
    };

    // Messages that had to wait are spread over up to a second, so that they do not all return at once.
    let spread = delay.min(SECOND) / 1_000 * (random % 1_000) as u32;
    retry_after.min(delay.max(HOUR)).saturating_add(spread)
}

/// Spreads any numbers evenly over 64 bits: the last step of `SplitMix64` (Steele, Lea, Flood, OOPSLA 2014).
pub(super) const fn mix(mut z: u64) -> u64 {
    z = z.wrapping_add(0x9e37_79b9_7f4a_7c15);
    z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    z ^ (z >> 31)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_and_differ_between_messages() {
        for failures in 1..=10 {
            let shortest = SECOND * (1 << (failures - 1));
            let pauses = [1, 2, 3].map(|seed| pause(&DEFAULT, failures, None, seed));

            assert!(
                pauses
                    .iter()
                    .all(|pause| (shortest..=shortest * 5 / 4).contains(pause))
            );
            assert!(pauses[0] != pauses[1] && pauses[1] != pauses[2]);
        }
    }

    #[test]
    fn the_delay_that_a_provider_asks_for_is_kept_up_to_an_hour() {
        let asked = pause(&DEFAULT, 1, Some(90 * SECOND), 1);
        assert!(asked >= 90 * SECOND && asked <= 91 * SECOND);
        assert!(pause(&DEFAULT, 1, Some(Duration::MAX), 1) <= 3_601 * SECOND);
    }
}
