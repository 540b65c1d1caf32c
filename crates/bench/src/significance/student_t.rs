//! Student's t distribution, for the test of significance: p-values and critical values.
//!
//! Both come from the incomplete beta function. The names `a`, `b`, `m` and `x` are those of its formulas.

use std::f64::consts::PI;

/// The probability that the absolute value of t, with `freedom` degrees of freedom, is at least `t`.
pub(super) fn two_sided_p(t: f64, freedom: f64) -> f64 {
    regularized_beta(freedom / 2.0, 0.5, freedom / (freedom + t * t))
}

/// The `t` whose [`two_sided_p`] is `alpha`.
pub(super) fn critical_value(alpha: f64, freedom: f64) -> f64 {
    // The probability falls as `t` grows. First find an upper bound by doubling.
    let mut high = 1.0;
    while two_sided_p(high, freedom) > alpha && high < f64::MAX / 4.0 {
        high *= 2.0;
    }

    let mut low = 0.0;
    // Bisect until about the last digit.
    for _ in 0..50 {
        let middle = f64::midpoint(low, high);
        if two_sided_p(middle, freedom) > alpha {
            low = middle;
        } else {
            high = middle;
        }
    }

    high
}

/// The regularized incomplete beta function, computed by the continued fraction of the NIST Handbook of
/// Mathematical Functions, 8.17.22, on the side where it converges quickly.
fn regularized_beta(a: f64, b: f64, x: f64) -> f64 {
    if x <= 0.0 {
        return 0.0;
    }

    if x >= 1.0 {
        return 1.0;
    }

    if x > (a + 1.0) / (a + b + 2.0) {
        // The fraction converges slowly here, so use the symmetry of the function.
        return 1.0 - regularized_beta(b, a, 1.0 - x);
    }

    // The logarithm of `x^a * (1 - x)^b / beta(a, b)`.
    let log_factor = a * x.ln() + b * (-x).ln_1p() + ln_gamma(a + b) - ln_gamma(a) - ln_gamma(b);
    log_factor.exp() / (a * continued_fraction(a, b, x))
}

/// Evaluates `1 + d1 / (1 + d2 / (1 + ..))` by Lentz's method.
fn continued_fraction(a: f64, b: f64, x: f64) -> f64 {
    /// Replaces a zero that would be divided by.
    const TINY: f64 = 1e-300;

    // Each step multiplies `value` by the ratio of successive numerators, and by the inverse ratio of
    // successive denominators.
    let mut value = 1.0;
    let mut numerator_ratio = 1.0;
    let mut denominator_ratio = 0.0;

    // The loop ends when a step no longer changes the value. The bound only guarantees an end.
    for i in 1..1000 {
        // `term` is `d1`, `d2` and so on. The even ones and the odd ones have different formulas.
        let m = f64::from(i / 2);
        let term = if i % 2 == 0 {
            m * (b - m) * x / ((a + 2.0 * m - 1.0) * (a + 2.0 * m))
        } else {
            -(a + m) * (a + b + m) * x / ((a + 2.0 * m) * (a + 2.0 * m + 1.0))
        };

        denominator_ratio = 1.0 + term * denominator_ratio;
        denominator_ratio = if denominator_ratio == 0.0 {
            1.0 / TINY
        } else {
            1.0 / denominator_ratio
        };
        numerator_ratio = 1.0 + term / numerator_ratio;

        if numerator_ratio == 0.0 {
            numerator_ratio = TINY;
        }

        let factor = numerator_ratio * denominator_ratio;
        value *= factor;
        if (factor - 1.0).abs() < 1e-15 {
            break;
        }
    }

    value
}

/// The logarithm of the gamma function of a positive number. It uses `gamma(x + 1) = x * gamma(x)` to
/// increase the argument until Stirling's series is exact.
fn ln_gamma(x: f64) -> f64 {
    let mut log_of_factors = 0.0;
    let mut x = x;
    while x < 10.0 {
        log_of_factors += x.ln();
        x += 1.0;
    }

    let inverse = 1.0 / x;
    let square = inverse * inverse;
    let series = inverse * (1.0 / 12.0 - square * (1.0 / 360.0 - square * (1.0 / 1260.0 - square / 1680.0)));
    (x - 0.5) * x.ln() - x + 0.5 * (2.0 * PI).ln() + series - log_of_factors
}

#[cfg(test)]
mod tests {
    use super::{critical_value, two_sided_p};

    /// Values of the usual printed tables.
    #[test]
    fn critical_values_are_those_of_the_tables() {
        for (alpha, freedom, expected) in [
            (0.05, 1.0, 12.706_205),
            (0.05, 5.0, 2.570_582),
            (0.01, 2.0, 9.924_843),
            (0.01, 10.0, 3.169_273),
            (0.01, 30.0, 2.749_996),
            (0.001, 7.0, 5.407_883),
            (0.05, 1e6, 1.959_966),
        ] {
            let found = critical_value(alpha, freedom);
            assert!(
                (found - expected).abs() < 2e-6,
                "alpha {alpha}, freedom {freedom}: {found}"
            );
        }
    }

    #[test]
    fn the_p_value_is_one_at_zero_and_falls_to_zero() {
        for freedom in [1.0, 2.5, 19.0, 1e4] {
            assert!((two_sided_p(0.0, freedom) - 1.0).abs() < 1e-12);
            assert!((two_sided_p(1.0, freedom) - two_sided_p(-1.0, freedom)).abs() < 1e-15);
            assert!(two_sided_p(1e200, freedom) < 1e-12);
            assert!((1..100).all(|t| {
                let t = f64::from(t) / 10.0;
                two_sided_p(t, freedom) > two_sided_p(t + 0.1, freedom)
            }));
        }

        // With one degree of freedom, this is the Cauchy distribution.
        assert!((two_sided_p(1.0, 1.0) - 0.5).abs() < 1e-12);
    }
}
