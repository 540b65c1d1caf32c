//! The report as text for a terminal: first the verdict and the most important figures, and then the details.
//!
//! An *invariant* is a condition that a correct run meets. A *ceiling* is the throughput of one part alone.
//! The *harness* is the runner itself, whose overhead is shown. Rates are in the unit of the *work*, which is
//! what the user counts; one operation may be a batch of many.

use std::fmt::{self, Display, Formatter};

use super::{ClassReport, Harness, Latency, Report};
use crate::{
    ClassKind, ExitStatus, ExtendedReport, Survives,
    completed::is_other_unit,
    format::{bytes, grouped, nanos, quantity, separated},
};

/// Formats the report for a terminal, and counts operations.
impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        ExtendedReport::from(self.clone()).fmt(f)
    }
}

/// Formats the report for a terminal, and counts in the unit of its work.
impl Display for ExtendedReport {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        // In this copy, the names of classes, invariants, facts and ceilings are replaced by their texts for
        // people.
        let report = &self.for_display();

        write_headline(f, report)?;
        write_outcomes(f, report)?;
        write_latencies(f, report)?;
        write_invariants(f, report)?;
        write_thresholds(f, report)?;
        write_facts(f, report)?;
        write_ceilings(f, report)?;

        write_heading(f, "resources and cost of measuring")?;
        write_resources(f, report)?;
        write_harness(f, &report.harness, report.service.as_ref())?;

        write_heading(f, "configuration")?;
        write_configuration(f, report)?;
        write!(f, "\nverdict: {}", report.verdict.text)
    }
}

/// The verdict and, in most reports, three figures: the throughput, the 99th percentile, and the most
/// important invariant.
fn write_headline(f: &mut Formatter<'_>, report: &ExtendedReport) -> fmt::Result {
    let status = match report.verdict.exit_code {
        0 => "OK",
        code if code == ExitStatus::Interrupted.code() => "INTERRUPTED",
        _ => "FAILED",
    };

    writeln!(f, "{status}  {}: {}\n", report.benchmark, report.conclusion())?;

    // The other figures of an incorrect run do not count.
    if report.invariants.iter().any(|invariant| !invariant.held) {
        for invariant in report.invariants.iter().filter(|invariant| !invariant.held) {
            writeln!(
                f,
                "  broken       {}: {}",
                invariant.name,
                separated(&invariant.detail)
            )?;
        }
        return Ok(());
    }

    write_key_figures(f, report)
}

fn write_key_figures(f: &mut Formatter<'_>, report: &ExtendedReport) -> fmt::Result {
    let completed = report.completed();
    let rate = format!("{}/s", quantity(completed.per_s));
    write!(
        f,
        "  throughput   {rate:<12} {} {} in {:.3} s",
        grouped(completed.count),
        completed.unit,
        completed.elapsed_s
    )?;
    if report.work().batch > 1 && report.work().unit == completed.unit {
        write!(f, ", in batches of {}", grouped(report.work().batch))?;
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

    write_losses(f, report)?;

    if let Some(durability) = report.durability() {
        writeln!(
            f,
            "  durability   {}",
            match durability.survives {
                Survives::Unknown => durability.to_string(),
                _ => format!("writes survive {durability}"),
            }
        )?;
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
fn write_shares(f: &mut Formatter<'_>, report: &ExtendedReport) -> fmt::Result {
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
        .map(|class| format!("{:.1} % {}", 100.0 * class.count as f64 / total, class.name))
        .collect();
    writeln!(f, "  of these     {}", shares.join(", "))
}

/// Writes the work that failed or was dropped, if there is any.
fn write_losses(f: &mut Formatter<'_>, report: &ExtendedReport) -> fmt::Result {
    let completed = report.completed();
    let percent = |share: f64| format!("{:.2} %", 100.0 * share);

    if completed.failure_rate > 0.0 {
        let rate = percent(completed.failure_rate);
        write!(
            f,
            "  failed       {rate:<12} {} {}",
            grouped(completed.failed),
            completed.unit
        )?;
        match report.injected_faults() {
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

fn percentile(latency: &Latency, quantile: f64) -> String {
    latency
        .at(quantile)
        .map_or_else(String::new, |ns| nanos(ns as f64))
}

/// Writes a line for each class of outcomes, such as `allowed`, with its count and its share.
fn write_outcomes(f: &mut Formatter<'_>, report: &ExtendedReport) -> fmt::Result {
    match (report.batch_description(), report.outcomes_of_work()) {
        (Some(batch), None) => write_heading(f, &format!("outcomes, each of {batch}"))?,
        _ => write_heading(f, "outcomes")?,
    }

    let (classes, total) = report.shown_outcomes();
    let width = classes.iter().map(|class| class.name.len()).fold(16, usize::max);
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
        class.name,
        grouped(class.count)
    )?;

    for message in &class.messages {
        writeln!(f, "    {message}")?;
    }
    Ok(())
}

fn write_latencies(f: &mut Formatter<'_>, report: &ExtendedReport) -> fmt::Result {
    let operation = report
        .batch_description()
        .unwrap_or_else(|| "an operation".to_owned());
    let title = match report.response {
        Some(_) => format!("latency (response: from when {operation} was due; service: from its start)"),
        None => format!("latency, from the start of {operation} to its end"),
    };
    write_heading(f, &title)?;

    let columns = latency_columns(report);
    let Some((_, first)) = columns.first() else {
        return writeln!(f, "  none was timed");
    };

    // The table has a row of headings, a row for each percentile, and a row of means. All columns have the
    // same percentiles, so the first one names the rows.
    let headings = columns.iter().map(|(heading, _)| (*heading).to_owned());
    write_latency_row(f, "", &columns, headings)?;

    for (row, point) in first.percentiles.iter().enumerate() {
        let cells = columns
            .iter()
            .map(|(_, latency)| nanos(latency.percentiles[row].ns as f64));
        write_latency_row(f, &quantile_name(point.quantile), &columns, cells)?;
    }

    let means = columns.iter().map(|(_, latency)| nanos(latency.mean_ns));
    write_latency_row(f, "mean", &columns, means)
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
        let width = heading.len().max(12) + 2;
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
            columns.extend(latency.map(|latency| (class.name.as_str(), latency)));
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

/// Names a quantile, such as `p99.9`, `min` or `max`.
fn quantile_name(quantile: f64) -> String {
    if quantile <= 0.0 {
        "min".to_owned()
    } else if quantile >= 1.0 {
        "max".to_owned()
    } else {
        // Five decimals are enough for every percentile of the table, and hide the binary rounding error.
        let percent = format!("{:.5}", 100.0 * quantile);
        format!("p{}", percent.trim_end_matches('0').trim_end_matches('.'))
    }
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
            invariant.name,
            separated(&invariant.detail)
        )?;
    }

    Ok(())
}

/// Writes the thresholds: bounds that the user has set on figures of the run.
fn write_thresholds(f: &mut Formatter<'_>, report: &ExtendedReport) -> fmt::Result {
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
fn write_facts(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    if !report.facts.is_empty() {
        write_heading(f, "more figures")?;
    }

    for fact in &report.facts {
        writeln!(f, "  {:<28} {}", fact.name, separated(&fact.value))?;
    }

    Ok(())
}

fn write_ceilings(f: &mut Formatter<'_>, report: &ExtendedReport) -> fmt::Result {
    let completed = report.completed();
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
        let percent = 100.0 * completed.per_s / per_s;
        writeln!(
            f,
            "  {:<40} {:>10}/s  {percent:.0} % of it reached",
            ceiling.name,
            quantity(per_s)
        )?;
    }

    Ok(())
}

fn write_resources(f: &mut Formatter<'_>, report: &ExtendedReport) -> fmt::Result {
    let summary = &report.summary;

    // Only a run with a planned rate has an offered load.
    if let Some(offered) = report.completed().offered_per_s {
        write!(f, "  offered {} {}/s", quantity(offered), report.completed().unit)?;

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

/// The flags, wrapped at the usual width, followed by the origin of the report.
fn write_configuration(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    const WIDTH: usize = 100;

    let mut line = String::new();
    for (name, value) in report.shown_config() {
        let pair = format!("{name}={value}");
        if !line.is_empty() && line.len() + pair.len() > WIDTH {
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
