//! Compares two reports or two series of reports, to find out whether the performance changed.
//!
//! Side `a` is the baseline, and side `b` is compared with it. Each *measure*, such as throughput, is tested
//! for a difference (`significance.rs`), but only one of them decides the verdict. The *level* of a side is
//! its mean in a measure. The *noise band* is the range of ratios around 1 that never count as a difference.
//!
//! In an open loop, operations start at planned times, whether or not earlier ones have ended. Only the
//! reports of such runs have `response` times.

use std::{
    fmt::{self, Display, Formatter},
    iter::zip,
    ops::RangeInclusive,
};

use crate::{
    ExitStatus, Report, Unit,
    format::{nanos, quantity},
    significance::{
        Criterion, Difference, Estimate, Finding, Reason, Samples, difference, paired_difference,
    },
};

/// The result of comparing a second set of runs with a first.
#[derive(Clone, Debug)]
pub struct Comparison {
    /// Differences in machine, version or flags that may explain a change.
    pub caveats: Vec<String>,
    /// The measures that were tested.
    pub measures: Vec<MeasureResult>,
    /// Percentiles of the whole runs, from the first report of each side. They are shown, but not tested.
    pub percentiles: Vec<Percentile>,
    criterion: Criterion,
    has_a_failed: bool,
    has_b_failed: bool,
}

/// One measure, compared between both sides.
#[derive(Clone, Debug)]
pub struct MeasureResult {
    /// What was measured.
    pub measure: Measure,
    /// The result of the test.
    pub difference: Difference,
    /// Whether the verdict depends on this measure. Only one measure decides, since each additional test is
    /// another chance for a false result.
    pub decides: bool,
}

/// A measure that can be tested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Measure {
    /// Operations a second.
    Throughput,
    /// Operations per second of CPU time of this process.
    ByCpuTime,
    /// Mean latency: response time in an open loop, otherwise service time.
    Latency,
}

/// A percentile of both sides.
#[derive(Clone, Copy, Debug)]
pub struct Percentile {
    /// From 0 to 1.
    pub quantile: f64,
    /// The latencies of the first and the second side, in nanoseconds.
    pub ns: [u64; 2],
}

/// With at least this many runs on each side, each pair of runs is one sample. Only such samples include the
/// variation between runs.
const MIN_RUNS_FOR_PAIRING: usize = 8;

/// Runs of equal programs on a shared machine differ by a factor of up to 2. A factor of this size is a
/// difference even where the samples are too few, or too uneven, for a test.
const OBVIOUS_FACTOR: f64 = 5.0;

/// The slower side must have run for this many seconds for [`OBVIOUS_FACTOR`] to apply: a shorter run can be
/// slowed down as much by one turn of another process.
const OBVIOUS_MIN_SECONDS: f64 = 0.05;

/// Prepares `reports` for a [`Comparison`] of what their users count: the series of each then counts its
/// completed work instead of operations, so that runs with different batch sizes are comparable.
///
/// If they complete different units, all count the work of their calls. If one of them names no unit, as
/// those of version 0.1.0, all keep counting operations. Returns the unit, too.
#[must_use]
pub fn in_common_unit(reports: Vec<Report>) -> (Vec<Report>, String) {
    let operations = Unit::OPERATIONS.name();

    let completed_units = distinct(reports.iter().map(|report| &report.completed.unit));
    let work_units = distinct(reports.iter().map(|report| &report.work.unit));
    let (unit, per_operation): (_, fn(&Report) -> f64) = if completed_units.len() == 1 {
        (completed_units.concat(), completed_per_operation)
    } else if work_units.contains(&operations) {
        (operations.to_owned(), |_| 1.0)
    } else {
        (work_units.join(" and "), Report::work_per_operation)
    };

    let convert = |mut report: Report| {
        let factor = per_operation(&report);
        for count in &mut report.series.operations {
            *count = (*count as f64 * factor).round() as u64;
        }
        report
    };
    (reports.into_iter().map(convert).collect(), unit)
}

fn distinct<'a>(units: impl Iterator<Item = &'a String>) -> Vec<&'a str> {
    let mut units: Vec<&str> = units.map(String::as_str).collect();
    units.sort_unstable();
    units.dedup();
    units
}

/// The ratio of the completed work to the operations, each a second. It accounts for failures, and for the
/// time of the drain, which the series do not cover.
fn completed_per_operation(report: &Report) -> f64 {
    if report.summary.ops_per_s > 0.0 {
        report.completed.per_s / report.summary.ops_per_s
    } else {
        report.work_per_operation()
    }
}

impl Comparison {
    /// Compares `b` with `a`. Run the two in turn for the best result.
    ///
    /// The samples are the intervals within the runs. With eight or more runs on each side, they are the
    /// pairs of runs.
    #[must_use]
    pub fn new(a: &[Report], b: &[Report], criterion: Criterion) -> Self {
        let deciding = deciding_measure(a, b);
        let is_open_loop = has_open_loop(a, b);

        let mut measures = Vec::new();
        for measure in Measure::ALL {
            // In an open loop, the plan determines the throughput.
            if is_open_loop && measure == Measure::Throughput {
                continue;
            }

            measures.push(MeasureResult {
                measure,
                difference: measure.difference(a, b, &criterion),
                decides: measure == deciding,
            });
        }

        Self {
            caveats: caveats(a, b),
            measures,
            percentiles: percentiles(a.first(), b.first()),
            criterion,
            has_a_failed: a.iter().any(has_failed),
            has_b_failed: b.iter().any(has_failed),
        }
    }

    /// Returns `Regression` if the second side is worse in the deciding measure, otherwise `Ok`.
    ///
    /// The speed of a run that failed or broke an invariant means nothing, since refusals are fast. Such a run
    /// is a regression on the second side, and no baseline on the first.
    #[must_use]
    pub fn status(&self) -> ExitStatus {
        let is_worse = self
            .measures
            .iter()
            .any(|result| result.decides && result.verdict() == Verdict::Worse);

        if self.has_b_failed || (is_worse && !self.has_a_failed) {
            ExitStatus::Regression
        } else {
            ExitStatus::Ok
        }
    }
}

fn has_failed(report: &Report) -> bool {
    [ExitStatus::Failed.code(), ExitStatus::Invariant.code()].contains(&report.verdict.exit_code)
}

/// Operations by CPU time decide if the operations of both sides only compute, since this measure varies
/// least on a shared machine. Otherwise throughput decides, and in an open loop latency.
fn deciding_measure(a: &[Report], b: &[Report]) -> Measure {
    if has_open_loop(a, b) {
        Measure::Latency
    } else if is_cpu_bound(a) && is_cpu_bound(b) {
        Measure::ByCpuTime
    } else {
        Measure::Throughput
    }
}

fn has_open_loop(a: &[Report], b: &[Report]) -> bool {
    a.iter().chain(b).any(|report| report.response.is_some())
}

/// Whether the runs used more than half of the CPU time that their workers could have used.
fn is_cpu_bound(reports: &[Report]) -> bool {
    let mut used = 0.0;
    let mut available = 0.0;
    for Report { summary, machine, .. } in reports {
        used += summary.cpu_s;
        available += summary.elapsed_s * summary.concurrency.min(machine.cpus) as f64;
    }

    used > 0.5 * available
}

impl Measure {
    const ALL: [Self; 3] = [Self::ByCpuTime, Self::Throughput, Self::Latency];

    /// Whether a higher value is better.
    const fn is_higher_better(self) -> bool {
        !matches!(self, Self::Latency)
    }

    /// Tests this measure. If the test cannot decide but the levels are obviously apart, that is the finding.
    fn difference(self, a: &[Report], b: &[Report], criterion: &Criterion) -> Difference {
        let tested = self.test(a, b, criterion);
        let is_undecided = matches!(
            tested.finding,
            Finding::Unclear | Finding::CannotTell(Reason::TooFewSamples | Reason::ZeroLevel)
        );

        match self.obvious_finding(a, b, criterion) {
            Some(finding) if is_undecided => Difference {
                finding,
                estimate: None,
            },
            _ => tested,
        }
    }

    /// The finding if the levels are [`OBVIOUS_FACTOR`] apart, and beyond the noise band. Otherwise `None`.
    fn obvious_finding(self, a: &[Report], b: &[Report], criterion: &Criterion) -> Option<Finding> {
        let ratio = self.mean(b)? / self.mean(a)?;
        let is_beyond_noise = (ratio - 1.0).abs() > criterion.noise;
        let is_higher = ratio > 1.0;

        let is_b_faster = is_higher == self.is_higher_better();
        let slower_side = if is_b_faster { a } else { b };
        let slower_seconds: f64 = slower_side.iter().map(|report| report.summary.elapsed_s).sum();

        let factor = ratio.max(1.0 / ratio);
        let is_obvious = factor >= OBVIOUS_FACTOR && slower_seconds >= OBVIOUS_MIN_SECONDS;
        if !is_obvious || !is_beyond_noise {
            return None;
        }

        Some(if is_higher {
            Finding::Higher
        } else {
            Finding::Lower
        })
    }

    /// Runs the statistical test: on the intervals of all runs, or on pairs of runs if there are enough of
    /// them.
    fn test(self, a: &[Report], b: &[Report], criterion: &Criterion) -> Difference {
        if a.len().min(b.len()) < MIN_RUNS_FOR_PAIRING {
            return difference(&self.samples(a), &self.samples(b), criterion);
        }
        let mean = |report| self.mean(std::slice::from_ref(report)).unwrap_or(0.0);
        let pairs: Vec<(f64, f64)> = a.iter().zip(b).map(|(a, b)| (mean(a), mean(b))).collect();
        paired_difference(&pairs, criterion)
    }

    fn samples(self, reports: &[Report]) -> Samples {
        let (value, weight) = reports.iter().flat_map(|report| self.intervals(report)).unzip();
        Samples { value, weight }
    }

    /// The value and the weight of each interval of a run. The weight is the divisor of the value: seconds,
    /// seconds of CPU time, or operations.
    fn intervals(self, report: &Report) -> Vec<(f64, f64)> {
        let series = &report.series;
        let operations = series.operations.iter().map(|count| *count as f64);

        match self {
            Self::Throughput => weighted_rates(operations, &series.seconds),
            Self::ByCpuTime => weighted_rates(operations, &series.cpu_s),
            Self::Latency => series.mean_ns.iter().copied().zip(operations).collect(),
        }
    }

    /// The weighted mean over all intervals of `reports`; `None` if nothing was measured.
    fn mean(self, reports: &[Report]) -> Option<f64> {
        let samples = self.samples(reports);
        let weighted_sum: f64 = zip(&samples.value, &samples.weight)
            .map(|(value, weight)| value * weight)
            .sum();
        let total_weight: f64 = samples.weight.iter().sum();

        (total_weight > 0.0).then(|| weighted_sum / total_weight)
    }
}

/// The operations per second of each interval, with its seconds as the weight.
fn weighted_rates(operations: impl Iterator<Item = f64>, seconds: &[f64]) -> Vec<(f64, f64)> {
    let mut rates = Vec::new();
    for (count, &seconds) in operations.zip(seconds) {
        if seconds > 0.0 {
            rates.push((count / seconds, seconds));
        } else {
            // An interval without time has no rate, and gets no weight.
            rates.push((0.0, 0.0));
        }
    }
    rates
}

/// The meaning of a difference for a user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// A significant improvement beyond the noise band.
    Better,
    /// A significant deterioration beyond the noise band.
    Worse,
    /// No difference beyond the noise band.
    Same,
    /// The data show neither a difference nor its absence.
    Unclear,
}

impl MeasureResult {
    /// The meaning of the difference for a user.
    #[must_use]
    pub fn verdict(&self) -> Verdict {
        let is_higher_better = self.measure.is_higher_better();
        match self.difference.finding {
            Finding::Higher if is_higher_better => Verdict::Better,
            Finding::Lower if !is_higher_better => Verdict::Better,
            Finding::Higher | Finding::Lower => Verdict::Worse,
            Finding::Similar => Verdict::Same,
            Finding::Unclear | Finding::CannotTell(_) => Verdict::Unclear,
        }
    }
}

/// The percentiles that both reports have.
fn percentiles(a: Option<&Report>, b: Option<&Report>) -> Vec<Percentile> {
    let (Some(a), Some(b)) = (a.and_then(Report::latency), b.and_then(Report::latency)) else {
        return Vec::new();
    };

    let mut percentiles = Vec::new();
    for quantile in [0.5, 0.9, 0.99, 0.999, 0.9999] {
        if let (Some(a_ns), Some(b_ns)) = (a.at(quantile), b.at(quantile)) {
            percentiles.push(Percentile {
                quantile,
                ns: [a_ns, b_ns],
            });
        }
    }
    percentiles
}

/// Lists the differences in machine, version and flags.
fn caveats(a: &[Report], b: &[Report]) -> Vec<String> {
    let mut caveats = Vec::new();
    let Some(first) = a.first() else { return caveats };

    let mut note_if_different = |name: &str, left: &str, right: &str| {
        let caveat = format!("{name} differs: {left} and {right}");
        if left != right && !caveats.contains(&caveat) {
            caveats.push(caveat);
        }
    };

    for other in a.iter().chain(b) {
        note_if_different("benchmark", &first.benchmark, &other.benchmark);
        note_if_different("version", &first.version, &other.version);

        note_if_different("machine", &describe_machine(first), &describe_machine(other));

        for flag in first.config.keys().chain(other.config.keys()) {
            if flag == "requests"
                && let (Some(left), Some(right)) = (requested(first), requested(other))
            {
                if left.end() < right.start() || right.end() < left.start() {
                    note_if_different(flag, &left.end().to_string(), &right.end().to_string());
                }
            } else {
                note_if_different(flag, flag_value(first, flag), flag_value(other, flag));
            }
        }

        // A run that did not end well is noted, even if all runs ended in the same way.
        if other.verdict.exit_code != 0 {
            note_if_different("verdict", "ok", &other.verdict.text);
        }
    }

    caveats
}

/// The values of `--requests` that lead to this run; `None` if it was limited by time. The `requests` of a
/// report count operations, so in a run with a `batch`, the flag was rounded up to whole batches.
fn requested(report: &Report) -> Option<RangeInclusive<u64>> {
    let operations: u64 = flag_value(report, "requests").parse().ok()?;
    let batch = flag_value(report, "batch").parse::<u64>().unwrap_or(1).max(1);

    let most = operations.saturating_mul(batch);
    Some(most.saturating_sub(batch - 1)..=most)
}

fn describe_machine(report: &Report) -> String {
    let machine = &report.machine;
    let cpu = machine.cpu.as_deref().unwrap_or("unknown CPU");
    format!("{} with {} x {cpu}", machine.os, machine.cpus)
}

fn flag_value<'a>(report: &'a Report, flag: &str) -> &'a str {
    report.config.get(flag).map_or("not set", String::as_str)
}

/// Displays a comparison together with the reports that it came from.
#[derive(Debug)]
pub struct Shown<'a> {
    comparison: &'a Comparison,
    a: &'a [Report],
    b: &'a [Report],
}

impl Comparison {
    /// Displays the comparison as text, with the levels of both sides.
    #[must_use]
    pub const fn show<'a>(&'a self, a: &'a [Report], b: &'a [Report]) -> Shown<'a> {
        Shown {
            comparison: self,
            a,
            b,
        }
    }
}

impl Display for Shown<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        for caveat in &self.comparison.caveats {
            writeln!(f, "note: {caveat}")?;
        }

        let confidence = 100.0 * (1.0 - self.comparison.criterion.alpha);
        writeln!(
            f,
            "  {:<28}{:>12}{:>12}{:>9}   {confidence} % interval",
            "", "A", "B", "B / A"
        )?;

        for result in &self.comparison.measures {
            self.write_row(f, result)?;
        }

        for percentile in &self.comparison.percentiles {
            write_percentile(f, percentile)?;
        }

        self.write_conclusion(f)
    }
}

impl Shown<'_> {
    fn write_conclusion(&self, f: &mut Formatter<'_>) -> fmt::Result {
        if self.comparison.has_b_failed {
            return writeln!(f, "\nB is worse: a run of it has failed");
        }
        if self.comparison.has_a_failed {
            return writeln!(f, "\ncannot tell: a run of A has failed");
        }

        let deciding = self.comparison.measures.iter().find(|result| result.decides);
        let Some(result) = deciding else {
            return writeln!(f, "\nnothing to compare");
        };

        let conclusion = match (result.verdict(), result.difference.finding) {
            (Verdict::Better, _) => "B is better",
            (Verdict::Worse, _) => "B is worse",
            (Verdict::Same, _) => "no difference beyond the noise band",
            (Verdict::Unclear, Finding::CannotTell(Reason::TooFewSamples)) => {
                "cannot tell: too few samples, run longer"
            }
            (Verdict::Unclear, Finding::CannotTell(_)) => "cannot tell: there is nothing to measure",
            (Verdict::Unclear, _) => {
                "unclear: no difference shown, and none ruled out; run longer, or compare more runs"
            }
        };

        writeln!(
            f,
            "\nby {}, noise band {:.0} %: {conclusion}",
            result.measure,
            100.0 * self.comparison.criterion.noise
        )
    }

    fn write_row(&self, f: &mut Formatter<'_>, result: &MeasureResult) -> fmt::Result {
        let mean = |reports| match (result.measure.mean(reports), result.measure) {
            (None, _) => "-".to_owned(),
            (Some(mean), Measure::Latency) => nanos(mean),
            (Some(mean), _) => format!("{}/s", quantity(mean)),
        };

        write!(
            f,
            "  {:<28}{:>12}{:>12}",
            result.measure.to_string(),
            mean(self.a),
            mean(self.b)
        )?;

        match result.difference.estimate {
            // There is no estimate if the test could not run, or if an obvious finding has replaced its
            // result.
            None if result.verdict() == Verdict::Unclear => writeln!(f, "{:>9}   cannot tell", "-"),
            None => {
                let [a, b] = [self.a, self.b].map(|reports| result.measure.mean(reports).unwrap_or(f64::NAN));
                writeln!(f, " {:>8.3}   too far apart to need a test", b / a)
            }
            Some(Estimate {
                ratio,
                ci_low,
                ci_high,
                p_value,
                ..
            }) => {
                writeln!(f, " {ratio:>8.3}   {ci_low:.3} to {ci_high:.3}, p = {p_value:.4}")
            }
        }
    }
}

fn write_percentile(f: &mut Formatter<'_>, percentile: &Percentile) -> fmt::Result {
    let name = format!("latency p{}", 100.0 * percentile.quantile);
    let [a_ns, b_ns] = percentile.ns.map(|ns| ns as f64);
    let ratio = b_ns / a_ns.max(1.0);

    writeln!(
        f,
        "  {name:<28}{:>12}{:>12} {ratio:>8.3}   not tested",
        nanos(a_ns),
        nanos(b_ns)
    )
}

impl Display for Measure {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Throughput => "throughput",
            Self::ByCpuTime => "work per second of CPU time",
            Self::Latency => "mean latency",
        })
    }
}
