//! Determines whether two runs differ: the statistics behind `compare A.json B.json`.
//!
//! # The data
//!
//! A run produces a few hundred to a few thousand samples, one per interval. The textbook t-test gives wrong
//! results for them, for three reasons. Successive samples are correlated, so `n` of them contain less
//! information than `n` independent ones. Other processes on the machine cause bursts of outliers. The level
//! itself drifts.
//!
//! # The method
//!
//! 1. The samples are divided in order into 32 *batches*, each represented by its weighted mean. Batches are
//!    longer than most correlations between samples, and 10 to 30 of them are known to be about as good as
//!    any larger number (Schmeiser, *Batch size effects in the analysis of simulation output*, Operations
//!    Research 30, 1982).
//! 2. The level of a run is the 20 % *trimmed mean* of its batches: the mean without the lowest and the
//!    highest fifth. Its variance comes from the *winsorized* batches, in which those extremes are replaced
//!    by the nearest remaining value (Yuen, *The two-sample trimmed t for unequal population variances*,
//!    Biometrika 61, 1974). Bursts that affect up to a fifth of the run are therefore ignored. Events that
//!    occur more often than once per batch, such as a pause every 100 ms, affect every batch and are
//!    included.
//! 3. The remaining correlation between batches increases the variance by `(1 + r) / (1 - r)` and reduces the
//!    degrees of freedom in proportion, with `r` the lag-1 autocorrelation corrected for its bias of `-1/n`,
//!    never below 0 (the effective sample size of an AR(1) process: Bayley and Hammersley, *The "effective"
//!    number of independent observations in an autocorrelated time series*, JRSS Supplement 8, 1946).
//! 4. The logarithm of the ratio of the two levels is compared with its standard error by Student's t, the
//!    degrees of freedom after Welch and Satterthwaite.
//!
//! # Alternatives
//!
//! The methods were compared on 47 recordings of 20 or 60 s: five workloads on two cores shared with builds,
//! each as throughput, as operations by CPU time and as mean latency. Pairs of runs without a
//! difference were drawn from each recording by moving-block bootstrap.
//!
//! * This method reports a difference for 0.38 % of the pairs at an `alpha` of 0.005 (0.74 % at 0.01) on
//!   average, and for 1.5 % (2.2 %) in the worst recording.
//! * On a dozen recordings at 0.01, other methods reported more false differences: up to 12 % with the same
//!   batches but without the correction for correlation; up to 6 % when batches are merged until their lag-1
//!   correlation vanishes; and up to 34 % with the variance of Newey and West and the automatic lag of
//!   Andrews, which is too short if the level drifts.
//! * Plain means instead of trimmed ones give as few false differences, and detect more true ones if the
//!   noise is even (93 instead of 77 % of differences of 5 % in one recording). But a single burst can hide a
//!   difference (22 instead of 80 % in another recording). Medians and 90th percentiles of batches mostly
//!   have a higher variance.
//!
//! # Limits
//!
//! A difference of 5 % is detected in 95 % of the pairs if [`Estimate::standard_error`] is about 0.009 or
//! less. The standard error falls with the square root of the length of the run, as long as the noise varies
//! within the run. These are the results for the recordings in `tests/series`, with runs drawn from blocks of
//! 1 or 2 s:
//!
//! | workload, two threads | measure | run | standard error | 5 % found |
//! |---|---|---|---|---|
//! | histogram loop | operations by CPU time | 20 s | 0.006 | 99 % |
//! | histogram loop | throughput | 20 s | 0.013 | 70 % |
//! | map of 64 shards | operations by CPU time | 20 s | 0.009 | 96 % |
//! | map of 64 shards | throughput | 20 s | 0.011 | 87 % |
//! | map of 64 shards | throughput | 60 s | 0.006 | 100 % |
//! | Redis GET, one in flight | throughput | 20 s | 0.029 | 11 % |
//! | map behind one mutex | throughput | 20 s | 0.13 | 1 % |
//!
//! So on a shared machine, longer runs and operations by CPU time reveal differences that the
//! throughput hides. The throughput of a contended lock varies too much to detect small differences; the
//! result is then [`Finding::Unclear`].
//!
//! A single run only contains the noise within it. Changes of the environment between runs are reported as
//! differences. For example, nine runs of the histogram loop had between one and two cores available: 8 of
//! the 36 pairs differed in throughput, by a factor of up to 2, and none in operations by CPU time.
//! With Redis, 7 and 6 of 36 pairs differed. So alternate the runs, A B A B, under the same load.
//!
//! A disturbance that is caused by the program itself is trimmed as well if it is a single one and affects
//! less than a fifth of the run. So compare the high percentiles, too.

mod student_t;

use student_t::{critical_value, two_sided_p};

/// The number of batches in a run; fewer if it has fewer samples.
const BATCHES: usize = 32;

/// The minimum number of samples for a verdict.
const MIN_SAMPLES: usize = 8;

/// The share of batches that is trimmed at each end.
const TRIMMED_SHARE: f64 = 0.2;

/// The correlation between batches above which the correction is unreliable.
const MAX_CORRELATION: f64 = 0.9;

/// The samples of one run, in the order in which they were taken.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Samples {
    /// The compared values, such as throughput or mean latency of an interval. They must not be negative.
    pub value: Vec<f64>,
    /// The weight of each sample: the length of the interval, or its number of operations. A sample with
    /// weight 0 is ignored, whatever its value: an interval without operations has no latency.
    pub weight: Vec<f64>,
}

/// The conditions for reporting a difference.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Criterion {
    /// The probability that two equal runs are reported as different. The confidence interval covers
    /// `1 - alpha`.
    pub alpha: f64,
    /// Half the width of the *noise band* around 1. A ratio within it is never reported as a difference,
    /// however certain it is.
    pub noise: f64,
}

impl Default for Criterion {
    /// `alpha` is 0.005, half of the acceptable error rate, since recorded noise is worse than in theory.
    fn default() -> Self {
        Self {
            alpha: 0.005,
            noise: 0.02,
        }
    }
}

/// The result of [`difference`].
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Difference {
    /// The conclusion.
    pub finding: Finding,
    /// The estimate, if the finding comes from a test. [`Finding::CannotTell`] has none.
    pub estimate: Option<Estimate>,
}

/// An estimate of the second series relative to the first.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Estimate {
    /// The level of the second series divided by that of the first.
    pub ratio: f64,
    /// The lower end of the confidence interval for the ratio.
    pub ci_low: f64,
    /// The upper end of the confidence interval for the ratio.
    pub ci_high: f64,
    /// The probability of a ratio at least this far from 1 if both runs had the same level.
    pub p_value: f64,
    /// The standard error of the logarithm of the ratio. To find a difference of 5 %, it must be about 0.01
    /// or less.
    pub standard_error: f64,
}

/// The conclusion about two runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Finding {
    /// The second is lower: the difference is significant and beyond the noise band.
    Lower,
    /// The second is higher: the difference is significant and beyond the noise band.
    Higher,
    /// The whole confidence interval is within the noise band.
    Similar,
    /// The data neither show nor exclude a difference: the confidence interval extends beyond the noise band.
    Unclear,
    /// The data do not permit a verdict.
    CannotTell(Reason),
}

/// Why the data permit no verdict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Reason {
    /// A series has fewer than 8 samples with a weight.
    TooFewSamples,
    /// A series has different numbers of values and weights.
    LengthMismatch,
    /// A value or weight is negative, infinite or not a number.
    InvalidSample,
    /// The level of a series is 0, so there is no ratio.
    ZeroLevel,
    /// `alpha` is not between 0 and 1, or `noise` not between 0 and infinity.
    InvalidCriterion,
}

/// Compares series `b` with series `a`. The result is deterministic.
#[must_use]
pub fn difference(a: &Samples, b: &Samples, criterion: &Criterion) -> Difference {
    match estimate(a, b, criterion) {
        Ok(estimate) => Difference {
            finding: finding(&estimate, criterion),
            estimate: Some(estimate),
        },
        Err(reason) => Difference {
            finding: Finding::CannotTell(reason),
            estimate: None,
        },
    }
}

/// Compares runs that were taken in turn. Each pair has a level of `a` and the level of `b` measured next to
/// it, so slow changes of the machine affect both. A verdict requires at least 8 pairs.
///
/// This is Student's t-test on the trimmed mean of the log ratios of the pairs.
#[must_use]
pub fn paired_difference(pairs: &[(f64, f64)], criterion: &Criterion) -> Difference {
    match paired_estimate(pairs, criterion) {
        Ok(estimate) => Difference {
            finding: finding(&estimate, criterion),
            estimate: Some(estimate),
        },
        Err(reason) => Difference {
            finding: Finding::CannotTell(reason),
            estimate: None,
        },
    }
}

fn paired_estimate(pairs: &[(f64, f64)], criterion: &Criterion) -> Result<Estimate, Reason> {
    criterion.check()?;
    if pairs.len() < MIN_SAMPLES {
        return Err(Reason::TooFewSamples);
    }

    if pairs.iter().any(|(a, b)| *a == 0.0 || *b == 0.0) {
        return Err(Reason::ZeroLevel);
    }

    let mut log_ratios: Vec<f64> = pairs.iter().map(|(a, b)| (b / a).ln()).collect();
    if !log_ratios.iter().all(|ratio| ratio.is_finite()) {
        return Err(Reason::InvalidSample);
    }

    // The mean leaves out the extreme ratios. Its variance comes from all ratios, after `winsorize` has
    // clamped the extreme ones in place (step 2 of the method).
    let TrimmedMean { mean, count } = winsorize(&mut log_ratios);
    let center = average(&log_ratios);
    let squares: f64 = log_ratios
        .iter()
        .map(|ratio| (ratio - center) * (ratio - center))
        .sum();

    let degrees_of_freedom = count - 1.0;
    // Yuen's estimate of the variance of a trimmed mean.
    let variance = squares / (count * degrees_of_freedom);
    Ok(t_test(mean, variance, degrees_of_freedom, criterion.alpha))
}

/// The mean of the values that remain when the lowest and the highest ones are left out.
struct TrimmedMean {
    mean: f64,
    /// The number of remaining values.
    count: f64,
}

/// Returns the trimmed mean of `values`, and replaces each trimmed value by the nearest remaining one.
fn winsorize(values: &mut [f64]) -> TrimmedMean {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let trimmed_at_each_end = (sorted.len() as f64 * TRIMMED_SHARE) as usize;
    let remaining = &sorted[trimmed_at_each_end..sorted.len() - trimmed_at_each_end];
    let low = remaining[0];
    let high = remaining[remaining.len() - 1];

    for value in values {
        *value = value.clamp(low, high);
    }
    TrimmedMean {
        mean: average(remaining),
        count: remaining.len() as f64,
    }
}

/// Student's t-test for a log ratio, given its estimated variance and the degrees of freedom of that.
fn t_test(log_ratio: f64, variance: f64, degrees_of_freedom: f64, alpha: f64) -> Estimate {
    let standard_error = variance.sqrt();

    // `margin` is half the width of the confidence interval, on the logarithmic scale.
    let (p_value, margin) = if variance == 0.0 {
        // Without any variance, every difference is certain.
        (if log_ratio == 0.0 { 1.0 } else { 0.0 }, 0.0)
    } else {
        (
            two_sided_p(log_ratio / standard_error, degrees_of_freedom),
            critical_value(alpha, degrees_of_freedom) * standard_error,
        )
    };

    Estimate {
        ratio: log_ratio.exp(),
        ci_low: (log_ratio - margin).exp(),
        ci_high: (log_ratio + margin).exp(),
        p_value,
        standard_error,
    }
}

impl Criterion {
    fn check(&self) -> Result<(), Reason> {
        let valid = self.alpha > 0.0 && self.alpha < 1.0 && self.noise >= 0.0 && self.noise.is_finite();
        if valid {
            Ok(())
        } else {
            Err(Reason::InvalidCriterion)
        }
    }
}

fn finding(estimate: &Estimate, criterion: &Criterion) -> Finding {
    let low = 1.0 - criterion.noise;
    let high = 1.0 + criterion.noise;

    let significant = estimate.p_value < criterion.alpha;
    if significant && estimate.ratio < low {
        Finding::Lower
    } else if significant && estimate.ratio > high {
        Finding::Higher
    } else if estimate.ci_low >= low && estimate.ci_high <= high {
        Finding::Similar
    } else {
        Finding::Unclear
    }
}

fn estimate(a: &Samples, b: &Samples, criterion: &Criterion) -> Result<Estimate, Reason> {
    criterion.check()?;
    let a = Level::of(a)?;
    let b = Level::of(b)?;
    let variance = a.variance + b.variance;

    let log_ratio = (b.mean / a.mean).ln();
    if !(log_ratio.is_finite() && variance.is_finite()) {
        return Err(Reason::InvalidSample);
    }

    // The degrees of freedom of the sum of both variances, after Welch and Satterthwaite. Without any
    // variance, `t_test` does not use them.
    let degrees_of_freedom = if variance == 0.0 {
        1.0
    } else {
        let share = a.variance / variance;
        1.0 / (share * share / a.degrees_of_freedom + (1.0 - share) * (1.0 - share) / b.degrees_of_freedom)
    };

    Ok(t_test(log_ratio, variance, degrees_of_freedom, criterion.alpha))
}

/// The level of a series, which is the trimmed mean of its batches, and its uncertainty.
struct Level {
    mean: f64,
    /// The variance of the logarithm of the mean.
    variance: f64,
    /// The degrees of freedom of the variance.
    degrees_of_freedom: f64,
}

impl Level {
    fn of(series: &Samples) -> Result<Self, Reason> {
        let mut batches = batch_means(series)?;
        let batch_count = batches.len();

        let TrimmedMean {
            mean,
            count: remaining_count,
        } = winsorize(&mut batches);
        if mean == 0.0 {
            return Err(Reason::ZeroLevel);
        }

        // `winsorize` has clamped the extreme batches in place, so the variance is the winsorized one (step
        // 2).
        let center = average(&batches);
        // Deviations relative to the mean, whose variance approximates that of the logarithm.
        let deviations: Vec<f64> = batches.iter().map(|batch| (batch - center) / mean).collect();
        let squares: f64 = deviations.iter().map(|d| d * d).sum();
        let neighbour_products: f64 = deviations.array_windows().map(|[one, next]| one * next).sum();

        // Step 3 of the method: the lag-1 autocorrelation, corrected for its bias, widens the variance.
        let correlation = if squares > 0.0 {
            neighbour_products / squares + 1.0 / batch_count as f64
        } else {
            0.0
        };

        let correlation = correlation.clamp(0.0, MAX_CORRELATION);
        let variance_factor = (1.0 + correlation) / (1.0 - correlation);

        Ok(Self {
            mean,
            // Yuen's estimate, as in `paired_estimate`, times the factor of step 3.
            variance: squares / (remaining_count * (remaining_count - 1.0)) * variance_factor,
            degrees_of_freedom: ((remaining_count - 1.0) / variance_factor).max(1.0),
        })
    }
}

/// Weighted means of consecutive samples, with nearly the same number of samples in each.
fn batch_means(series: &Samples) -> Result<Vec<f64>, Reason> {
    if series.value.len() != series.weight.len() {
        return Err(Reason::LengthMismatch);
    }

    let samples = series
        .value
        .iter()
        .zip(&series.weight)
        .filter(|&(_, &weight)| weight != 0.0);

    let samples: Vec<(f64, f64)> = samples.map(|(&value, &weight)| (value, weight)).collect();
    let is_valid = |x: f64| x.is_finite() && x >= 0.0;

    if !samples
        .iter()
        .all(|&(value, weight)| is_valid(value) && is_valid(weight))
    {
        return Err(Reason::InvalidSample);
    }

    if samples.len() < MIN_SAMPLES {
        return Err(Reason::TooFewSamples);
    }

    let count = samples.len().min(BATCHES);
    let first_sample_of = |batch: usize| batch * samples.len() / count;

    let means: Vec<f64> = (0..count)
        .map(|batch| {
            let samples = &samples[first_sample_of(batch)..first_sample_of(batch + 1)];
            let total: f64 = samples.iter().map(|(_, weight)| weight).sum();
            samples.iter().map(|(value, weight)| value * weight).sum::<f64>() / total
        })
        .collect();

    // The sums of huge values may overflow.
    if means.iter().all(|mean| mean.is_finite()) {
        Ok(means)
    } else {
        Err(Reason::InvalidSample)
    }
}

fn average(values: &[f64]) -> f64 {
    values.iter().sum::<f64>() / values.len() as f64
}
