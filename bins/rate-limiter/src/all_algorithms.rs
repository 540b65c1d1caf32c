//! Compares algorithms on the same requests, in a table.

use std::str::FromStr;

use bench::{
    ClassReport, ExitStatus, ExtendedReport, Run,
    format::{grouped, nanos, quantity},
};
use rate_limiter::{Algorithm, UnknownAlgorithm};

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
    mut measure: impl FnMut(Algorithm) -> anyhow::Result<(ExtendedReport, Run, ExitStatus)>,
) -> anyhow::Result<ExitStatus> {
    bench::print(&format!(
        "{:<24}{:>14}{:>10}{:>10}{:>13}{:>12}{:>12}{:>12}{:>12}  {:<24}  invariants\n",
        "algorithm",
        "decisions",
        "per s",
        "admitted",
        "worst burst",
        "allow p50",
        "allow p99",
        "deny p50",
        "deny p99",
        "quota"
    ))?;

    let mut worst = ExitStatus::Ok;
    for &algorithm in algorithms {
        let (report, _, status) = measure(algorithm)?;
        worst = worst.max(status);
        bench::print(&row(algorithm, &report))?;
        if status == ExitStatus::Interrupted {
            break;
        }
    }

    Ok(worst)
}

fn row(algorithm: Algorithm, report: &ExtendedReport) -> String {
    // `admitted` is the share of the decisions that were grants. `worst_burst` is the most grants of the
    // busiest key in one period of the quota.
    let admitted = report.measure("admitted").unwrap_or_default();
    let worst_burst = report.measure("worst_burst").unwrap_or_default();
    let verdict = match (report.verdict.exit_code, report.completed().failed) {
        (0, 0) => "held".to_owned(),
        (0, failed) => format!("held, {} failed", grouped(failed)),
        _ => report.verdict.text.clone(),
    };

    format!(
        "{:<24}{:>14}{:>10}{:>8.1} %{:>13}{:>12}{:>12}{:>12}{:>12}  {:<24}  {verdict}\n",
        algorithm,
        grouped(report.completed().count),
        quantity(report.completed().per_s),
        100.0 * admitted,
        grouped(worst_burst as u64),
        latency_cell(report, "allowed", 0.5),
        latency_cell(report, "allowed", 0.99),
        latency_cell(report, "denied", 0.5),
        latency_cell(report, "denied", 0.99),
        report.config.get("quota").map_or("", String::as_str),
    )
}

/// A quantile of the latencies of the outcome `class`, such as "denied"; a dash if there are none.
fn latency_cell(report: &ExtendedReport, class: &str, quantile: f64) -> String {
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
