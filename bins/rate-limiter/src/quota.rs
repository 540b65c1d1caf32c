//! Calculates a quota that admits about half of the requests, so that grants and denials are both measured.
//!
//! A key is granted the smaller of its requests and its allowance for the whole run, called `grants` below.
//! The distribution gives the requests of each key, and a bisection finds the allowance. That is then split
//! into a burst and a refill rate.

use std::time::Duration;

use bench::{Amount, Config, KeyDistribution, Pacing};
use rate_limiter::Quota;

/// The part of the grants that is refilled during the run. It is small, so that slower and faster machines
/// also admit between 40 and 60 %.
const REFILL_SHARE: f64 = 0.2;

/// The largest burst that all algorithms support.
const MAX_GRANTS: f64 = 1e9;

/// The length of windows. A run of ten million decisions is shorter, so that slow machines admit as many
/// requests.
const WINDOW: Duration = Duration::from_secs(10);

/// Returns the quota for `keys` drawn from `distribution`. A run at full speed is expected to make
/// `closed_loop_rate` decisions per second. Without `has_own_burst`, the burst equals the tokens of a period,
/// which every algorithm supports.
pub(crate) fn admitting_half(
    config: &Config,
    keys: u64,
    distribution: KeyDistribution,
    has_own_burst: bool,
    closed_loop_rate: f64,
) -> Quota {
    let rate = match &config.pacing {
        Pacing::Closed => closed_loop_rate,
        Pacing::Open { plan, .. } | Pacing::Virtual { plan, .. } => plan.rate,
    };

    let (requests, seconds) = match config.amount {
        Amount::Requests(requests) => (requests as f64, requests as f64 / rate),
        Amount::Duration(duration) => (duration.as_secs_f64() * rate, duration.as_secs_f64()),
    };

    // Larger bursts cannot be counted exactly, and would not be used up.
    let grants = grants_for_half(&key_groups(keys, distribution), requests).min(MAX_GRANTS);
    if !has_own_burst {
        // In a longer run, the grants are spread over several windows.
        let grants = grants * (WINDOW.as_secs_f64() / seconds).min(1.0);
        let quota = Quota::new(grants.ceil().max(1.0) as u64, WINDOW);
        return quota.unwrap_or_else(|error| unreachable!("at least one token in a bounded window: {error}"));
    }

    let burst = (grants * (1.0 - REFILL_SHARE)).ceil().max(1.0) as u64;
    let per_second = (grants * REFILL_SHARE / seconds.max(1e-3)).min(1e9);

    // Low rates are given per hour, so that they are not rounded to zero.
    let quota = if per_second >= 1.0 {
        Quota::per_second(per_second.round() as u64)
    } else {
        Quota::new(
            (per_second * 3600.0).ceil().max(1.0) as u64,
            Duration::from_secs(3600),
        )
    };

    let valid = quota.and_then(|quota| quota.with_burst(burst));
    valid.unwrap_or_else(|error| unreachable!("rate and burst are at least 1 and bounded: {error}"))
}

/// Groups of keys with the same probability: the number of keys, and the share of the requests for each key.
fn key_groups(keys: u64, distribution: KeyDistribution) -> Vec<(f64, f64)> {
    let count = keys as f64;
    match distribution {
        KeyDistribution::Uniform => vec![(count, 1.0 / count)],
        KeyDistribution::Hotspot { fraction, share } => {
            let hot = (count * fraction).ceil().clamp(1.0, count);
            vec![
                (hot, share / hot),
                (count - hot, (1.0 - share) / (count - hot).max(1.0)),
            ]
        }
        KeyDistribution::Zipf { exponent } => {
            let groups = rank_groups(keys);
            // Each key of a group gets the Zipf weight of the group's middle rank.
            let weight = |(first, keys): (f64, f64)| (first + keys / 2.0).powf(-exponent);
            let sum: f64 = groups.iter().map(|group| group.1 * weight(*group)).sum();
            groups
                .iter()
                .map(|group| (group.1, weight(*group) / sum))
                .collect()
        }
    }
}

/// Divides the ranks `1..=keys` into groups of about a 64th of their first rank, in which the probabilities
/// are nearly equal. Returns for each group its first rank minus 0.5, and its size. So the first number plus
/// half of the second is the middle rank.
fn rank_groups(keys: u64) -> Vec<(f64, f64)> {
    let mut groups = Vec::new();
    let mut first = 1;
    while first <= keys {
        let size = (first / 64).max(1).min(keys - first + 1);
        groups.push((first as f64 - 0.5, size as f64));
        first += size;
    }

    groups
}

/// Finds by bisection the allowance per key with which half of `requests` are admitted in total.
fn grants_for_half(groups: &[(f64, f64)], requests: f64) -> f64 {
    let granted = |grants: f64| -> f64 {
        groups
            .iter()
            .map(|(keys, share)| keys * (share * requests).min(grants))
            .sum()
    };

    let mut low = 0.0;
    let mut high = requests;
    for _ in 0..100 {
        let middle = f64::midpoint(low, high);
        if granted(middle) < requests / 2.0 {
            low = middle;
        } else {
            high = middle;
        }
    }

    high
}
