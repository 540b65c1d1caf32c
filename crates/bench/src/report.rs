//! The results of a run as data. Each struct is an object of the JSON format.
//!
//! In a *closed loop*, a worker starts an operation when its last one has ended. In an *open loop*, a *plan*
//! gives each operation a due time beforehand. A *class* is one outcome that the workload distinguishes, such
//! as `allowed`. The *pattern* is the library under test.

use std::collections::BTreeMap;

use hdrhistogram::Histogram;
use serde::{Deserialize, Serialize};

use crate::{
    Class, ClassKind, Completed, Config, Durability, ExitStatus, Highlight, Measurement, Origin, Pacing, Run,
    Sample, Series, Work, args::MAX_WORKERS, format::separated, process::Machine, recorder::ClassStats,
};

mod entries;
mod histogram;
mod json;
mod short;
mod subject;
mod text;
mod units;

pub use entries::{Ceiling, Check, Fact};
pub use subject::Subject;

/// The version of the JSON format of a [`Report`]. It increases when a field is removed or changes its
/// meaning.
pub const SCHEMA_VERSION: u32 = 1;

/// The results of a run. This is what `--json` writes, and it has everything that the HTML page shows.
///
/// The JSON format is versioned and described by `crates/bench/report.schema.json`. The names of times end
/// with their unit: `_s` for seconds, `_ns` for nanoseconds. The reports of all earlier versions can be read.
///
/// ```
/// # fn read(json: &str) -> serde_json::Result<()> {
/// let report: bench::Report = serde_json::from_str(json)?;
/// let done = &report.completed;
/// println!("{} {} a second; hit rate {:?}", done.per_s, done.unit, report.measure("hit_rate"));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Report {
    /// [`SCHEMA_VERSION`].
    pub schema: u32,
    /// The name of the binary: `rate-limiter`.
    pub benchmark: String,
    /// The version of the binary.
    pub version: String,
    /// The command, time and source revision of the run; missing in reports from before version 0.1.0.
    #[serde(default)]
    pub origin: Option<Origin>,
    /// What the title says about the run.
    #[serde(default)]
    pub subject: Subject,
    /// Every flag that affects the measurement, with its value.
    pub config: BTreeMap<String, String>,
    /// The machine of the run.
    pub machine: Machine,
    /// The results and warnings that lead the report. One or two results are best.
    #[serde(default)]
    pub highlights: Vec<Highlight>,
    /// The work that took effect, and its failures.
    #[serde(default)]
    pub completed: Completed,
    /// The faults that the user has asked for.
    pub injected_faults: Option<String>,
    /// What the writes of the run survive; `None` if the workload does not say.
    pub durability: Option<Durability>,
    /// What the user counts, and how much of it the operations had, failed ones included.
    #[serde(default)]
    pub work: Work,
    /// The numbers of the pattern, and the memory of client and server.
    #[serde(default)]
    pub measures: Vec<Measurement>,
    /// The totals, counted in operations.
    pub summary: Summary,
    /// Latency from the start to the end of an operation.
    pub service: Option<Latency>,
    /// Latency from the due time to the end of an operation; in an open loop only.
    pub response: Option<Latency>,
    /// The outcomes, by class.
    pub classes: Vec<ClassReport>,
    /// Other measured times of the pattern, such as the delivery time of a message.
    #[serde(default)]
    pub stages: Vec<StageReport>,
    /// The phases of the run, if it followed a script. The times of the timeline are then those of the
    /// script.
    #[serde(default)]
    pub script: Option<Script>,
    /// The run over time, for plots.
    pub timeline: Vec<Sample>,
    /// The run in short intervals, for comparisons.
    pub series: Series,
    /// The overhead of the runner.
    pub harness: Harness,
    /// The throughput of single parts alone, measured in the same run.
    pub ceilings: Vec<Ceiling>,
    /// Figures specific to the pattern.
    pub facts: Vec<Fact>,
    /// One operation with its events, for the HTML page.
    pub example: Option<Example>,
    /// The invariants, and whether they held. The first one is the most important: the report begins with it.
    pub invariants: Vec<Check>,
    /// The thresholds of `--fail-on`, and whether the run met them.
    pub thresholds: Vec<ThresholdResult>,
    /// The exit code and its explanation.
    pub verdict: Verdict,
}

/// The totals of a run.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Summary {
    /// The number of operations completed in the measured phase.
    pub operations: u64,
    /// The number of operations planned; unknown in a closed loop that is limited by time.
    pub planned: Option<u64>,
    /// The length of the measured phase.
    pub elapsed_s: f64,
    /// Operations a second.
    pub ops_per_s: f64,
    /// Workers, each with one operation in flight.
    pub concurrency: usize,
    /// The rate that the plan required; in an open loop only.
    pub offered_per_s: Option<f64>,
    /// The share of planned operations that started within 10 ms of their due time.
    pub on_schedule: Option<f64>,
    /// The number of operations dropped because they were late.
    pub dropped: u64,
    /// The share of operations whose class counts as an error.
    pub error_rate: f64,
    /// The CPU time of this process in the measured phase, user and system.
    pub cpu_s: f64,
    /// The peak memory of this process.
    pub peak_rss_bytes: Option<u64>,
    /// Whether the run was interrupted.
    pub interrupted: bool,
    /// A digest of all inputs, if requested. The same seed gives the same digest, whatever the order of
    /// operations.
    pub input_digest: Option<String>,
}

/// A distribution of latencies.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Latency {
    /// The number of operations that were timed.
    pub count: u64,
    /// The mean.
    pub mean_ns: f64,
    /// The standard deviation.
    pub stdev_ns: f64,
    /// The minimum.
    pub min_ns: u64,
    /// The maximum.
    pub max_ns: u64,
    /// The percentiles of the table: each has a quantile from 0 to 1, and its latency.
    pub percentiles: Vec<Quantile>,
    /// The distribution of `percentiles` with more points, for plots.
    pub spectrum: Vec<Quantile>,
}

/// A point of a distribution.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
pub struct Quantile {
    /// From 0 to 1.
    pub quantile: f64,
    /// The latency at the quantile.
    pub ns: u64,
}

/// One class of outcomes.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ClassReport {
    /// The text for people.
    #[serde(default)]
    pub label: String,
    /// The name that the pattern gives the class.
    pub name: String,
    /// How the class is rated.
    pub kind: ClassKind,
    /// The number of operations in the class.
    pub count: u64,
    /// See [`Report::service`].
    pub service: Option<Latency>,
    /// See [`Report::response`].
    pub response: Option<Latency>,
    /// The first messages that operations of the class have reported, such as error texts.
    pub messages: Vec<String>,
}

/// A time that is measured in addition to operations.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct StageReport {
    /// The name, such as `delivery`.
    pub name: String,
    /// The distribution of the times.
    pub latency: Latency,
}

/// The script that a run followed.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Script {
    /// The meaning of the latencies in the timeline, such as `what callers waited`.
    pub latency: String,
    /// The phases, in order.
    pub phases: Vec<ScriptPhase>,
}

/// One phase of a script.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ScriptPhase {
    /// The name, such as `failing`.
    pub name: String,
    /// The start in seconds.
    pub from_s: f64,
    /// The end in seconds.
    pub to_s: f64,
}

/// The overhead of the runner.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Harness {
    /// The time of one clock reading. Every service time includes it.
    pub clock_ns: f64,
    /// The time of one operation that does nothing, on one CPU. It includes timing and recording, but
    /// not the choice of an input.
    pub noop_ns: f64,
    /// The share of the workers' time that was spent outside of operations: creating inputs, recording, and
    /// checking results. It is known for closed loops only.
    pub share: Option<f64>,
}

/// One operation of a run with what happened in it, such as the steps of a saga. All texts are plain text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Example {
    /// The heading: `One saga`.
    pub title: String,
    /// The sentences below the heading.
    pub introduction: String,
    /// The events, in order.
    pub events: Vec<ExampleEvent>,
}

/// One event of an [`Example`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExampleEvent {
    /// What happened.
    pub text: String,
    /// The time since the first event.
    pub at_ns: u64,
}

/// The result for a threshold.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct ThresholdResult {
    /// The threshold as written in the flag.
    pub text: String,
    /// Whether the run met it.
    pub kept: bool,
    /// The measured value; `None` if the run has no such figure.
    pub found: Option<f64>,
}

/// How the run ended.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Verdict {
    /// The exit code of the binary.
    pub exit_code: u8,
    /// The explanation of the exit code.
    pub text: String,
}

impl Report {
    /// Creates the report on `run`. [`Report::judge`](crate::Report::judge) adds the thresholds and the
    /// verdict.
    #[must_use]
    pub fn new(
        benchmark: &str,
        version: &str,
        classes: &[Class],
        config: &Config,
        run: &Run,
        machine: Machine,
    ) -> Self {
        let records = classes.iter().zip(&run.class_texts).zip(&run.records.classes);
        let classes: Vec<_> = records
            .map(|((class, label), record)| ClassReport::new(class, label, record.as_deref()))
            .collect();

        let summary = Summary::new(&classes, config, run);
        let peak_rss = summary.peak_rss_bytes;
        let memory = peak_rss.map(|it| Measurement::bytes("client_memory", "peak memory of the client", it));

        let report = Self {
            schema: SCHEMA_VERSION,
            benchmark: benchmark.to_owned(),
            version: version.to_owned(),
            origin: None,
            subject: Subject::default(),
            config: BTreeMap::new(),
            machine,
            highlights: Vec::new(),
            completed: Completed::default(),
            injected_faults: run.injected_faults.clone(),
            durability: run.durability.clone(),
            work: Work::default(),
            measures: memory.into_iter().chain(run.measures.clone()).collect(),
            summary,
            service: Latency::of(&run.records.service()),
            response: run.records.response().as_ref().and_then(Latency::of),
            classes,
            stages: Vec::new(),
            script: None,
            timeline: run.timeline.clone(),
            series: run.series.clone(),
            harness: Harness::default(),
            ceilings: Vec::new(),
            facts: Vec::new(),
            example: None,
            invariants: run.checks.clone(),
            thresholds: Vec::new(),
            verdict: Verdict {
                exit_code: 0,
                text: "ok".to_owned(),
            },
        };

        let mut report = report.with_unit(run.unit);
        report.completed = Completed::of_run(&report, run);
        report
    }

    /// The configuration with separated thousands. The seed is unchanged, so that it can be copied.
    pub(crate) fn shown_config(&self) -> impl Iterator<Item = (&str, String)> {
        self.config.iter().map(|(name, value)| match name.as_str() {
            "seed" => ("seed", value.clone()),
            name => (name, separated(value)),
        })
    }

    /// Explains in a sentence how the run ended.
    pub(crate) fn conclusion(&self) -> String {
        let held = self.invariants.iter().filter(|invariant| invariant.held).count();
        if held < self.invariants.len() {
            return "the run was not correct, so its other figures do not count".to_owned();
        }

        let (run, separator) = match self.missed_rate() {
            Some(how) => (format!("the rate was not sustained: {how}"), ";"),
            None => ("the run is complete".to_owned(), ", and"),
        };
        match (self.verdict.exit_code, held) {
            (0, 0) => run,
            (0, 1) => format!("{run}{separator} its check passed"),
            (0, _) => format!("{run}{separator} all {held} checks passed"),
            _ => self.verdict.text.clone(),
        }
    }

    /// Warns of the figures of a debug build.
    pub(crate) fn debug_warning(&self) -> Option<&'static str> {
        let is_debug = self.origin.as_ref()?.profile == "debug";
        is_debug.then_some("this is a debug build, many times slower than with --release")
    }

    /// Says how an open loop fell behind its plan; `None` if it did not.
    #[must_use]
    pub fn missed_rate(&self) -> Option<String> {
        /// A few operations are due so late that the time is up before they start.
        const MAX_NEVER_STARTED: f64 = 0.01;
        /// A stall makes some operations late. Most of them are late only if the rate is too high.
        const MAX_LATE: f64 = 0.5;

        let summary = &self.summary;
        let late = 1.0 - summary.on_schedule?;
        let planned = summary.planned.filter(|planned| *planned > 0)?;
        let never_started = planned.saturating_sub(summary.operations) as f64 / planned as f64;

        if never_started > MAX_NEVER_STARTED {
            Some(format!(
                "{:.0} % of the calls never started",
                100.0 * never_started
            ))
        } else {
            (late > MAX_LATE).then(|| format!("{:.0} % of the calls started late", 100.0 * late))
        }
    }

    /// Appends advice on `--concurrency` to a `verdict`, if an open loop fell behind because it had too few
    /// workers.
    pub(crate) fn with_advice(&self, verdict: String) -> String {
        match self.workers_to_try() {
            Some(workers) => format!(
                "{verdict}. All workers were busy, so try --concurrency {workers}. If that does not help, \
                 the server may be the limit"
            ),
            None => verdict,
        }
    }

    fn workers_to_try(&self) -> Option<u64> {
        /// This many workers overload no server.
        const FEW_WORKERS: u64 = 64;

        let summary = &self.summary;
        let fell_behind = self.verdict.exit_code == ExitStatus::Rate.code() || self.missed_rate().is_some();

        // More workers only help if they wait for something other than a CPU.
        let usable_cpus = self.machine.cpus.min(summary.concurrency) as f64;
        let is_cpu_bound = summary.cpu_s > 0.5 * usable_cpus * summary.elapsed_s;
        if !fell_behind || is_cpu_bound || summary.interrupted {
            return None;
        }

        // Little's law gives the mean number of calls in flight. A sine peaks at up to twice its mean rate,
        // and the root adds three standard deviations for Poisson arrivals.
        let in_flight = summary.offered_per_s? * self.service.as_ref()?.mean_ns / 1e9;
        let needed = (2.0 * in_flight + 3.0 * in_flight.sqrt()).ceil() as u64;

        // On a saturated server, calls get slower with every worker, so the estimate has no bound there.
        let workers = needed.min((summary.concurrency as u64).saturating_mul(2).max(FEW_WORKERS));
        (summary.concurrency as u64 + 1..=MAX_WORKERS)
            .contains(&workers)
            .then_some(workers)
    }

    /// The text and the main figure of the first invariant. The main figure is its detail up to the first
    /// parenthesis or semicolon.
    pub(crate) fn main_invariant(&self) -> Option<(&str, &str)> {
        let Check { label, detail, .. } = self.invariants.first()?;
        let end = [" (", "; "]
            .iter()
            .filter_map(|separator| detail.find(separator))
            .min();
        Some((label, &detail[..end.unwrap_or(detail.len())]))
    }

    /// The response times, or the service times if there are none.
    #[must_use]
    pub fn latency(&self) -> Option<&Latency> {
        self.response.as_ref().or(self.service.as_ref())
    }

    /// The latency to the effect, which is that of the operations unless they only queue their work.
    #[must_use]
    pub fn headline_latency(&self) -> Option<&Latency> {
        self.completed.latency.as_ref().or_else(|| self.latency())
    }
}

impl ClassReport {
    /// `record` is `None` if no operation had this outcome.
    fn new(class: &Class, label: &str, record: Option<&ClassStats>) -> Self {
        let messages = record.iter().flat_map(|record| &record.messages);

        Self {
            label: label.to_owned(),
            name: class.name.to_owned(),
            kind: class.kind,
            count: record.map_or(0, |record| record.count),
            service: record.and_then(|record| Latency::of(&record.service)),
            response: record.and_then(|record| Latency::of(record.response.as_ref()?)),
            messages: messages.map(ToString::to_string).collect(),
        }
    }
}

impl Summary {
    fn new(classes: &[ClassReport], config: &Config, run: &Run) -> Self {
        let operations = run.totals.operations;
        let errors: u64 = classes
            .iter()
            .filter(|class| class.kind == ClassKind::Error)
            .map(|class| class.count)
            .sum();

        let elapsed_s = run.elapsed.as_secs_f64();
        // In virtual time, the plan runs on a simulated clock, so there is no real rate to sustain.
        let offered_per_s = match &config.pacing {
            Pacing::Open { plan, .. } => Some(plan.rate),
            Pacing::Closed | Pacing::Virtual { .. } => None,
        };

        let is_open_loop = offered_per_s.is_some();
        let on_schedule = match run.planned {
            Some(planned) if is_open_loop => Some(run.totals.on_schedule as f64 / planned.max(1) as f64),
            _ => None,
        };

        Self {
            operations,
            planned: run.planned,
            elapsed_s,
            ops_per_s: run.ops_per_s(),
            concurrency: config.concurrency,
            offered_per_s,
            on_schedule,
            dropped: run.totals.dropped,
            error_rate: errors as f64 / operations.max(1) as f64,
            cpu_s: run.cpu_seconds,
            peak_rss_bytes: crate::process::peak_rss(),
            interrupted: run.interrupted,
            input_digest: run.digest.map(|digest| format!("{digest:016x}")),
        }
    }
}

impl Harness {
    /// Adds the share of time that this run spent outside of operations. It is known for closed loops only.
    #[must_use]
    pub fn with_run(self, config: &Config, run: &Run) -> Self {
        let totals = &run.totals;
        if !matches!(config.pacing, Pacing::Closed) || totals.timed == 0 {
            return Self { share: None, ..self };
        }

        // The time spent in operations, extrapolated from the timed ones to all.
        let timed_seconds = totals.service_nanos as f64 / 1e9;
        let busy_seconds = timed_seconds * totals.operations as f64 / totals.timed as f64;

        // At most one worker runs on each CPU, unless operations wait.
        let running_workers = config.concurrency.min(crate::cpus()) as f64;
        let available_seconds = (run.elapsed.as_secs_f64() * running_workers).max(f64::MIN_POSITIVE);

        // Operations that wait can overlap, and so add up to more than the available time. The share is then
        // unknown.
        let share = 1.0 - busy_seconds / available_seconds;
        Self {
            share: (share > 0.0).then_some(share),
            ..self
        }
    }
}

/// The quantiles of [`Latency::percentiles`], which reports show as a table.
const TABLE_QUANTILES: [f64; 10] = [0.0, 0.5, 0.75, 0.9, 0.95, 0.99, 0.999, 0.9999, 0.99999, 1.0];

impl Latency {
    /// The distribution in `histogram`; `None` if it is empty.
    #[must_use]
    pub fn of(histogram: &Histogram<u64>) -> Option<Self> {
        if histogram.is_empty() {
            return None;
        }

        let at = |quantile| Quantile {
            quantile,
            ns: histogram.value_at_quantile(quantile).min(histogram.max()),
        };

        Some(Self {
            count: histogram.len(),
            mean_ns: histogram.mean(),
            stdev_ns: histogram.stdev(),
            min_ns: histogram.min(),
            max_ns: histogram.max(),
            percentiles: TABLE_QUANTILES.iter().map(|quantile| at(*quantile)).collect(),
            spectrum: spectrum(histogram.len()).into_iter().map(at).collect(),
        })
    }

    /// The latency at a quantile of the table.
    #[must_use]
    pub fn at(&self, quantile: f64) -> Option<u64> {
        self.percentiles
            .iter()
            .find(|point| (point.quantile - quantile).abs() < 1e-9)
            .map(|point| point.ns)
    }
}

/// The quantiles for a plot on which 0.9 (one nine), 0.99 (two nines) and so on have equal distances. They go
/// as far as `count` operations can show: to 0.999 for a thousand. The last one is the maximum.
fn spectrum(count: u64) -> Vec<f64> {
    const POINTS_PER_NINE: f64 = 10.0;

    // The plot reaches at least 0.9, and at most nine nines.
    let max_nines = (count as f64).log10().clamp(1.0, 9.0);
    let mut quantiles: Vec<f64> = (0..)
        .map(|point: i32| f64::from(point) / POINTS_PER_NINE)
        .take_while(|nines| *nines <= max_nines)
        .map(|nines| 1.0 - 10_f64.powf(-nines))
        .collect();

    quantiles.push(1.0);
    quantiles
}
