//! Randomises the lifetimes of entries and the times of their refreshes, so that many do not load at once.

use std::time::Duration;

/// A bound on `-ln(random())`, because `random` returns at least `2^-53`.
const MAX_RANDOM_FACTOR: f64 = 37.0;

/// Returns whether an entry that is fresh for another `fresh_ms` should be refreshed now (XFetch; Vattani,
/// Chierichetti and Lowenstein, VLDB 2015). This is more likely near its end, and if its load takes long. A
/// higher `beta` refreshes earlier. `random` returns a number above zero and at most one, and is called only
/// if it matters.
#[inline]
pub(crate) fn should_refresh(fresh_ms: i64, load_ms: u32, beta: f64, random: impl FnOnce() -> f64) -> bool {
    if fresh_ms <= 0 {
        return true;
    }

    // A load that is too short to measure still takes some time.
    let scaled_load_ms = f64::from(load_ms.max(1)) * beta;
    let remaining_ms = fresh_ms as f64;

    // No random number could make the refresh due, so none is drawn.
    let is_near_end = remaining_ms <= scaled_load_ms * MAX_RANDOM_FACTOR;
    if !is_near_end {
        return false;
    }

    let random_factor = -random().ln();
    remaining_ms <= scaled_load_ms * random_factor
}

/// Shortens `ttl` by up to the fraction `jitter`, so that entries that were filled together do not expire
/// together. `random` is a random number from 0 to 1.
#[inline]
pub(crate) fn jittered(ttl: Duration, jitter: f64, random: f64) -> Duration {
    // `Duration::mul_f64` is avoided, because it takes 70 instructions to round exactly.
    let reduction_ns = ttl.as_secs_f64() * 1e9 * jitter * random;
    ttl.saturating_sub(Duration::from_nanos(reduction_ns as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_entry_is_due_when_it_is_stale_and_seldom_long_before() {
        // The arguments are `fresh_ms`, `load_ms`, `beta` and `random`. A stale entry needs no random number.
        assert!(should_refresh(0, 0, 0.0, || unreachable!()));
        assert!(should_refresh(-5, 10, 1.0, || unreachable!()));
        assert!(!should_refresh(3_700, 10, 1.0, || 0.5), "far from its end");
        assert!(should_refresh(10, 10, 1.0, || 0.3), "-ln(0.3) is 1.2 loads");
        assert!(!should_refresh(10, 10, 1.0, || 0.5), "-ln(0.5) is 0.7 loads");
        assert!(
            !should_refresh(1, 10, 0.0, || 0.001),
            "not before its end without a beta"
        );
    }

    #[test]
    fn jitter_only_shortens() {
        let ttl = Duration::from_secs(100);
        assert_eq!(jittered(ttl, 0.1, 1.0), Duration::from_secs(90));
        assert_eq!(jittered(ttl, 0.0, 1.0), ttl);
        assert!(jittered(ttl, 0.1, 0.001) <= ttl);
    }
}
