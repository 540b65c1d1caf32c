//! The columns of figures in the table of a comparison, which the terminal and the HTML page share.
//!
//! A [`Row`] is one choice of a pattern on one backend. It runs once in each *round*, and its [`Figures`] are
//! the medians over the rounds. A *measure* is a number that a report lists by an id, such as `hit_rate`.

use bench::__private::format::{bytes, grouped, nanos, quantity};

use super::{
    backend::Kind,
    durability,
    pattern::Unit,
    results::{Comparison, Figures, Row, SERVER_MEMORY_ADDED},
    slo::Goal,
};

const MISSING: &str = "-";

/// A column with a figure for each row.
pub(super) struct Column {
    pub(super) heading: String,
    /// What the figure means, for the legend.
    pub(super) about: String,
    pub(super) figure: Figure,
    pub(super) unit: Unit,
}

/// Which figure of a row a column shows.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Figure {
    Throughput,
    /// Half of the range of the rounds' throughput, as a share of the median.
    Noise,
    /// The number of units in a call.
    Batch,
    FullLoadP50,
    FullLoadP99,
    EqualRateP50,
    EqualRateP99,
    /// The highest rate that meets the goal.
    SloRate,
    /// The latency at that rate.
    SloLatency,
    FailureRate,
    /// Whether the row kept up with `--rate`. It is a word, and has no [value](Column::value).
    RateSustained,
    /// What the writes survive. It is a word, and has no [value](Column::value).
    Survives,
    /// The measure with this id.
    Measure(&'static str),
}

impl Column {
    /// The columns in which at least one row of the comparison has a figure.
    pub(super) fn all_of(comparison: &Comparison) -> Vec<Self> {
        let mut columns = match &comparison.slo {
            Some(goal) => Self::of_goal(goal, comparison.unit()),
            None => Self::of_speed(comparison),
        };

        columns.extend([
            Self::new(
                "rate sustained",
                Figure::RateSustained,
                Unit::Count,
                "whether most rounds kept up with --rate; if not, the latencies include the backlog",
            ),
            Self::new(
                "errors",
                Figure::FailureRate,
                Unit::Share,
                "work that failed at full load, in the worst round; the throughput does not count it",
            ),
            Self::new(
                "client memory",
                Figure::Measure("client_memory"),
                Unit::Bytes,
                "peak memory of the process, with the load generator and its checks",
            ),
            Self::new(
                "server memory",
                Figure::Measure(SERVER_MEMORY_ADDED),
                Unit::Bytes,
                "memory that the first run added on all Redis nodes",
            ),
        ]);

        for measure in comparison.definition.measures {
            let figure = Figure::Measure(measure.id);
            columns.push(Self::new(measure.heading, figure, measure.unit, measure.about));
        }

        if comparison.rows.iter().any(|row| row.kind != Kind::Memory) {
            columns.push(Self::new(
                "writes survive",
                Figure::Survives,
                Unit::Count,
                "nothing; the exit of the client process; a restart of the server, too; or a power cut, too",
            ));
        }

        columns.retain(|column| comparison.rows.iter().any(|row| column.cell(row) != MISSING));
        columns
    }

    fn of_speed(comparison: &Comparison) -> Vec<Self> {
        let (p50, p99, load) = match comparison.equal_rate() {
            Some(rate) => (
                Figure::EqualRateP50,
                Figure::EqualRateP99,
                format!("while each row is offered {}/s", quantity(rate)),
            ),
            None if comparison.vary.is_some() => (
                Figure::FullLoadP50,
                Figure::FullLoadP99,
                "in the same runs as the throughput".to_owned(),
            ),
            None => (
                Figure::FullLoadP50,
                Figure::FullLoadP99,
                "at full load".to_owned(),
            ),
        };

        let mut columns = vec![
            Self::new(
                &format!("{}/s", comparison.unit()),
                Figure::Throughput,
                Unit::PerSecond,
                "work completed a second, with the clock running until the backlog is drained",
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
                p50,
                Unit::Nanoseconds,
                &format!("median time until the work took effect, {load}"),
            ),
            Self::new("p99", p99, Unit::Nanoseconds, "99 of 100 took no longer"),
        ];

        let rows = &comparison.rows;
        if let Some(vary) = &comparison.vary {
            // The values of `--vary batch` have a column already.
            columns.retain(|column| column.heading != vary.flag);
        } else if rows.len() > 1 && rows.iter().any(|row| row.kind != Kind::Memory) {
            // At full load, the latency of a server is the length of a queue. Beside another row it would mislead.
            columns.retain(|column| !matches!(column.figure, Figure::FullLoadP50 | Figure::FullLoadP99));
        }
        columns
    }

    fn of_goal(goal: &Goal, unit: &str) -> Vec<Self> {
        vec![
            Self::new(
                &format!("highest {unit}/s"),
                Figure::SloRate,
                Unit::PerSecond,
                &format!("the highest rate whose work was completed with {}", goal.text),
            ),
            Self::new(
                &format!("its {}", goal.percentile),
                Figure::SloLatency,
                Unit::Nanoseconds,
                "the time from when work was due until it took effect, at that rate",
            ),
            Self::new(
                &format!("full-load {unit}/s"),
                Figure::Throughput,
                Unit::PerSecond,
                "work completed a second without regard to the latency",
            ),
        ]
    }

    fn new(heading: &str, figure: Figure, unit: Unit, about: &str) -> Self {
        Self {
            heading: heading.to_owned(),
            about: about.to_owned(),
            figure,
            unit,
        }
    }

    /// The number of a row; `None` if it has none, or none worth a column.
    pub(super) fn value(&self, row: &Row) -> Option<f64> {
        let figures = row.figures()?;
        match self.figure {
            Figure::Throughput => Some(figures.completed.per_s),
            Figure::Noise => noise(figures),
            Figure::Batch => (figures.batch > 1).then_some(figures.batch as f64),
            Figure::FullLoadP50 => figures.completed.p50_ns,
            Figure::FullLoadP99 => figures.completed.p99_ns,
            Figure::EqualRateP50 => figures.at_equal_rate.as_ref()?.p50_ns,
            Figure::EqualRateP99 => figures.at_equal_rate.as_ref()?.p99_ns,
            Figure::SloRate => row.sweep()?.highest_per_s,
            Figure::SloLatency => row.sweep()?.best()?.latency_ns,
            Figure::FailureRate => Some(figures.completed.failure_rate),
            Figure::RateSustained | Figure::Survives => None,
            Figure::Measure(id) => figures.measures.get(id).copied(),
        }
    }

    /// The text of a row's cell.
    pub(super) fn cell(&self, row: &Row) -> String {
        match (self.figure, self.value(row), &row.durability) {
            (Figure::Survives, _, Some(durability)) => durability::short_name(durability.survives).to_owned(),
            (Figure::RateSustained, ..) if row.rate_sustained() == Some(true) => "yes".to_owned(),
            (Figure::RateSustained, ..) if row.rate_sustained() == Some(false) => "NO".to_owned(),
            (Figure::SloRate, None, _) if row.sweep().is_some_and(|sweep| sweep.is_complete) => {
                "none".to_owned()
            }
            (Figure::Noise, Some(noise), _) => format!("{:.0} %", 100.0 * noise),
            (_, Some(value), _) => self.format(value),
            (_, None, _) => MISSING.to_owned(),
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
    let work = &figures.completed;
    let half_range = (work.max_per_s - work.min_per_s) / 2.0;
    (figures.rounds > 1 && work.per_s > 0.0).then(|| half_range / work.per_s)
}

/// A share in percent. One below 1 % keeps two significant digits, so that a rare event does not show as 0.
pub(super) fn percent(share: f64) -> String {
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
