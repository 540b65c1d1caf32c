//! Calculates a quota that admits about half of the requests, so that grants and denials are both measured.
//!
//! A key is granted the smaller of its requests and its allowance for the whole run.
//! The distribution gives the requests of each key, and a bisection finds the allowance. That is then split
//! into a burst and a refill rate.

use std::time::Duration;

use bench::{Amount, Config, KeyDistribution, Pacing};
use rate_limiter::Quota;

/// The part of the allowance that is refilled during the run. It is small, so that slower and faster machines
/// also admit between 40 and 60 %.
const REFILL_SHARE: f64 = 0.2;

/// The largest burst that all algorithms support.
const MAX_ALLOWANCE: f64 = 1e9;

/// The length of windows. A run of ten million decisions is shorter, so that slow machines admit as many
/// requests.
const WINDOW: Duration = Duration::from_secs(10);

/// Returns the quota for `keys` drawn from `distribution`. A run at full speed is expected to make
/// `full_speed_rate` decisions per second. Without `has_separate_burst`, the burst equals the tokens of a
/// period, which every algorithm supports.
pub(crate) fn admitting_half(
    config: &Config,
    keys: u64,
    distribution: KeyDistribution,
    has_separate_burst: bool,
    full_speed_rate: f64,
) -> Quota {
    let rate = match &config.pacing {
        Pacing::Closed => full_speed_rate,
        Pacing::Open { plan, .. } | Pacing::Virtual { plan, .. } => plan.rate,
    };

    let (requests, seconds) = match config.amount {
        Amount::Requests(requests) => (requests as f64, requests as f64 / rate),
        Amount::Duration(duration) => (duration.as_secs_f64() * rate, duration.as_secs_f64()),
    };

    // Larger bursts cannot be counted exactly, and would not be used up.
    let allowance = allowance_for_half(&key_groups(keys, distribution), requests).min(MAX_ALLOWANCE);
    if has_separate_burst {
        bucket_quota(allowance, seconds)
    } else {
        window_quota(allowance, seconds)
    }
}

/// A quota per [`WINDOW`] that grants `allowance` in a run of `seconds`.
fn window_quota(allowance: f64, seconds: f64) -> Quota {
    // In a longer run, the allowance is spread over several windows.
    let per_window = allowance * (WINDOW.as_secs_f64() / seconds).min(1.0);
    let quota = Quota::new(per_window.ceil().max(1.0) as u64, WINDOW);
    quota.unwrap_or_else(|error| unreachable!("at least one token in a bounded window: {error}"))
}

/// A quota whose burst and refill add up to `allowance` in a run of `seconds`.
fn bucket_quota(allowance: f64, seconds: f64) -> Quota {
    const MIN_SECONDS: f64 = 1e-3;
    const MAX_PER_SECOND: f64 = 1e9;

    let burst = (allowance * (1.0 - REFILL_SHARE)).ceil().max(1.0) as u64;
    let per_second = (allowance * REFILL_SHARE / seconds.max(MIN_SECONDS)).min(MAX_PER_SECOND);

    // Low rates are given per hour, so that they are not rounded to zero.
    let quota = if per_second >= 1.0 {
        Quota::per_second(per_second.round() as u64)
    } else {
        Quota::new(
            (per_second * 3600.0).ceil().max(1.0) as u64,
            Duration::from_hours(1),
        )
    };

    let valid = quota.and_then(|quota| quota.with_burst(burst));
    valid.unwrap_or_else(|error| unreachable!("rate and burst are at least 1 and bounded: {error}"))
}

/// Keys that get equally many requests.
struct KeyGroup {
    keys: f64,
    /// The share of all requests that each of them gets.
    share_per_key: f64,
}

fn key_groups(keys: u64, distribution: KeyDistribution) -> Vec<KeyGroup> {
    let count = keys as f64;
    match distribution {
        KeyDistribution::Uniform => vec![KeyGroup {
            keys: count,
            share_per_key: 1.0 / count,
        }],
        KeyDistribution::Hotspot { fraction, share } => {
            let hot = (count * fraction).ceil().clamp(1.0, count);
            let cold = count - hot;
            vec![
                KeyGroup {
                    keys: hot,
                    share_per_key: share / hot,
                },
                KeyGroup {
                    keys: cold,
                    share_per_key: (1.0 - share) / cold.max(1.0),
                },
            ]
        }
        KeyDistribution::Zipf { exponent } => zipf_groups(keys, exponent),
    }
}

/// Divides the ranks `1..=keys` into groups of about a 64th of their first rank, in which the probabilities
/// are nearly equal. Each key gets the Zipf weight of the middle rank of its group.
fn zipf_groups(keys: u64, exponent: f64) -> Vec<KeyGroup> {
    let mut groups = Vec::new();
    let mut total_weight = 0.0;

    let mut first_rank = 1;
    while first_rank <= keys {
        let size = (first_rank / 64).max(1).min(keys - first_rank + 1);
        let middle_rank = first_rank as f64 + (size - 1) as f64 / 2.0;
        let weight = middle_rank.powf(-exponent);

        groups.push(KeyGroup {
            keys: size as f64,
            share_per_key: weight,
        });
        total_weight += size as f64 * weight;
        first_rank += size;
    }

    // Turn the weights into shares.
    for group in &mut groups {
        group.share_per_key /= total_weight;
    }
    groups
}

/// How many of `requests` are admitted if each key has this `allowance`.
fn admitted(groups: &[KeyGroup], requests: f64, allowance: f64) -> f64 {
    groups
        .iter()
        .map(|group| group.keys * (group.share_per_key * requests).min(allowance))
        .sum()
}

/// Finds by bisection the allowance per key with which half of `requests` are admitted in total.
fn allowance_for_half(groups: &[KeyGroup], requests: f64) -> f64 {
    let mut low = 0.0;
    let mut high = requests;
    // Each step halves the interval, so 100 steps are more than the precision of an `f64` needs.
    for _ in 0..100 {
        let middle = f64::midpoint(low, high);
        if admitted(groups, requests, middle) < requests / 2.0 {
            low = middle;
        } else {
            high = middle;
        }
    }

    high
}
