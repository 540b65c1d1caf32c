//! Compares algorithms on the same requests, in a table.

use std::str::FromStr;

use bench::{
    __private::format::{grouped, nanos, quantity},
    ClassReport, ExitStatus, Report, Run,
};
use binkit::table::{FixedColumn, fixed_line};
use rate_limiter::{Algorithm, Limit, UnknownAlgorithm};

use crate::{burst::WorstBurst, report::bunched_burst};

const COLUMNS: [FixedColumn; 11] = [
    ("algorithm", 22, true),
    ("decisions", 14, false),
    ("per s", 8, true),
    ("admitted", 10, true),
    ("worst burst / max", 19, true),
    ("allow p50", 12, false),
    ("allow p99", 12, false),
    ("deny p50", 12, false),
    ("deny p99", 12, false),
    ("quota", 13, true),
    ("checks", 8, true),
];

/// The value of `--algorithm`.
#[derive(Clone, Debug)]
pub(crate) enum Algorithms {
    Named(Vec<Algorithm>),
    All,
}

impl Algorithms {
    pub(crate) fn as_slice(&self) -> &[Algorithm] {
        match self {
            Self::Named(algorithms) => algorithms,
            Self::All => &Algorithm::ALL,
        }
    }
}

impl FromStr for Algorithms {
    type Err = UnknownAlgorithm;

    fn from_str(names: &str) -> Result<Self, UnknownAlgorithm> {
        if names == "all" {
            Ok(Self::All)
        } else {
            names
                .split(',')
                .map(str::parse)
                .collect::<Result<_, _>>()
                .map(Self::Named)
        }
    }
}

/// Runs `measure` for each algorithm, prints a row for each, and returns the worst status.
pub(crate) fn print_comparison(
    algorithms: &[Algorithm],
    details: bool,
    limit_of: impl Fn(Algorithm) -> anyhow::Result<Limit>,
    mut measure: impl FnMut(Limit) -> anyhow::Result<(Report, Run, ExitStatus)>,
) -> anyhow::Result<ExitStatus> {
    bench::print(&fixed_line(
        &COLUMNS,
        &COLUMNS.map(|(heading, ..)| heading),
        details,
    ))?;

    let mut worst = ExitStatus::Ok;
    let mut notes = String::new();
    for &algorithm in algorithms {
        let limit = limit_of(algorithm)?;
        let max_burst = WorstBurst::max_of(&limit);
        let (report, _, status) = measure(limit)?;
        worst = worst.max(status);
        if let Some(bunched) = bunched_burst(&report) {
            notes += &format!(
                "{algorithm}: latency bunched {} replies into one period\n",
                grouped(bunched)
            );
        }
        bench::print(&fixed_line(
            &COLUMNS,
            &cells(algorithm, max_burst, &report),
            details,
        ))?;
        if status == ExitStatus::Interrupted {
            break;
        }
    }

    bench::print(&notes)?;
    Ok(worst)
}

/// In the order of [`COLUMNS`].
fn cells(algorithm: Algorithm, max_burst: u64, report: &Report) -> [String; 11] {
    // `admitted` is the share of the decisions that were grants. `worst_burst` is the most grants of the
    // busiest key in one period of the quota.
    let admitted = report.measure("admitted").unwrap_or_default();
    let worst_burst = report.measure("worst_burst").unwrap_or_default();
    let verdict = match (report.verdict.exit_code, report.completed.failed) {
        (0, 0) => "held".to_owned(),
        (0, failed) => format!("held, {} failed", grouped(failed)),
        _ => report.verdict.text.clone(),
    };

    [
        algorithm.to_string(),
        grouped(report.completed.count),
        quantity(report.completed.per_s),
        format!("{:.1} %", 100.0 * admitted),
        format!("{} / {}", grouped(worst_burst as u64), grouped(max_burst)),
        latency_cell(report, "allowed", 0.5),
        latency_cell(report, "allowed", 0.99),
        latency_cell(report, "denied", 0.5),
        latency_cell(report, "denied", 0.99),
        report.config.get("quota").cloned().unwrap_or_default(),
        verdict,
    ]
}

/// A quantile of the latencies of the outcome `class`, such as "denied"; a dash if there are none.
fn latency_cell(report: &Report, class: &str, quantile: f64) -> String {
    let class = report.classes.iter().find(|other| other.name == class);
    match class.and_then(|class| latency_nanos(class, quantile)) {
        Some(latency) => nanos(latency as f64),
        None => "-".to_owned(),
    }
}

/// The response time, which includes queueing, if the run has measured it; otherwise the service time.
fn latency_nanos(class: &ClassReport, quantile: f64) -> Option<u64> {
    let latencies = class.response.as_ref().or(class.service.as_ref())?;
    latencies.at(quantile)
}
