//! The short report, which fits one screen. It says whether the run worked, how fast it was, and what the
//! pattern achieved.
//!
//! Only the histogram and the last hint give way when space is short. Failures and warnings are always shown.

use std::collections::BTreeSet;

use super::{histogram, subject::product, text::status};
use crate::{
    ClassKind, ExitStatus, Report, Run, Screen, Survives,
    format::{grouped, nanos, percent, quantity, separated},
    highlight::Row,
    screen::{BOLD, RED, YELLOW},
};

/// More buckets are harder to take in at a glance.
const MAX_BUCKETS: usize = 10;
/// The least width of the names and of the values in the headline.
const CELL_WIDTH: usize = 12;

impl Report {
    /// Formats the report on `run` for one screen: the verdict, the throughput, the latency, the
    /// [highlights](Self::highlights), the checks, and a latency histogram. `hint` is the last line, where
    /// you can say how to get more.
    ///
    /// Failures and warnings are never left out. If they do not fit, the verdict is repeated at the end.
    ///
    /// The checks are summed up by the `detail` of the first invariant, up to a parenthesis or semicolon, so
    /// write that as a sentence. If the ceiling with the id `server` exists, the throughput is compared to it,
    /// unless the workload counts its [completed work](crate::Workload::completed) itself.
    #[must_use]
    pub fn short_text(&self, run: &Run, screen: &Screen, hint: &str) -> String {
        let is_correct = self.invariants.iter().all(|invariant| invariant.held);

        // The figures of an incorrect run do not count.
        let mut text = title(self, &self.full_name(), screen) + "\n";
        if is_correct {
            // A ceiling counts calls, which says nothing about work that calls only queue.
            let server = self.server_ceiling().filter(|_| run.completion.is_none());
            text += &table(&headline(self, server), screen);
        }

        let problems = problems(self, screen);
        if is_correct && !problems.is_empty() {
            text.push('\n');
        }
        text += &problems;

        // One row is left for the prompt of the shell.
        let max_lines = screen.rows.saturating_sub(1);
        let hint = format!("\n{}", screen.wrap(&format!("  {hint}"), 2));
        let free_lines = max_lines.checked_sub(text.lines().count() + hint.lines().count());

        if let Some(free_lines) = free_lines {
            if is_correct {
                text += &latency_histogram(self, run, free_lines, screen).unwrap_or_default();
            }
            text += &hint;
        } else if text.lines().count() > max_lines && self.objection().is_some() {
            text += &format!("\n{}", title(self, &self.benchmark, screen));
        }

        text
    }

    /// The name of the benchmark with its algorithms: `cache (lease, lru)`.
    fn full_name(&self) -> String {
        match self.subject.algorithms.join(", ").as_str() {
            "" => self.benchmark.clone(),
            algorithms => format!("{} ({algorithms})", self.benchmark),
        }
    }

    /// What the bare server did, such as `bare GETs, 64 in flight`, and its throughput per second.
    fn server_ceiling(&self) -> Option<(&str, f64)> {
        let mut ceilings = self.ceilings.iter();
        let server = ceilings.find(|ceiling| ceiling.id.as_deref() == Some("server"))?;
        Some((&server.label, self.in_units(server.ops_per_s)))
    }

    /// Says why the run is not simply good, with advice if there is any.
    pub(super) fn objection(&self) -> Option<String> {
        let broken = self.invariants.iter().filter(|invariant| !invariant.held).count();
        if broken > 0 {
            let checks = self.invariants.len();
            return Some(format!(
                "{broken} of {checks} checks failed, so no figures are shown"
            ));
        }

        let reason = match self.verdict.exit_code {
            0 => format!("the rate was not sustained: {}", self.missed_rate()?),
            code if code == ExitStatus::Interrupted.code() => {
                "the figures cover only part of the run".to_owned()
            }
            _ => self.verdict.text.clone(),
        };
        Some(self.with_advice(reason))
    }
}

/// The verdict: `OK  cache (lease, lru) on Redis: 10,000,000 requests in 75.2 s`.
fn title(report: &Report, name: &str, screen: &Screen) -> String {
    let (word, style) = status(report);
    let durability = report.durability.as_ref();
    let is_stored = durability.is_some_and(|it| it.survives > Survives::Nothing);
    let storage = match report.subject.backend.as_deref() {
        None => "",
        // Some commands also use this backend for a directory.
        Some("memory") if is_stored => " on disk",
        Some("memory") => " in memory",
        Some(server) => &format!(" on {}", product(server)),
    };

    let outcome = report.objection().unwrap_or_else(|| amount(report));
    let line = format!(
        "{}  {name}{storage}{}: {outcome}",
        screen.paint(style, word),
        report.subject.circumstances()
    );
    screen.wrap(&line, word.len() + 2)
}

/// The completed work and its time: `10,000,000 requests in 75.2 s`.
fn amount(report: &Report) -> String {
    let completed = &report.completed;
    let time = nanos(completed.elapsed_s * 1e9);
    format!("{} {} in {time}", grouped(completed.count), completed.unit)
}

fn headline(report: &Report, server: Option<(&str, f64)>) -> Vec<Row> {
    let completed = &report.completed;
    let rate = format!("{}/s", quantity(completed.per_s));
    let mut rows = vec![Row::new("throughput", rate, throughput_note(report, server))];

    if let (Some(offered), Some(on_schedule)) = (completed.offered_per_s, report.summary.on_schedule)
        && !report.summary.interrupted
    {
        let note = format!("{} of the calls started on time", percent(on_schedule));
        rows.push(Row::new("offered", format!("{}/s", quantity(offered)), note));
    }

    if let Some(latency) = report.headline_latency() {
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| super::text::percentile(latency, quantile));
        let is_of_batches = completed.latency.is_none() && report.work.batch > 1;
        let scope = if is_of_batches { "; per batch" } else { "" };
        rows.push(Row::new(
            "p99 latency",
            p99,
            format!("p50 {p50}, slowest {max}{scope}"),
        ));
    }

    rows.extend(report.results().cloned());

    if let Some((_, sentence)) = report.main_invariant() {
        let passed = format!("{} passed", report.invariants.len());
        rows.push(Row::new("checks", passed, separated(sentence)));
    }

    // A run that stores nothing says `in memory` in its title.
    if let Some(durability) = &report.durability
        && durability.survives > Survives::Nothing
    {
        let note = format!("writes survive {}", durability.survives);
        rows.push(Row::new("durability", durability.survives.in_two_words(), note));
    }

    rows
}

fn throughput_note(report: &Report, server: Option<(&str, f64)>) -> String {
    // The title has the amount, unless it has to explain a problem.
    if report.objection().is_some() {
        return amount(report);
    }

    // A ceiling says nothing about a run at a fixed rate, or about one whose calls mostly bypass the server.
    let is_at_full_load = report.summary.offered_per_s.is_none();
    let is_in_memory = report.subject.backend.as_deref() == Some("memory");
    match server.map(|(work, per_s)| (work, report.completed.per_s / per_s)) {
        Some((work, share)) if share <= 1.0 && is_at_full_load && !is_in_memory => {
            format!("{} of what the bare server achieves ({work})", percent(share))
        }
        _ => {
            let workers = report.summary.concurrency as u64;
            let plural = if workers == 1 { "" } else { "s" };
            format!(
                "{}, with {} worker{plural}",
                report.completed.unit,
                grouped(workers)
            )
        }
    }
}

fn table(rows: &[Row], screen: &Screen) -> String {
    let name_width = rows
        .iter()
        .map(|row| row.name.len() + 1)
        .fold(CELL_WIDTH, usize::max);

    let mut text = String::new();
    for Row { name, value, note } in rows {
        let padding = " ".repeat(CELL_WIDTH.saturating_sub(value.len()));
        let line = format!(
            "  {name:<name_width$} {}{padding} {note}",
            screen.paint(BOLD, value)
        );
        text += &screen.wrap(&line, name_width + CELL_WIDTH + 4);
    }
    text
}

/// A line for each broken invariant, crossed threshold, kind of failure and warning.
fn problems(report: &Report, screen: &Screen) -> String {
    let mut text = String::new();
    let mut add = |style, mark: &str, problem: &str| {
        text += &screen.wrap(
            &format!("  {}  {problem}", screen.paint(style, mark)),
            mark.len() + 4,
        );
    };

    for invariant in report.invariants.iter().filter(|invariant| !invariant.held) {
        add(
            RED,
            "BROKEN",
            &format!("{}: {}", invariant.label, separated(&invariant.detail)),
        );
    }
    for threshold in report.thresholds.iter().filter(|threshold| !threshold.kept) {
        add(RED, "CROSSED", &threshold.text);
    }

    // Failures that the user has injected or allowed are no reason for alarm.
    let style = if report.failure().is_some() { RED } else { YELLOW };
    for failure in failures(report) {
        add(style, "failed", &failure);
    }

    let completed = &report.completed;
    if completed.dropped > 0 {
        add(
            YELLOW,
            "dropped",
            &format!("{} {}", grouped(completed.dropped), completed.unit),
        );
    }
    if report.summary.dropped > 0 {
        add(
            YELLOW,
            "dropped",
            &format!("{} late calls", grouped(report.summary.dropped)),
        );
    }

    for warning in report.warnings() {
        add(YELLOW, "warning", warning);
    }
    if let Some(warning) = report.debug_warning() {
        add(YELLOW, "warning", warning);
    }

    text
}

/// Describes the failed work, followed by the first error messages.
fn failures(report: &Report) -> Vec<String> {
    let completed = &report.completed;
    let mut failures = Vec::from_iter(completed.error.clone());

    if completed.failure_rate > 0.0 {
        let remark = match (&report.injected_faults, report.failure()) {
            (Some(faults), _) => format!("; injected: {faults}"),
            (None, Some(_)) => "; --fail-on 'error_rate<0.2' sets your own limit".to_owned(),
            (None, None) => String::new(),
        };
        let share = percent(completed.failure_rate);
        failures.push(format!(
            "{} {} ({share}){remark}",
            grouped(completed.failed),
            completed.unit
        ));
    }

    for class in report
        .classes
        .iter()
        .filter(|class| class.kind == ClassKind::Error)
    {
        // Calls often fail with the same message.
        failures.extend(BTreeSet::from_iter(&class.messages).into_iter().cloned());
    }

    failures
}

/// The histogram of the latency that the headline quotes, with its heading, in at most `max_lines`.
fn latency_histogram(report: &Report, run: &Run, max_lines: usize, screen: &Screen) -> Option<String> {
    let operation = report.batch_description().unwrap_or_else(|| "a call".to_owned());
    let heading = match (&report.completed.latency, &report.response) {
        (Some(_), _) => format!("latency of {}, end to end", report.completed.unit),
        (None, Some(_)) => format!("latency of {operation}, from when it was due"),
        (None, None) => format!("latency of {operation}"),
    };
    let heading = format!("\n{}", screen.wrap(&format!("  {heading}"), 2));

    let max_buckets = max_lines.checked_sub(heading.lines().count())?.min(MAX_BUCKETS);
    Some(heading + &histogram::draw(&run.headline_histogram()?, max_buckets, screen)?)
}
