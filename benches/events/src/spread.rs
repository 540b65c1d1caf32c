use std::fmt;

use bench::__private::format::quantity;

/// The minimum, median and maximum of several rounds.
#[derive(Clone, Copy, Debug)]
pub struct Spread {
    /// The minimum.
    pub low: f64,
    /// The median.
    pub median: f64,
    /// The maximum.
    pub high: f64,
}

impl Spread {
    /// The spread of `values`, which must not be empty.
    #[must_use]
    pub fn of(values: &[f64]) -> Self {
        let mut values = values.to_vec();
        values.sort_unstable_by(f64::total_cmp);
        Self {
            low: values[0],
            median: values[values.len() / 2],
            high: values[values.len() - 1],
        }
    }

    /// The spread of the ratio of `values` to `others`, calculated for each round, because the noise of a round affects both.
    #[must_use]
    pub fn ratio(values: &[f64], others: &[f64]) -> Self {
        let ratios: Vec<f64> = values
            .iter()
            .zip(others)
            .map(|(value, other)| value / other)
            .collect();
        Self::of(&ratios)
    }
}

/// Displays the median with three digits, followed by the range in brackets.
impl fmt::Display for Spread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { low, median, high } = *self;
        write!(
            f,
            "{} ({} to {})",
            quantity(median),
            quantity(low),
            quantity(high)
        )
    }
}
