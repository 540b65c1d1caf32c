//! False-positive rates, in theory and as observed.
//!
//! In the formulas, `m` is the number of bits in the table, `n` the number of keys, and `k` the number of
//! bits that a key sets (its *positions*).

/// Returns the theoretical false-positive rate of a Bloom filter with `bits` bits, in which each of `items` keys
/// sets `positions` bits. The rate is `(1 - e^(-kn/m))^k`, where `k` is `positions`, `n` is `items` and `m` is
/// `bits`.
///
/// This formula slightly underestimates the rate, with a relative error on the order of `1/m` (Bose et al., 2008).
#[must_use]
pub fn bloom(bits: u64, items: u64, positions: u32) -> f64 {
    let positions = f64::from(positions);
    let exponent = -positions * items as f64 / bits as f64;
    // `1 - e^exponent`, without the loss of precision near 0.
    let set_ratio = -exponent.exp_m1();
    set_ratio.powf(positions)
}

/// Returns the theoretical false-positive rate of a blocked Bloom filter with `blocks` blocks of 512 bits. Each of
/// `items` keys sets `positions` bits in one block. The result is the average rate of a block, assuming that the
/// number of keys per block has a Poisson distribution (Putze et al., 2007).
///
/// The rate of a single block is `E[(X/512)^k]`, where `X` is the number of set bits. It is computed from the
/// mean of `X` and, to second order, its variance.
#[must_use]
pub fn blocked(blocks: u64, items: u64, positions: u32) -> f64 {
    const BITS: f64 = 512.0;

    let mean_keys = items as f64 / blocks as f64;
    let positions = f64::from(positions);
    if mean_keys * positions > 64.0 * BITS {
        // Only one bit in e^64 is still unset.
        return 1.0;
    }

    poisson_mean(mean_keys, |keys| {
        // The probabilities that a given bit, and a given pair of bits, are still unset after all draws.
        let draws = keys * positions;
        let one_unset = (draws * (-1.0 / BITS).ln_1p()).exp();
        let two_unset = (draws * (-2.0 / BITS).ln_1p()).exp();

        // The mean and the variance of the fraction of set bits.
        let set_ratio = 1.0 - one_unset;
        let variance = (1.0 - 1.0 / BITS) * two_unset + one_unset / BITS - one_unset * one_unset;

        // The second-order term of the Taylor series of `x^k` around that mean.
        let curvature = positions * (positions - 1.0) / 2.0 * set_ratio.powf(positions - 2.0);
        set_ratio.powf(positions) + curvature * variance.max(0.0)
    })
}

/// Returns the theoretical false-positive rate of a [`Split`](crate::Split) filter with `blocks` blocks of 512
/// bits. The filter holds `items` keys.
///
/// A block consists of eight 64-bit words, and a key sets one bit in each word. A block with `i` keys therefore has
/// the rate `(1 - (63/64)^i)^8`. The result is the average over all blocks, as in [`blocked`].
#[must_use]
pub fn split(blocks: u64, items: u64) -> f64 {
    const BITS_PER_LANE: f64 = 64.0;
    let mean_keys = items as f64 / blocks as f64;
    if mean_keys > 64.0 * BITS_PER_LANE {
        // Only one bit in e^64 is still unset.
        return 1.0;
    }

    poisson_mean(mean_keys, |keys| {
        // `1 - (63/64)^keys`, without the loss of precision near 0.
        let log_unset_ratio = keys * (-1.0 / BITS_PER_LANE).ln_1p();
        let set_ratio = -log_unset_ratio.exp_m1();
        set_ratio.powi(8)
    })
}

/// Estimates the number of keys in a table from its set bits, if a key sets `bits_per_key` different bits on
/// average. `n` keys leave `e^(-n * bits_per_key / m)` of the bits at zero, also in a table of blocks.
pub(crate) fn keys_from_bits(set_bits: u64, total_bits: u64, bits_per_key: f64) -> f64 {
    // A full table counts as having half a zero bit, which keeps the logarithm finite.
    let zero_bits = (total_bits.saturating_sub(set_bits) as f64).max(0.5);
    let total_bits = total_bits as f64;
    -(zero_bits / total_bits).ln() * total_bits / bits_per_key
}

/// Returns how many different bits a key sets in a block of 512, where several positions may select the same one.
pub(crate) fn bits_per_blocked_key(positions: u32) -> f64 {
    512.0 * (1.0 - (1.0 - 1.0 / 512.0_f64).powf(positions.into()))
}

/// Returns the mean of `rate` over blocks whose number of keys has a Poisson distribution with this `mean`.
/// `rate` takes the number of keys in a block.
fn poisson_mean(mean: f64, rate: impl Fn(f64) -> f64) -> f64 {
    // Sum over ten standard deviations on both sides. Use logarithms of the probabilities, because `e^-mean`
    // may round to 0.
    let margin = 10.0 * mean.sqrt() + 10.0;
    // Blocks without keys have no false positives, so the sum starts at one key or more.
    let mut keys = (mean - margin).floor().max(1.0);
    let mut log_factorial: f64 = (2..=keys as u64).map(|number| (number as f64).ln()).sum();

    let mut sum = 0.0;
    while keys <= mean + margin {
        let probability = (keys * mean.ln() - mean - log_factorial).exp();
        sum += probability * rate(keys);
        keys += 1.0;
        log_factorial += keys.ln();
    }

    sum.min(1.0)
}

/// Returns the mean of `value_at` over the indices below `len`. For a large `len`, this samples 65,536 evenly
/// spaced indices.
pub(crate) fn mean(len: usize, value_at: impl Fn(usize) -> f64) -> f64 {
    const MAX_SAMPLES: usize = 1 << 16;
    let samples = len.clamp(1, MAX_SAMPLES);

    // `index * len / samples` would overflow for a large table.
    let sample_index = |index: usize| index * (len / samples) + index * (len % samples) / samples;
    let sum: f64 = (0..samples.min(len))
        .map(|index| value_at(sample_index(index)))
        .sum();
    sum / samples as f64
}

/// Counts how often absent keys were reported as present.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Observed {
    /// The number of absent keys that were reported as present.
    pub positives: u64,
    /// The number of absent keys that were checked.
    pub trials: u64,
}

impl Observed {
    /// Returns the observed false-positive rate, or 0 if there were no trials.
    #[must_use]
    pub fn rate(self) -> f64 {
        if self.trials == 0 {
            0.0
        } else {
            self.positives as f64 / self.trials as f64
        }
    }

    /// Returns the 95 % confidence interval of the rate (Wilson, 1927), or `(0.0, 1.0)` if there were no trials.
    #[must_use]
    pub fn interval(self) -> (f64, f64) {
        if self.trials == 0 {
            return (0.0, 1.0);
        }

        let trials = self.trials as f64;
        let rate = self.rate();
        // The 97.5th percentile of the standard normal distribution.
        let z = 1.959_963_984_540_054_f64;
        let scale = 1.0 + z * z / trials;
        let centre = (rate + z * z / (2.0 * trials)) / scale;
        let half_width = z / scale * (rate * (1.0 - rate) / trials + z * z / (4.0 * trials * trials)).sqrt();
        ((centre - half_width).max(0.0), (centre + half_width).min(1.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn theory_gives_the_textbook_figure() {
        assert!((bloom(10_000_000, 1_000_000, 7) - 0.008_194).abs() < 1e-6);
    }

    #[test]
    fn blocked_and_split_rates_have_the_expected_values() {
        // The values of a simulation with 100M absent keys (0.9664 % and 0.0884 %), and a filter without
        // keys.
        assert!((blocked(19_532, 1_000_000, 7) - 0.009_684).abs() < 1e-6);
        assert!((blocked(93_750, 3_000_000, 11) - 0.000_885_3).abs() < 1e-7);
        assert!(blocked(10, 0, 7).abs() < f64::EPSILON && blocked(1, 10_000_000, 7) > 0.999);
        // Overfull blocks have a rate near 1.
        assert!(blocked(1, u64::MAX, 32) > 0.999 && blocked(1, 1_500, 20) > 0.99);

        assert!(
            (split(19_532, 1_000_000) - 0.010_49).abs() < 1e-5,
            "{}",
            split(19_532, 1_000_000)
        );

        assert!(split(10, 0).abs() < f64::EPSILON && split(1, 10_000) > 0.999 && split(1, u64::MAX) > 0.999);
    }

    #[test]
    fn intervals_are_those_of_wilson() {
        let (low, high) = Observed {
            positives: 10,
            trials: 100,
        }
        .interval();

        assert!(
            (low - 0.0552).abs() < 1e-4 && (high - 0.1744).abs() < 1e-4,
            "{low} {high}"
        );

        let (low, high) = Observed {
            positives: 0,
            trials: 1_000_000,
        }
        .interval();

        assert!(low < 1e-12 && high > 0.0 && high < 4e-6, "{low} {high}");
        assert_eq!(Observed::default().interval(), (0.0, 1.0));
    }
}
