//! The result of `patterns compare`: a comparison for each pattern, with a row for each variant on each
//! backend. `--json` writes these types, and `scripts/figures.d/tables` reads them.
//!
//! A *variant* is one choice within a pattern, such as an algorithm. Each row runs once in each *round*, and
//! each run gives a report.

use std::{collections::BTreeMap, fmt};

use bench::{Durability, ExitStatus, Latency, Machine, Origin, Report};
use serde::{Serialize, Serializer};

use super::{
    backend::Kind,
    pattern::{Pattern, Variant},
    slo::{Goal, Sweep},
    vary::{Value, Variation},
};

/// The version of the JSON format. It increases when a member is removed or changes its meaning.
const SCHEMA: u32 = 1;

/// The ids of the memory of all Redis nodes after a run, and of what the run has added to it. Only the first
/// round counts for them, since later ones may meet its data on the same server.
pub(super) const SERVER_MEMORY: &str = "server_memory";
pub(super) const SERVER_MEMORY_ADDED: &str = "server_memory_added";

#[derive(Serialize)]
pub(super) struct Results {
    schema: u32,
    /// The start in UTC.
    pub(super) began: String,
    commit: Option<String>,
    /// The build profile: `dist`, `release` or `debug`.
    pub(super) profile: String,
    pub(super) machine: Machine,
    pub(super) seed: u64,
    /// Whether runs are missing: the command was interrupted, or has not ended yet.
    pub(super) interrupted: bool,
    pub(super) comparisons: Vec<Comparison>,
}

/// The table of one pattern.
#[derive(Serialize)]
pub(super) struct Comparison {
    #[serde(skip)]
    pub(super) definition: &'static Pattern,
    pub(super) pattern: &'static str,
    /// The flags that all rows share.
    pub(super) workload: String,
    /// The goal for the latency, if there is one.
    pub(super) slo: Option<Goal>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) vary: Option<Variation>,
    /// Whether the runs or their warm-ups end after a time, so that a slow row makes fewer requests.
    #[serde(skip)]
    pub(super) is_timed: bool,
    /// Grouped by backend, and then by variant.
    pub(super) rows: Vec<Row>,
    pub(super) left_out: Vec<LeftOut>,
}

/// A backend without rows.
#[derive(Clone, Serialize)]
pub(super) struct LeftOut {
    pub(super) backend: String,
    /// Why, and how to get it.
    pub(super) reason: String,
}

/// A variant on a backend.
#[derive(Serialize)]
pub(super) struct Row {
    #[serde(skip)]
    pub(super) definition: &'static Variant,
    /// Empty for a pattern that compares only backends.
    pub(super) variant: &'static str,
    /// The name of the kind, or a URL without its login.
    pub(super) backend: String,
    #[serde(serialize_with = "serialize_kind")]
    pub(super) kind: Kind,
    /// The value of the flag that varies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) value: Option<Value>,
    /// What the backend was, in words.
    pub(super) storage: String,
    /// What the writes survive; `None` if no run has ended.
    pub(super) durability: Option<Durability>,
    /// The command that repeats one run at full load.
    pub(super) command: String,
    /// The harms that the invariants of the variant allow, and that a round has shown, such as `stale`.
    pub(super) caveats: Vec<&'static str>,
    /// Why keys of a run have stayed on a server.
    pub(super) cleanup_error: Option<String>,
    #[serde(flatten)]
    pub(super) outcome: Outcome,
}

/// How the runs of a row ended. Only correct runs have figures.
#[derive(Serialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub(super) enum Outcome {
    /// All invariants held in every round.
    Held { figures: Box<Figures> },
    /// An invariant broke in a round.
    Broken { reason: String },
    /// A run or its server failed.
    Failed { reason: String },
    /// Ctrl-C came before the end of the first run.
    NotRun,
}

/// The medians over the rounds of a row. The members from `unit` to `error_rate` describe the calls, failed
/// ones included; the table shows [`Work`].
#[derive(Serialize)]
pub(super) struct Figures {
    pub(super) rounds: usize,
    /// What is counted, such as `decisions`.
    pub(super) unit: String,
    /// The number of units in a run.
    pub(super) count: u64,
    /// The throughput in units a second, with that of the slowest and of the fastest round.
    pub(super) per_s: f64,
    pub(super) min_per_s: f64,
    pub(super) max_per_s: f64,
    /// The number of calls in flight.
    pub(super) concurrency: usize,
    /// The number of units in a call. The latencies are those of a call.
    pub(super) batch: u64,
    pub(super) p50_ns: Option<f64>,
    pub(super) p99_ns: Option<f64>,
    /// The share of calls that failed, in the worst round.
    pub(super) error_rate: f64,
    /// The measures of the reports, by their ids.
    pub(super) measures: BTreeMap<String, f64>,
    pub(super) completed: Work,
    /// The number of Redis nodes whose memory was counted.
    pub(super) nodes: usize,
    pub(super) at_equal_rate: Option<AtRate>,
    /// The runs for the goal of the comparison.
    pub(super) slo: Option<Sweep>,
}

/// The work that a row has completed, with the clock running until its backlog was drained.
#[derive(Serialize)]
pub(super) struct Work {
    /// What is counted, such as `deliveries`.
    pub(super) unit: String,
    pub(super) count: u64,
    /// The throughput in units a second, with that of the slowest and of the fastest round.
    pub(super) per_s: f64,
    pub(super) min_per_s: f64,
    pub(super) max_per_s: f64,
    /// Whether the user has set a rate, so that the throughput is not that of the full load.
    pub(super) is_paced: bool,
    /// Whether most rounds kept up with that rate; `None` without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) rate_sustained: Option<bool>,
    /// The latencies until the work took effect.
    pub(super) p50_ns: Option<f64>,
    pub(super) p99_ns: Option<f64>,
    /// The share that failed, in the worst round.
    pub(super) failure_rate: f64,
}

/// The latencies until the work took effect, at a rate that every row of the comparison was offered.
#[derive(Serialize)]
pub(super) struct AtRate {
    pub(super) offered_per_s: f64,
    pub(super) p50_ns: Option<f64>,
    pub(super) p99_ns: Option<f64>,
    /// Why there are no latencies.
    pub(super) failure: Option<String>,
}

impl Results {
    /// Results without comparisons, of a command that starts now.
    pub(super) fn new(seed: u64) -> Self {
        let origin = Origin::this();

        Self {
            schema: SCHEMA,
            began: origin.began,
            commit: origin.commit,
            profile: origin.profile,
            machine: Machine::this(),
            seed,
            interrupted: false,
            comparisons: Vec::new(),
        }
    }

    /// The gravest status of any row. A backend that was left out is no error.
    pub(super) fn exit_status(&self) -> ExitStatus {
        if self.interrupted {
            return ExitStatus::Interrupted;
        }

        let rows = self.comparisons.iter().flat_map(|comparison| &comparison.rows);
        let statuses = rows.map(|row| match row.outcome {
            Outcome::Held { .. } | Outcome::NotRun => ExitStatus::Ok,
            Outcome::Failed { .. } => ExitStatus::Failed,
            Outcome::Broken { .. } => ExitStatus::Invariant,
        });
        statuses.max().unwrap_or(ExitStatus::Ok)
    }
}

impl Comparison {
    /// What the pattern counts, such as `decisions`.
    pub(super) fn unit(&self) -> &str {
        let figures = self.rows.iter().find_map(Row::figures);
        figures.map_or("requests", |figures| &figures.completed.unit)
    }

    /// The rate at which the latencies were measured; `None` if they are those of the full load, or if a
    /// flag varies, which may change the rate from row to row.
    pub(super) fn equal_rate(&self) -> Option<f64> {
        if self.vary.is_some() {
            return None;
        }
        let mut figures = self.rows.iter().filter_map(Row::figures);
        figures.find_map(|figures| Some(figures.at_equal_rate.as_ref()?.offered_per_s))
    }

    pub(super) fn first_row_per_backend(&self) -> Vec<&Row> {
        let mut rows: Vec<_> = self.rows.iter().collect();
        // The rows of a backend are consecutive, so this keeps the first of each.
        rows.dedup_by_key(|row| row.backend.clone());
        rows
    }
}

impl Row {
    pub(super) fn figures(&self) -> Option<&Figures> {
        match &self.outcome {
            Outcome::Held { figures } => Some(figures),
            _ => None,
        }
    }

    pub(super) fn rate_sustained(&self) -> Option<bool> {
        self.figures()?.completed.rate_sustained
    }

    pub(super) fn sweep(&self) -> Option<&Sweep> {
        self.figures()?.slo.as_ref()
    }

    /// `gcra on redis, keys=1k`.
    pub(super) fn name(&self) -> String {
        match &self.value {
            Some(value) => format!("{}, {}", self.series(), value.setting),
            None => self.series(),
        }
    }

    /// `gcra on redis`, or the backend alone. Rows that differ only in their value share it.
    pub(super) fn series(&self) -> String {
        match self.variant {
            "" => self.backend.clone(),
            variant => format!("{variant} on {}", self.backend),
        }
    }

    /// The cell in the column of the invariants.
    pub(super) fn verdict(&self) -> String {
        match self.outcome {
            Outcome::Held { .. } if self.caveats.is_empty() => "held".to_owned(),
            Outcome::Held { .. } => format!("held, but {}", self.caveats.join(", ").to_uppercase()),
            Outcome::Broken { .. } => "BROKEN".to_owned(),
            Outcome::Failed { .. } => "run failed".to_owned(),
            Outcome::NotRun => "not run".to_owned(),
        }
    }
}

impl Figures {
    /// Summarises the reports of a row, one for each round. `None` if there are none.
    pub(super) fn from_reports(reports: &[Report]) -> Option<Self> {
        let first = reports.first()?;
        let throughputs: Vec<_> = reports.iter().map(|report| report.work.per_s).collect();
        let counts = reports.iter().map(|report| report.work.count as f64);
        let error_rates = reports.iter().map(|report| report.summary.error_rate);

        let mut measures = BTreeMap::new();
        for measure in &first.measures {
            let id: &str = &measure.id;
            let rounds = if [SERVER_MEMORY, SERVER_MEMORY_ADDED].contains(&id) {
                &reports[..1]
            } else {
                reports
            };
            let values = rounds.iter().filter_map(|report| report.measure(id));
            measures.extend(median(values).map(|value| (id.to_owned(), value)));
        }

        let node_facts = first.facts.iter();
        let node_facts = node_facts.filter(|fact| fact.id.as_deref() == Some("node_memory"));
        // Only flags of the user give the rounds a rate.
        let offered_per_s = first.completed.offered_per_s;

        Some(Self {
            rounds: reports.len(),
            unit: first.work.unit.clone(),
            count: median(counts)? as u64,
            per_s: median(throughputs.iter().copied())?,
            min_per_s: throughputs.iter().copied().reduce(f64::min)?,
            max_per_s: throughputs.iter().copied().reduce(f64::max)?,
            concurrency: first.summary.concurrency,
            batch: first.work.batch,
            p50_ns: median_latency(reports, 0.5, Report::latency),
            p99_ns: median_latency(reports, 0.99, Report::latency),
            error_rate: error_rates.reduce(f64::max)?,
            measures,
            completed: Work::from_reports(reports)?,
            nodes: node_facts.count(),
            at_equal_rate: offered_per_s.map(|rate| AtRate::from_reports(rate, reports)),
            slo: None,
        })
    }
}

impl Work {
    fn from_reports(reports: &[Report]) -> Option<Self> {
        let rounds = reports.iter().map(|report| &report.completed);
        let throughputs = rounds.clone().map(|round| round.per_s);
        let is_paced = rounds.clone().any(|round| round.offered_per_s.is_some());
        let sustained = reports.iter().filter(|report| report.missed_rate().is_none());

        Some(Self {
            unit: reports.first()?.completed.unit.clone(),
            count: median(rounds.clone().map(|round| round.count as f64))? as u64,
            per_s: median(throughputs.clone())?,
            min_per_s: throughputs.clone().reduce(f64::min)?,
            max_per_s: throughputs.reduce(f64::max)?,
            is_paced,
            rate_sustained: is_paced.then(|| 2 * sustained.count() > reports.len()),
            p50_ns: median_latency(reports, 0.5, Report::headline_latency),
            p99_ns: median_latency(reports, 0.99, Report::headline_latency),
            failure_rate: rounds.map(|round| round.failure_rate).reduce(f64::max)?,
        })
    }
}

impl AtRate {
    pub(super) fn from_reports(offered_per_s: f64, reports: &[Report]) -> Self {
        Self {
            offered_per_s,
            p50_ns: median_latency(reports, 0.5, Report::headline_latency),
            p99_ns: median_latency(reports, 0.99, Report::headline_latency),
            failure: None,
        }
    }

    pub(super) const fn failed(offered_per_s: f64, reason: String) -> Self {
        Self {
            offered_per_s,
            p50_ns: None,
            p99_ns: None,
            failure: Some(reason),
        }
    }
}

impl fmt::Display for LeftOut {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.backend, self.reason)
    }
}

/// The middle value, or the mean of the two in the middle. `None` if there are no values.
pub(super) fn median(values: impl IntoIterator<Item = f64>) -> Option<f64> {
    let mut sorted: Vec<_> = values.into_iter().collect();
    sorted.sort_by(f64::total_cmp);

    let upper = *sorted.get(sorted.len() / 2)?;
    let lower = sorted[(sorted.len() - 1) / 2];
    Some(f64::midpoint(lower, upper))
}

fn median_latency(
    reports: &[Report],
    quantile: f64,
    latency_of: fn(&Report) -> Option<&Latency>,
) -> Option<f64> {
    let latencies = reports
        .iter()
        .filter_map(|report| latency_of(report)?.at(quantile));
    median(latencies.map(|nanos| nanos as f64))
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
fn serialize_kind<S: Serializer>(kind: &Kind, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.collect_str(kind)
}

#[cfg(test)]
mod tests {
    use bench::{Amount, Config, Pacing, Progress, Workload, calibrate::Noop};

    use super::*;

    fn unpaced_report() -> Report {
        let config = Config {
            pacing: Pacing::Closed,
            amount: Amount::Requests(10),
            warmup: None,
            concurrency: 1,
            seed: 1,
            sample_every: 1,
            digest: false,
            progress: Progress::Quiet,
            clock: clock::PreciseClock::new(),
        };
        let run = bench::run(Noop, &config).unwrap();
        Report::new("noop", "1", Noop.classes(), &config, &run, Machine::this())
    }

    /// In each round, either all calls start on schedule or none does. A row shows medians, which one late
    /// round changes if there are two rounds, but not if there are three.
    #[test]
    fn a_rate_is_sustained_if_most_rounds_keep_up() {
        let unpaced = unpaced_report();
        let round = |on_schedule| {
            let mut report = unpaced.clone();
            report.summary.offered_per_s = Some(10.0);
            report.summary.planned = Some(10);
            report.summary.on_schedule = Some(on_schedule);
            report.completed.offered_per_s = Some(10.0);
            report
        };
        let sustained = |rounds: &[Report]| Work::from_reports(rounds).unwrap().rate_sustained;

        assert_eq!(sustained(&[1.0].map(round)), Some(true));
        assert_eq!(sustained(&[0.0, 1.0, 1.0].map(round)), Some(true));
        assert_eq!(sustained(&[1.0, 0.0].map(round)), Some(false));
        assert_eq!(sustained(&[unpaced]), None);
    }

    #[test]
    fn the_median_ignores_an_outlier() {
        assert_eq!(median([900.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median([4.0, 1.0, 900.0, 2.0]), Some(3.0));
        assert_eq!(median([]), None);
    }
}
