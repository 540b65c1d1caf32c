//! The sentences around the table of a comparison, which the terminal and the HTML page share: what a backend
//! costs, which variant suits what, and what went wrong.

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
pub(super) fn setting(results: &Results) -> String {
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

    let busy_load = results.machine.cpus as f64 / 2.0;
    if let Some(load) = results.machine.load.filter(|load| *load > busy_load) {
        warnings.push(format!(
            "The machine was busy at the start (load {load:.1}): the figures may be too low."
        ));
    }

    warnings
}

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
    let backends = comparison.backends();
    let mut costs = Vec::new();

    for backend in &backends {
        let single_server = backends
            .iter()
            .find(|other| Some(other.kind) == backend.kind.single_server());
        let baseline = single_server.unwrap_or(&backends[0]);
        if baseline.backend == backend.backend {
            continue;
        }

        let pairs = pairs(comparison, &backend.backend, &baseline.backend);
        costs.extend(cost(&pairs, &baseline.backend).map(|cost| (backend.backend.clone(), cost)));
    }

    costs
}

/// For each variant that has figures on both: those on `backend`, and those on `baseline`.
fn pairs<'a>(comparison: &'a Comparison, backend: &str, baseline: &str) -> Vec<(&'a Figures, &'a Figures)> {
    let mut pairs = Vec::new();
    for row in comparison.rows.iter().filter(|row| row.backend == backend) {
        let mut rows = comparison.rows.iter();
        let counterpart = rows.find(|other| other.backend == baseline && other.variant == row.variant);
        pairs.extend(row.figures().zip(counterpart.and_then(Row::figures)));
    }
    pairs
}

/// `62 % of the throughput of redis, and 1.8 times its p99`, by the median over the pairs.
fn cost(pairs: &[(&Figures, &Figures)], baseline: &str) -> Option<String> {
    let throughputs = pairs.iter().map(|(own, base)| own.per_s / base.per_s);
    let throughput = format!("{} the throughput of {baseline}", ratio(median(throughputs)?));

    // The latencies of calls with different numbers of requests cannot be compared.
    let same_batch = pairs.iter().filter(|(own, base)| own.batch == base.batch);
    let latencies = same_batch.filter_map(|(own, base)| Some(own.p99_ns? / base.p99_ns?));

    Some(match median(latencies) {
        Some(latency) => format!("{throughput}, and {} its p99", ratio(latency)),
        None => throughput,
    })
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

fn advice(comparison: &Comparison) -> Vec<(String, String)> {
    let mut advice: Vec<(String, String)> = Vec::new();
    for row in comparison.rows.iter().filter(|row| !row.variant.is_empty()) {
        if !advice.iter().any(|(variant, _)| variant == row.variant) {
            advice.push((row.variant.to_owned(), row.advice.to_owned()));
        }
    }
    advice
}

/// What each backend was. A variant that needs other settings of the server has an entry of its own.
fn storages(comparison: &Comparison) -> Vec<(String, String)> {
    let mut storages = Vec::new();
    for first in comparison
        .backends()
        .into_iter()
        .filter(|row| row.backend != "memory")
    {
        storages.push((first.backend.clone(), first.storage.clone()));

        let rows = comparison.rows.iter();
        let exceptions = rows.filter(|row| row.backend == first.backend && row.storage != first.storage);
        storages.extend(exceptions.map(|row| (row.name(), row.storage.clone())));
    }
    storages
}
