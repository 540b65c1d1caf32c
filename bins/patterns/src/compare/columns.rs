//! The columns of figures in the table of a comparison, which the terminal and the HTML page share.
//!
//! A [`Row`] is one choice of a pattern on one backend. It runs once in each *round*, and its [`Figures`] are
//! the medians over the rounds. A *measure* is a number that a report lists by an id, such as `hit_rate`.

use bench::format::{bytes, grouped, nanos, quantity};

use super::{
    pattern::Unit,
    results::{Comparison, Figures, Row, SERVER_MEMORY},
};

/// A column with a number for each row.
pub(super) struct Column {
    pub(super) heading: String,
    /// What the number means, for the legend.
    pub(super) about: &'static str,
    pub(super) figure: Figure,
    unit: Unit,
}

/// Which number of a row a column shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Figure {
    Throughput,
    /// Half of the range of the rounds' throughput, as a share of the median.
    Noise,
    P50,
    P99,
    /// The number of units in a call.
    Batch,
    ErrorRate,
    /// The measure with this id.
    Measure(&'static str),
}

impl Column {
    /// The columns in which at least one row of the comparison has a number.
    pub(super) fn all_of(comparison: &Comparison) -> Vec<Self> {
        // The first row with results says what the pattern counts, such as `decisions`.
        let figures = comparison.rows.iter().find_map(Row::figures);
        let unit_name = figures.map_or("requests", |figures| &figures.unit);

        let mut columns = vec![
            Self::new(
                &format!("{unit_name}/s"),
                Figure::Throughput,
                Unit::PerSecond,
                "throughput at full load",
            ),
            Self::new(
                "+/-",
                Figure::Noise,
                Unit::Share,
                "how much the rounds differ in throughput; smaller differences between rows are noise",
            ),
            Self::new(
                "batch",
                Figure::Batch,
                Unit::Count,
                "how many are sent in one call; the latency is that of the whole call",
            ),
            Self::new(
                "p50",
                Figure::P50,
                Unit::Nanoseconds,
                "median latency of a call at full load",
            ),
            Self::new(
                "p99",
                Figure::P99,
                Unit::Nanoseconds,
                "99 of 100 calls took no longer",
            ),
            Self::new(
                "client memory",
                Figure::Measure("client_memory"),
                Unit::Bytes,
                "peak memory of the process, with the load generator and its checks",
            ),
            Self::new(
                "server memory",
                Figure::Measure(SERVER_MEMORY),
                Unit::Bytes,
                "memory in use on all Redis nodes after the first round",
            ),
            Self::new(
                "errors",
                Figure::ErrorRate,
                Unit::Share,
                "calls that failed, in the worst round; the throughput counts them, too",
            ),
        ];

        for measure in comparison.definition.measures {
            let figure = Figure::Measure(measure.id);
            columns.push(Self::new(measure.heading, figure, measure.unit, measure.about));
        }

        columns.retain(|column| comparison.rows.iter().any(|row| column.value(row).is_some()));
        columns
    }

    fn new(heading: &str, figure: Figure, unit: Unit, about: &'static str) -> Self {
        Self {
            heading: heading.to_owned(),
            about,
            figure,
            unit,
        }
    }

    /// The number of a row; `None` if it has none, or none worth a column.
    pub(super) fn value(&self, row: &Row) -> Option<f64> {
        let figures = row.figures()?;
        match self.figure {
            Figure::Throughput => Some(figures.per_s),
            Figure::Noise => noise(figures),
            Figure::P50 => figures.p50_ns,
            Figure::P99 => figures.p99_ns,
            Figure::Batch => (figures.batch > 1).then_some(figures.batch as f64),
            Figure::ErrorRate => (figures.error_rate > 0.0).then_some(figures.error_rate),
            Figure::Measure(id) => figures.measures.get(id).copied(),
        }
    }

    /// The text of a row's cell.
    pub(super) fn cell(&self, row: &Row) -> String {
        match self.value(row) {
            Some(noise) if self.figure == Figure::Noise => format!("{:.0} %", 100.0 * noise),
            Some(value) => self.format(value),
            None => "-".to_owned(),
        }
    }

    /// Formats a number in the unit of this column.
    pub(super) fn format(&self, value: f64) -> String {
        match self.unit {
            Unit::Count => grouped(value.round() as u64),
            Unit::PerSecond => quantity(value),
            Unit::Share => percent(value),
            Unit::Bytes => bytes(value as u64),
            Unit::Nanoseconds => nanos(value),
            Unit::Seconds => nanos(value * 1e9),
        }
    }
}

/// See [`Figure::Noise`]. A single round has none.
fn noise(figures: &Figures) -> Option<f64> {
    let half_range = (figures.max_per_s - figures.min_per_s) / 2.0;
    (figures.rounds > 1 && figures.per_s > 0.0).then(|| half_range / figures.per_s)
}

/// A share in percent. One below 1 % keeps two significant digits, so that a rare event does not show as 0.
fn percent(share: f64) -> String {
    let percent = 100.0 * share;
    let decimals = match percent {
        ..=0.0 => 0,
        1.0.. => 1,
        _ => {
            // 0.0082 has its first significant digit in the third decimal place.
            let first_significant_place = -percent.log10().floor() as usize;
            first_significant_place + 1
        }
    };

    format!("{percent:.decimals$} %")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_share_is_not_rounded_to_zero() {
        assert_eq!(
            [0.0, 0.000_015_3, 0.008_2, 0.75].map(percent),
            ["0 %", "0.0015 %", "0.82 %", "75.0 %"]
        );
    }
}
