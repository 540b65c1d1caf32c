//! The hit rate of a cache that always holds the most requested keys.

use bench::KeyDistribution;

/// The share of reads that request one of the `entries` hottest of `rows` keys. Misses caused by writes and
/// expiry are not included.
pub(crate) fn hit_rate(rows: u64, entries: u64, distribution: KeyDistribution) -> f64 {
    let entries = entries.min(rows);
    let cached_keys = entries as f64;
    let all_keys = rows as f64;

    match distribution {
        KeyDistribution::Uniform => cached_keys / all_keys,
        KeyDistribution::Hotspot { fraction, share } => {
            // The hot keys, a `fraction` of all, get `share` of the reads. The cache holds them first.
            let hot_keys = (all_keys * fraction).ceil().clamp(1.0, all_keys);
            if cached_keys <= hot_keys {
                share * cached_keys / hot_keys
            } else {
                let cold_keys = (all_keys - hot_keys).max(1.0);
                let cached_cold_keys = cached_keys - hot_keys;
                share + (1.0 - share) * cached_cold_keys / cold_keys
            }
        }
        KeyDistribution::Zipf { exponent } => zipf_weight(entries, exponent) / zipf_weight(rows, exponent),
    }
}

/// The sum of rank^-exponent up to `ranks`. The first terms, which matter most, are exact; the midpoint rule
/// approximates the rest.
fn zipf_weight(ranks: u64, exponent: f64) -> f64 {
    const EXACT_TERMS: u64 = 100_000;

    let exact: f64 = (1..=ranks.min(EXACT_TERMS))
        .map(|rank| (rank as f64).powf(-exponent))
        .sum();

    if ranks <= EXACT_TERMS {
        return exact;
    }

    let from = EXACT_TERMS as f64 + 0.5;
    let to = ranks as f64 + 0.5;

    // The integral of x^-exponent, which is the logarithm for an exponent of 1.
    let tail = if (exponent - 1.0).abs() < 1e-9 {
        (to / from).ln()
    } else {
        (to.powf(1.0 - exponent) - from.powf(1.0 - exponent)) / (1.0 - exponent)
    };

    exact + tail
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hit_rates_match_each_distribution() {
        let zipf = hit_rate(1_000_000, 100_000, KeyDistribution::Zipf { exponent: 0.99 });
        let exact = |ranks: u32| (1..=ranks).map(|rank| f64::from(rank).powf(-0.99)).sum::<f64>();
        assert!((zipf - exact(100_000) / exact(1_000_000)).abs() < 1e-6, "{zipf}");

        let one = hit_rate(1_000_000, 500_000, KeyDistribution::Zipf { exponent: 1.0 });
        assert!((0.9..0.96).contains(&one), "{one}");

        let assert_near = |rate: f64, expected: f64| assert!((rate - expected).abs() < 1e-9, "{rate}");
        assert_near(hit_rate(1_000, 100, KeyDistribution::Uniform), 0.1);

        assert_near(
            hit_rate(
                1_000,
                50,
                KeyDistribution::Hotspot {
                    fraction: 0.1,
                    share: 0.9,
                },
            ),
            0.45,
        );

        assert_near(hit_rate(1_000, 2_000, KeyDistribution::Uniform), 1.0);
    }
}
