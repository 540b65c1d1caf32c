//! The full report as text: first the verdict and the most important figures, and then the details.
//!
//! An *invariant* is a condition that a correct run meets. A *ceiling* is the throughput of the bare server.
//! The *harness* is the runner itself, whose overhead is shown. Rates are in the unit of the *work*, which is
//! what the user counts; one operation may be a batch of many.

use std::fmt::{self, Display, Formatter};

use super::{ClassReport, Harness, Latency, Report};
use crate::{
    ClassKind, ExitStatus, Screen,
    completed::is_other_unit,
    format::{bytes, grouped, nanos, quantity, separated},
    html::quantile_name,
    screen::{GREEN, RED, Style, YELLOW},
};

/// Formats everything that [`detailed_text`](Report::detailed_text) shows, without color and without wrapping
/// its sentences.
impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let wide = Screen {
            columns: 120,
            ..Screen::default()
        };
        FullText(self, &wide).fmt(f)
    }
}

impl Report {
    /// Formats the whole report for `screen`.
    #[must_use]
    pub fn detailed_text(&self, screen: &Screen) -> String {
        let text = FullText(self, screen).to_string();
        text.lines()
            .map(|line| fit_line(line, status(self), screen))
            .collect()
    }
}

/// The word for the verdict, and its color.
pub(super) fn status(report: &Report) -> (&'static str, Style) {
    match report.verdict.exit_code {
        0 if report.missed_rate().is_some() => ("OK", YELLOW),
        0 => ("OK", GREEN),
        code if code == ExitStatus::Interrupted.code() => ("INTERRUPTED", YELLOW),
        _ => ("FAILED", RED),
    }
}

/// Wraps a line below its second column, and colors a result at its start.
fn fit_line(line: &str, status: (&str, Style), screen: &Screen) -> String {
    let content = line.trim_start();
    let margin = line.len() - content.len();
    let (first_column, indent) = match content.split_once("  ") {
        Some((first, rest)) if margin <= 2 => (first, line.len() - rest.trim_start().len()),
        _ => ("", 4),
    };

    let marks = [status, ("held", GREEN), ("BROKEN", RED)];
    let mut line = match marks.iter().find(|(mark, _)| *mark == first_column) {
        Some((mark, style)) => line.replacen(mark, &screen.paint(style, mark), 1),
        None => line.to_owned(),
    };

    // Facts may contain plots that are made of blocks.
    if !screen.unicode {
        for (blocks, ascii) in [
            (['▁', '▂'], "_"),
            (['▃', '▄'], "-"),
            (['▅', '▆'], "="),
            (['▇', '█'], "#"),
        ] {
            line = line.replace(blocks, ascii);
        }
    }

    screen.wrap(&line, indent)
}

struct FullText<'a>(&'a Report, &'a Screen);

impl Display for FullText<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let Self(report, screen) = *self;

        write_headline(f, report)?;
        write_outcomes(f, report)?;
        write_latencies(f, report, screen)?;
        write_invariants(f, report)?;
        write_thresholds(f, report)?;
        write_facts(f, report, screen)?;
        write_ceilings(f, report)?;

        write_heading(f, "resources and cost of measuring")?;
        write_resources(f, report)?;
        write_harness(f, &report.harness, report.service.as_ref())?;

        write_heading(f, "configuration")?;
        write_configuration(f, report, screen)?;

        let verdict = match report.objection() {
            Some(objection) if report.verdict.exit_code == 0 => format!("ok, but {objection}"),
            _ => report.verdict.text.clone(),
        };
        write!(f, "\nverdict: {verdict}")
    }
}

/// The verdict and, in most reports, three figures: the throughput, the 99th percentile, and the most
/// important invariant.
fn write_headline(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    let (status, _) = status(report);
    let conclusion = report.with_advice(report.conclusion());

    writeln!(f, "{status}  {}: {conclusion}\n", report.benchmark)?;

    // The other figures of an incorrect run do not count.
    if report.invariants.iter().any(|invariant| !invariant.held) {
        for invariant in report.invariants.iter().filter(|invariant| !invariant.held) {
            writeln!(
                f,
                "  broken       {}: {}",
                invariant.label,
                separated(&invariant.detail)
            )?;
        }
        return Ok(());
    }

    write_key_figures(f, report)
}

fn write_key_figures(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    let completed = &report.completed;
    let rate = format!("{}/s", quantity(completed.per_s));
    write!(
        f,
        "  throughput   {rate:<12} {} {} in {:.3} s",
        grouped(completed.count),
        completed.unit,
        completed.elapsed_s
    )?;
    if report.work.batch > 1 && report.work.unit == completed.unit {
        write!(f, ", in batches of {}", grouped(report.work.batch))?;
    }
    // A shorter drain would be shown as zero.
    if completed.drain_s >= 0.001 {
        write!(f, ", the last {:.3} s for the backlog", completed.drain_s)?;
    }
    writeln!(f)?;

    write_shares(f, report)?;
    if let (Some(offered), Some(operations)) = (completed.offered_per_s, report.summary.offered_per_s)
        && is_other_unit(completed.per_operation)
    {
        let (offered, unit) = (format!("{}/s", quantity(offered)), &completed.unit);
        let operations = quantity(operations);
        writeln!(
            f,
            "  offered      {offered:<12} {unit}; --rate counts operations, {operations}/s"
        )?;
    }

    if let Some(latency) = report.headline_latency() {
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| percentile(latency, quantile));
        let scope = match (&completed.latency, report.batch_description()) {
            (Some(_), _) => "; each until it took effect".to_owned(),
            (None, Some(batch)) => format!("; each for {batch}"),
            (None, None) => String::new(),
        };
        writeln!(f, "  p99 latency  {p99:<12} p50 {p50}, slowest {max}{scope}")?;
    }

    for row in report.results() {
        writeln!(f, "  {:<11}  {:<12} {}", row.name, row.value, row.note)?;
    }
    for warning in report.warnings() {
        writeln!(f, "  warning      {warning}")?;
    }

    write_losses(f, report)?;

    if let Some(durability) = &report.durability {
        writeln!(f, "  durability   {}", durability.sentence())?;
    }

    if let Some((name, detail)) = report.main_invariant() {
        writeln!(f, "  correctness  {name}: {}", separated(detail))?;
    }

    if let Some(origin) = &report.origin
        && origin.profile == "debug"
    {
        writeln!(
            f,
            "\n  This is a debug build, many times slower than one by cargo build --release."
        )?;
    }

    Ok(())
}

/// Writes the shares of the outcomes in the completed work, if the workload has counted them.
fn write_shares(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    let Some(mut outcomes) = report.outcomes_of_work() else {
        return Ok(());
    };
    outcomes.retain(|class| class.kind != ClassKind::Error);

    let total = outcomes
        .iter()
        .map(|class| class.count as f64)
        .sum::<f64>()
        .max(1.0);
    let shares: Vec<_> = outcomes
        .iter()
        .map(|class| format!("{:.1} % {}", 100.0 * class.count as f64 / total, class.label))
        .collect();
    writeln!(f, "  of these     {}", shares.join(", "))
}

/// Writes the work that failed or was dropped, if there is any.
fn write_losses(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    let completed = &report.completed;
    let percent = |share: f64| format!("{:.2} %", 100.0 * share);

    if completed.failure_rate > 0.0 {
        let rate = percent(completed.failure_rate);
        write!(
            f,
            "  failed       {rate:<12} {} {}",
            grouped(completed.failed),
            completed.unit
        )?;
        match &report.injected_faults {
            Some(faults) => writeln!(f, "; injected: {faults}")?,
            None if report.failure().is_some() => {
                writeln!(f, "; --fail-on 'error_rate<0.2' sets your own limit")?;
            }
            None => writeln!(f)?,
        }
    }

    if completed.dropped > 0 {
        let attempted = completed.count as f64 + completed.failed as f64 + completed.dropped as f64;
        let rate = percent(completed.dropped as f64 / attempted);
        writeln!(
            f,
            "  dropped      {rate:<12} {} {}",
            grouped(completed.dropped),
            completed.unit
        )?;
    }

    Ok(())
}

pub(super) fn percentile(latency: &Latency, quantile: f64) -> String {
    latency
        .at(quantile)
        .map_or_else(String::new, |ns| nanos(ns as f64))
}

/// Writes a line for each class of outcomes, such as `allowed`, with its count and its share.
fn write_outcomes(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    match (report.batch_description(), report.outcomes_of_work()) {
        (Some(batch), None) => write_heading(f, &format!("outcomes, each of {batch}"))?,
        _ => write_heading(f, "outcomes")?,
    }

    let (classes, total) = report.shown_outcomes();
    let width = classes.iter().map(|class| class.label.len()).fold(16, usize::max);
    for class in &classes {
        write_outcome(f, class, total, width)?;
    }

    Ok(())
}

fn write_outcome(f: &mut Formatter<'_>, class: &ClassReport, operations: u64, width: usize) -> fmt::Result {
    let share = 100.0 * class.count as f64 / operations.max(1) as f64;
    let kind = if class.kind == ClassKind::Error {
        "  (error)"
    } else {
        ""
    };

    writeln!(
        f,
        "  {:<width$} {:>14}  {share:>6.2} %{kind}",
        class.label,
        grouped(class.count)
    )?;

    for message in &class.messages {
        writeln!(f, "    {message}")?;
    }
    Ok(())
}

fn write_latencies(f: &mut Formatter<'_>, report: &Report, screen: &Screen) -> fmt::Result {
    let operation = report
        .batch_description()
        .unwrap_or_else(|| "an operation".to_owned());
    let title = match report.response {
        Some(_) => format!("latency (response: from when {operation} was due; service: from its start)"),
        None => format!("latency, from the start of {operation} to its end"),
    };
    write_heading(f, &title)?;

    let mut columns = latency_columns(report);

    // If calls only queue their work, the headline quotes another latency than the first columns.
    if let Some(end_to_end) = &report.completed.latency {
        for (heading, _) in columns.iter_mut().filter(|(heading, _)| *heading == "all") {
            *heading = "call only";
        }
        if columns.iter().all(|(_, latency)| *latency != end_to_end) {
            columns.push(("end to end", end_to_end));
        }
    }

    // Columns that do not fit continue in another table.
    let mut start = 0;
    for end in 1..columns.len() {
        let width: usize = columns[start..=end]
            .iter()
            .map(|(heading, _)| column_width(heading))
            .sum();
        if ROW_NAME_WIDTH + width > screen.width() {
            write_latency_table(f, &columns[start..end])?;
            writeln!(f)?;
            start = end;
        }
    }
    write_latency_table(f, &columns[start..])
}

/// The width of the first column in the table of latencies, including the margin.
const ROW_NAME_WIDTH: usize = 11;

fn column_width(heading: &str) -> usize {
    heading.len().max(12) + 2
}

fn write_latency_table(f: &mut Formatter<'_>, columns: &[(&str, &Latency)]) -> fmt::Result {
    let Some((_, first)) = columns.first() else {
        return writeln!(f, "  none was timed");
    };

    // The table has a row of headings, a row for each percentile, and a row of means. All columns have the
    // same percentiles, so the first one names the rows.
    let headings = columns.iter().map(|(heading, _)| (*heading).to_owned());
    write_latency_row(f, "", columns, headings)?;

    for point in &first.percentiles {
        let cells = columns
            .iter()
            .map(|(_, latency)| percentile(latency, point.quantile));
        write_latency_row(f, &quantile_name(point.quantile), columns, cells)?;
    }

    let means = columns.iter().map(|(_, latency)| nanos(latency.mean_ns));
    write_latency_row(f, "mean", columns, means)
}

/// Writes `name`, and one of `cells` right-aligned below the heading of each column.
fn write_latency_row(
    f: &mut Formatter<'_>,
    name: &str,
    columns: &[(&str, &Latency)],
    cells: impl Iterator<Item = String>,
) -> fmt::Result {
    write!(f, "  {name:<9}")?;
    for ((heading, _), cell) in columns.iter().zip(cells) {
        let width = column_width(heading);
        write!(f, "{cell:>width$}")?;
    }
    writeln!(f)
}

/// The distributions for the table of latencies, each with the heading of its column.
fn latency_columns(report: &Report) -> Vec<(&str, &Latency)> {
    let mut columns = Vec::new();
    if let Some(response) = &report.response {
        columns.push(("response", response));
    }
    if let Some(service) = &report.service {
        let heading = if report.response.is_some() {
            "service"
        } else {
            "all"
        };
        columns.push((heading, service));
    }

    // The column of a single class would repeat that of all operations.
    if report.classes.iter().filter(|class| class.count > 0).count() > 1 {
        for class in &report.classes {
            let latency = class.response.as_ref().or(class.service.as_ref());
            columns.extend(latency.map(|latency| (class.label.as_str(), latency)));
        }
    }

    columns.extend(
        report
            .stages
            .iter()
            .map(|stage| (stage.name.as_str(), &stage.latency)),
    );
    columns
}

fn write_invariants(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    write_heading(f, "invariants, checked after the run")?;
    if report.invariants.is_empty() {
        return writeln!(f, "  none");
    }

    for invariant in &report.invariants {
        let mark = if invariant.held { "held  " } else { "BROKEN" };
        writeln!(
            f,
            "  {mark}  {}: {}",
            invariant.label,
            separated(&invariant.detail)
        )?;
    }

    Ok(())
}

/// Writes the thresholds: bounds that the user has set on figures of the run.
fn write_thresholds(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    if !report.thresholds.is_empty() {
        write_heading(f, "thresholds")?;
    }

    for threshold in &report.thresholds {
        let mark = if threshold.kept { "kept   " } else { "CROSSED" };
        let found = match threshold.found {
            Some(found) => format!("found {}", separated(&found.to_string())),
            None => "no such figure in this run".to_owned(),
        };

        writeln!(f, "  {mark} {}: {found}", threshold.text)?;
    }

    if !report.thresholds.is_empty() && report.failure().is_some() {
        writeln!(
            f,
            "  A run that failed keeps no bound on its throughput or latency."
        )?;
    }

    Ok(())
}

/// Writes the facts: figures that are specific to the pattern under test.
fn write_facts(f: &mut Formatter<'_>, report: &Report, screen: &Screen) -> fmt::Result {
    if !report.facts.is_empty() {
        write_heading(f, "more figures")?;
    }

    for fact in &report.facts {
        let value = separated(&fact.value);
        let line = format!("  {:<28} {value}", fact.label);

        // A long value gets its own line, so that plots stay aligned with each other.
        if line.chars().count() > screen.width() {
            writeln!(f, "  {}\n    {value}", fact.label)?;
        } else {
            writeln!(f, "{line}")?;
        }
    }

    Ok(())
}

fn write_ceilings(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    let completed = &report.completed;
    if !report.ceilings.is_empty() {
        write_heading(
            f,
            &format!(
                "ceilings in {} a second, measured in the same run",
                completed.unit
            ),
        )?;
    }

    for ceiling in &report.ceilings {
        let per_s = report.in_completed_units(ceiling.ops_per_s);
        let share = completed.per_s / per_s;
        let comparison = if share > 1.0 {
            format!("this run: {share:.1}x as fast")
        } else {
            format!("this run: {}", crate::format::percent(share))
        };
        writeln!(
            f,
            "  {:<40} {:>10}/s  {comparison}",
            ceiling.label,
            quantity(per_s)
        )?;
    }

    Ok(())
}

fn write_resources(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    let summary = &report.summary;

    // Only a run with a planned rate has an offered load.
    if let Some(offered) = report.completed.offered_per_s {
        write!(f, "  offered {} {}/s", quantity(offered), report.completed.unit)?;

        if let (Some(planned), Some(on_schedule)) = (summary.planned, summary.on_schedule) {
            // Dropped operations were too late to run, and have a count of their own.
            let started = summary.operations + summary.dropped;
            write!(
                f,
                ": {} operations planned, {:.2} % started on schedule",
                grouped(planned),
                100.0 * on_schedule
            )?;

            write!(
                f,
                ", {} dropped, {} never started",
                grouped(summary.dropped),
                grouped(planned.saturating_sub(started))
            )?;
        }

        writeln!(f)?;
    }

    write!(f, "  {:.2} s of CPU time", summary.cpu_s)?;
    if let Some(rss) = summary.peak_rss_bytes {
        write!(f, ", {} of memory at its peak", bytes(rss))?;
    }

    writeln!(f)?;
    if let Some(digest) = &summary.input_digest {
        writeln!(f, "  digest of all inputs: {digest}")?;
    }
    Ok(())
}

/// Writes what the measuring itself costs. Writes nothing if that was not measured.
fn write_harness(f: &mut Formatter<'_>, harness: &Harness, service: Option<&Latency>) -> fmt::Result {
    if harness.noop_ns <= 0.0 {
        return Ok(());
    }

    write!(
        f,
        "  reading the clock adds {} to every latency",
        nanos(harness.clock_ns)
    )?;

    if let Some(service) = service {
        let mean_without_clock = (service.mean_ns - harness.clock_ns).max(0.0);
        write!(f, "; the mean is {} without it", nanos(mean_without_clock))?;
    }

    writeln!(
        f,
        "\n  an empty operation takes {}, timed and recorded",
        nanos(harness.noop_ns)
    )?;

    if let Some(share) = harness.share {
        let share = 100.0 * share;
        writeln!(
            f,
            "  {share:.0} % of the workers' time went to making inputs, recording and checking"
        )?;
    }

    Ok(())
}

/// The flags, wrapped at the width of the screen, followed by the origin of the report.
fn write_configuration(f: &mut Formatter<'_>, report: &Report, screen: &Screen) -> fmt::Result {
    // A line also has a margin, and a gap before its last pair.
    let width = screen.width() - 4;

    let mut line = String::new();
    for (name, value) in report.shown_config() {
        let pair = format!("{name}={value}");
        if !line.is_empty() && line.len() + pair.len() > width {
            writeln!(f, "  {line}")?;
            line.clear();
        }

        line = if line.is_empty() {
            pair
        } else {
            format!("{line}  {pair}")
        };
    }

    if !line.is_empty() {
        writeln!(f, "  {line}")?;
    }

    match &report.origin {
        Some(origin) => writeln!(f, "  {}\n  {}", origin.command, origin.build_and_time()),
        None => Ok(()),
    }
}

fn write_heading(f: &mut Formatter<'_>, title: &str) -> fmt::Result {
    writeln!(f, "\n{title}")
}
