//! The report as text for a terminal: first the verdict and the most important figures, and then the details.
//!
//! An *invariant* is a condition that a correct run meets. A *ceiling* is the throughput of one part alone.
//! The *harness* is the runner itself, whose overhead is shown. Rates are in the unit of the *work*, which is
//! what the user counts; one operation may be a batch of many.

use std::fmt::{self, Display, Formatter};

use super::{ClassReport, Harness, Latency, Report};
use crate::{
    ClassKind, ExitStatus, ExtendedReport,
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
        let report = &self.for_display();

        headline(f, report)?;
        outcomes(f, report)?;
        latencies(f, report)?;
        invariants(f, report)?;
        thresholds(f, report)?;
        facts(f, report)?;
        ceilings(f, report)?;

        section(f, "resources and cost of measuring")?;
        resources(f, report)?;
        harness(f, &report.harness, report.service.as_ref())?;

        section(f, "configuration")?;
        configuration(f, report)?;
        write!(f, "\nverdict: {}", report.verdict.text)
    }
}

fn outcomes(f: &mut Formatter<'_>, report: &ExtendedReport) -> fmt::Result {
    match report.batch_description() {
        Some(batch) => section(f, &format!("outcomes, each of {batch}"))?,
        None => section(f, "outcomes")?,
    }

    let width = report
        .classes
        .iter()
        .map(|class| class.name.len())
        .fold(16, usize::max);
    for class in &report.classes {
        outcome(f, class, report.summary.operations, width)?;
    }

    Ok(())
}

fn invariants(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    section(f, "invariants, checked after the run")?;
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

fn thresholds(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    if !report.thresholds.is_empty() {
        section(f, "thresholds")?;
    }

    for threshold in &report.thresholds {
        let mark = if threshold.kept { "kept   " } else { "CROSSED" };
        let found = match threshold.found {
            Some(found) => format!("found {}", separated(&found.to_string())),
            None => "no such figure in this run".to_owned(),
        };

        writeln!(f, "  {mark} {}: {found}", threshold.text)?;
    }

    Ok(())
}

fn facts(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    if !report.facts.is_empty() {
        section(f, "more figures")?;
    }

    for fact in &report.facts {
        writeln!(f, "  {:<28} {}", fact.name, separated(&fact.value))?;
    }

    Ok(())
}

fn ceilings(f: &mut Formatter<'_>, report: &ExtendedReport) -> fmt::Result {
    let work = report.work();
    if !report.ceilings.is_empty() {
        section(
            f,
            &format!("ceilings in {} a second, measured in the same run", work.unit),
        )?;
    }

    for ceiling in &report.ceilings {
        let per_s = report.in_units(ceiling.ops_per_s);
        let percent = 100.0 * work.per_s / per_s;
        writeln!(
            f,
            "  {:<40} {:>10}/s  {percent:.0} % of it reached",
            ceiling.name,
            quantity(per_s)
        )?;
    }

    Ok(())
}

/// The verdict and, in most reports, three figures: the throughput, the 99th percentile, and the most
/// important invariant.
fn headline(f: &mut Formatter<'_>, report: &ExtendedReport) -> fmt::Result {
    let word = match report.verdict.exit_code {
        0 => "OK",
        code if code == ExitStatus::Interrupted.code() => "INTERRUPTED",
        _ => "FAILED",
    };

    writeln!(f, "{word}  {}: {}\n", report.benchmark, report.conclusion())?;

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

    let work = report.work();
    let rate = format!("{}/s", quantity(work.per_s));
    let seconds = report.summary.elapsed_s;
    writeln!(
        f,
        "  throughput   {rate:<12} {} {} in {seconds:.3} s",
        grouped(work.count),
        work.unit
    )?;

    if let Some(latency) = report.latency() {
        let [p50, p99, max] = [0.5, 0.99, 1.0].map(|quantile| percentile(latency, quantile));
        let batch = report
            .batch_description()
            .map(|batch| format!("; each for {batch}"));
        writeln!(
            f,
            "  p99 latency  {p99:<12} p50 {p50}, slowest {max}{}",
            batch.unwrap_or_default()
        )?;
    }

    if let Some((name, detail)) = report.main_invariant() {
        writeln!(f, "  correctness  {name}: {}", separated(detail))?;
    }

    if report
        .origin
        .as_ref()
        .is_some_and(|origin| origin.profile == "debug")
    {
        writeln!(
            f,
            "\n  This is a debug build, many times slower than one by cargo build --release."
        )?;
    }

    Ok(())
}

fn percentile(latency: &Latency, quantile: f64) -> String {
    latency
        .at(quantile)
        .map_or_else(String::new, |ns| nanos(ns as f64))
}

/// The flags, wrapped at the usual width, followed by the origin of the report.
fn configuration(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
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

fn section(f: &mut Formatter<'_>, title: &str) -> fmt::Result {
    writeln!(f, "\n{title}")
}

fn resources(f: &mut Formatter<'_>, report: &ExtendedReport) -> fmt::Result {
    let summary = &report.summary;

    if let Some(offered) = summary.offered_per_s {
        write!(
            f,
            "  offered {} {}/s",
            quantity(report.in_units(offered)),
            report.work().unit
        )?;

        if let (Some(planned), Some(on_schedule)) = (summary.planned, summary.on_schedule) {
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

fn outcome(f: &mut Formatter<'_>, class: &ClassReport, operations: u64, width: usize) -> fmt::Result {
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

fn latencies(f: &mut Formatter<'_>, report: &ExtendedReport) -> fmt::Result {
    let operation = report
        .batch_description()
        .unwrap_or_else(|| "an operation".to_owned());
    let title = match report.response {
        Some(_) => format!("latency (response: from when {operation} was due; service: from its start)"),
        None => format!("latency, from the start of {operation} to its end"),
    };
    section(f, &title)?;

    let columns = latency_columns(report);
    let Some((_, first)) = columns.first() else {
        return writeln!(f, "  none was timed");
    };

    write!(f, "  {:<9}", "")?;
    let width = |name: &str| name.len().max(12) + 2;

    for (name, _) in &columns {
        write!(f, "{name:>width$}", width = width(name))?;
    }

    writeln!(f)?;

    for (row, point) in first.percentiles.iter().enumerate() {
        write!(f, "  {:<9}", quantile_name(point.quantile))?;

        for (name, latency) in &columns {
            write!(
                f,
                "{:>width$}",
                nanos(latency.percentiles[row].ns as f64),
                width = width(name)
            )?;
        }

        writeln!(f)?;
    }

    write!(f, "  {:<9}", "mean")?;
    for (name, latency) in &columns {
        write!(f, "{:>width$}", nanos(latency.mean_ns), width = width(name))?;
    }
    writeln!(f)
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

fn harness(f: &mut Formatter<'_>, harness: &Harness, service: Option<&Latency>) -> fmt::Result {
    if harness.noop_ns <= 0.0 {
        return Ok(());
    }

    write!(
        f,
        "  reading the clock adds {} to every latency",
        nanos(harness.clock_ns)
    )?;

    if let Some(service) = service {
        let net = (service.mean_ns - harness.clock_ns).max(0.0);
        write!(f, "; the mean is {} without it", nanos(net))?;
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
