//! The sentences around the table of a comparison, which the terminal and the HTML page share: what a backend
//! costs, which variant suits what, and what went wrong.
//!
//! A *variant* is one choice within a pattern, such as an algorithm. A [`Row`] is a variant on a backend. It
//! runs once in each *round*, and its [`Figures`] are the medians over the rounds.

use super::results::{Comparison, Figures, Outcome, Results, Row, median};

/// A heading, and pairs of a term and its explanation.
pub(super) struct Section {
    pub(super) heading: &'static str,
    pub(super) entries: Vec<(String, String)>,
}

/// The sections that have entries, the most urgent first.
pub(super) fn sections(comparison: &Comparison) -> Vec<Section> {
    let left_out = comparison.left_out.iter();
    let left_out = left_out.map(|entry| (entry.backend.clone(), entry.reason.clone()));

    let sections = [
        ("Without figures", faults(comparison)),
        ("What a backend costs", backend_costs(comparison)),
        ("Which to choose", advice(comparison)),
        ("Measured on", storages(comparison)),
        ("Left out", left_out.collect()),
    ];

    sections
        .into_iter()
        .filter(|(_, entries)| !entries.is_empty())
        .map(|(heading, entries)| Section { heading, entries })
        .collect()
}

/// How the figures came about: `Median of 3 rounds. Workload: --keys 100k`.
pub(super) fn method(comparison: &Comparison) -> String {
    let figures = comparison.rows.iter().filter_map(Row::figures);
    let rounds = match figures.map(|figures| figures.rounds).min() {
        None => "No figures.".to_owned(),
        Some(1) => "One round.".to_owned(),
        Some(rounds) => format!("Medians of {rounds} interleaved rounds."),
    };

    match comparison.workload.as_str() {
        "" => rounds,
        workload => format!("{rounds} Workload: {workload}"),
    }
}

/// The machine, the build and the seed.
pub(super) fn environment(results: &Results) -> String {
    let machine = &results.machine;
    let model = machine.cpu.as_deref().unwrap_or(&machine.os);
    format!(
        "{} CPUs ({model}), {} build, seed {}, {}",
        machine.cpus, results.profile, results.seed, results.began
    )
}

/// What the reader must know before trusting any figure.
pub(super) fn warnings(results: &Results) -> Vec<String> {
    let mut warnings = Vec::new();
    if results.interrupted {
        warnings.push("Interrupted: the figures are those of the runs that had ended.".to_owned());
    }
    if results.profile == "debug" {
        warnings.push("This is a debug build, which is many times slower: build with --release.".to_owned());
    }

    // The load average counts as busy above half of the CPUs.
    let busy_load = results.machine.cpus as f64 / 2.0;
    if let Some(load) = results.machine.load.filter(|load| *load > busy_load) {
        warnings.push(format!(
            "The machine was busy at the start (load {load:.1}): the figures may be too low."
        ));
    }

    warnings
}

/// The rows whose run has failed or broken an invariant, each with the reason.
fn faults(comparison: &Comparison) -> Vec<(String, String)> {
    let mut faults = Vec::new();
    for row in &comparison.rows {
        match &row.outcome {
            Outcome::Broken { reason } => faults.push((row.name(), format!("invariant broken: {reason}"))),
            Outcome::Failed { reason } => faults.push((row.name(), reason.clone())),
            Outcome::Held { .. } | Outcome::NotRun => {}
        }
    }
    faults
}

/// Compares each cluster with the single server of its product, and other backends with the first one.
fn backend_costs(comparison: &Comparison) -> Vec<(String, String)> {
    let first_rows = comparison.first_row_per_backend();
    let mut costs = Vec::new();

    for row in &first_rows {
        let single_server = first_rows
            .iter()
            .find(|other| Some(other.kind) == row.kind.single_server());
        let baseline = &single_server.unwrap_or(&first_rows[0]).backend;
        if *baseline == row.backend {
            continue;
        }

        let pairs = pairs(comparison, &row.backend, baseline);
        if let Some(cost) = describe_cost(&pairs, baseline) {
            costs.push((row.backend.clone(), cost));
        }
    }

    costs
}

/// The figures of one variant on a backend, and on the baseline that this backend is compared with.
struct Pair<'a> {
    measured: &'a Figures,
    baseline: &'a Figures,
}

impl Pair<'_> {
    /// Whether the throughputs of the rounds overlap, so that their difference may be noise.
    fn rounds_overlap(&self) -> bool {
        self.measured.min_per_s <= self.baseline.max_per_s
            && self.baseline.min_per_s <= self.measured.max_per_s
    }

    fn throughput_ratio(&self) -> f64 {
        self.measured.per_s / self.baseline.per_s
    }

    fn p99_ratio(&self) -> Option<f64> {
        // The latencies of calls with different numbers of requests cannot be compared.
        if self.measured.batch != self.baseline.batch {
            return None;
        }
        Some(self.measured.p99_ns? / self.baseline.p99_ns?)
    }
}

/// A pair for each variant that has figures on both backends.
fn pairs<'a>(comparison: &'a Comparison, backend: &str, baseline_backend: &str) -> Vec<Pair<'a>> {
    let mut pairs = Vec::new();
    for row in comparison.rows.iter().filter(|row| row.backend == backend) {
        let mut rows = comparison.rows.iter();
        let baseline_row =
            rows.find(|other| other.backend == baseline_backend && other.variant == row.variant);

        if let Some(measured) = row.figures()
            && let Some(baseline) = baseline_row.and_then(Row::figures)
        {
            pairs.push(Pair { measured, baseline });
        }
    }
    pairs
}

/// `62 % of the throughput of redis, and 1.8 times its p99`, by the median over the pairs. It gives no ratio
/// if the rounds of most pairs overlap. `None` if there are no pairs.
fn describe_cost(pairs: &[Pair<'_>], baseline: &str) -> Option<String> {
    let overlapping = pairs.iter().filter(|pair| pair.rounds_overlap()).count();
    if 2 * overlapping > pairs.len() {
        return Some(format!(
            "cannot be told apart from {baseline}: the throughputs of their rounds overlap"
        ));
    }

    let throughput_ratio = median(pairs.iter().map(Pair::throughput_ratio))?;
    let mut text = format!("{} the throughput of {baseline}", ratio(throughput_ratio));

    if let Some(p99_ratio) = median(pairs.iter().filter_map(Pair::p99_ratio)) {
        text += &format!(", and {} its p99", ratio(p99_ratio));
    }
    Some(text)
}

/// `1.8 times` or `62 % of`.
fn ratio(ratio: f64) -> String {
    match ratio {
        10.0.. => format!("{} times", bench::format::grouped(ratio.round() as u64)),
        1.0.. => format!("{ratio:.1} times"),
        0.1.. => format!("{:.0} % of", 100.0 * ratio),
        0.01.. => format!("{:.1} % of", 100.0 * ratio),
        _ => format!("{:.3} % of", 100.0 * ratio),
    }
}

/// When to choose each variant. A variant has a row for each backend, but is listed once.
fn advice(comparison: &Comparison) -> Vec<(String, String)> {
    let mut advice: Vec<(String, String)> = Vec::new();
    for row in comparison.rows.iter().filter(|row| !row.variant.is_empty()) {
        if !advice.iter().any(|(variant, _)| variant == row.variant) {
            advice.push((row.variant.to_owned(), row.advice.to_owned()));
        }
    }
    advice
}

/// Describes the server or disk behind each backend. A variant that needs other settings of the server has an
/// entry of its own.
fn storages(comparison: &Comparison) -> Vec<(String, String)> {
    let mut storages = Vec::new();
    for first in comparison.first_row_per_backend() {
        if first.backend == "memory" {
            continue;
        }
        storages.push((first.backend.clone(), first.storage.clone()));

        for row in &comparison.rows {
            if row.backend == first.backend && row.storage != first.storage {
                storages.push((row.name(), row.storage.clone()));
            }
        }
    }
    storages
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    /// The figures of three rounds with this lowest, median and highest throughput.
    fn figures([min_per_s, per_s, max_per_s]: [f64; 3]) -> Figures {
        Figures {
            rounds: 3,
            unit: "decisions".to_owned(),
            count: 1,
            per_s,
            min_per_s,
            max_per_s,
            concurrency: 1,
            batch: 1,
            p50_ns: None,
            p99_ns: None,
            error_rate: 0.0,
            measures: BTreeMap::new(),
        }
    }

    #[test]
    fn rows_whose_rounds_overlap_get_no_ratio() {
        const OVERLAP: &str = "cannot be told apart from redis: the throughputs of their rounds overlap";

        let baseline = figures([90.0, 100.0, 130.0]);
        for (rounds, expected) in [
            ([120.0, 150.0, 160.0], OVERLAP),
            ([40.0, 50.0, 95.0], OVERLAP),
            ([140.0, 150.0, 160.0], "1.5 times the throughput of redis"),
            ([40.0, 50.0, 60.0], "50 % of the throughput of redis"),
        ] {
            let measured = figures(rounds);
            let pair = Pair {
                measured: &measured,
                baseline: &baseline,
            };
            assert_eq!(describe_cost(&[pair], "redis").as_deref(), Some(expected));
        }
    }
}
