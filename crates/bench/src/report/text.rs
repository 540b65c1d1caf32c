use std::fmt::{self, Display, Formatter};

use super::{Ceiling, ClassReport, Harness, Latency, Report, Summary};
use crate::{
    ClassKind, ExitStatus,
    format::{bytes, grouped, nanos, quantity, separated},
};

/// Formats the report for a terminal: first the verdict and the most important figures, and then the details.
impl Display for Report {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        headline(f, self)?;
        section(f, "outcomes")?;

        for class in &self.classes {
            outcome(f, class, self.summary.operations)?;
        }

        latencies(f, self)?;
        section(f, "invariants, checked after the run")?;

        for invariant in &self.invariants {
            let mark = if invariant.held { "held  " } else { "BROKEN" };
            writeln!(
                f,
                "  {mark}  {}: {}",
                invariant.name,
                separated(&invariant.detail)
            )?;
        }

        if self.invariants.is_empty() {
            writeln!(f, "  none")?;
        }

        if !self.thresholds.is_empty() {
            section(f, "thresholds")?;
        }

        for threshold in &self.thresholds {
            let mark = if threshold.kept { "kept   " } else { "CROSSED" };
            let found = threshold.found.map_or_else(
                || "no such figure in this run".to_owned(),
                |found| format!("found {}", separated(&found.to_string())),
            );
            writeln!(f, "  {mark} {}: {found}", threshold.text)?;
        }

        if !self.facts.is_empty() {
            section(f, "more figures")?;
            for fact in &self.facts {
                writeln!(f, "  {:<28} {}", fact.name, separated(&fact.value))?;
            }
        }

        if !self.ceilings.is_empty() {
            section(f, "upper bounds, measured in the same run")?;
            for ceiling in &self.ceilings {
                write_ceiling(f, ceiling, self.summary.ops_per_s)?;
            }
        }

        section(f, "resources and cost of measuring")?;
        summary(f, &self.summary)?;
        harness(f, &self.harness, self.service.as_ref())?;
        section(f, "configuration")?;
        configuration(f, self)?;
        write!(f, "\nverdict: {}", self.verdict.text)
    }
}

/// The verdict and, in most reports, three figures: the throughput, the 99th percentile, and the most
/// important invariant.
fn headline(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    let word = match report.verdict.exit_code {
        0 => "OK",
        code if code == ExitStatus::Interrupted.code() => "INTERRUPTED",
        _ => "FAILED",
    };

    writeln!(f, "{word}  {}: {}\n", report.benchmark, report.conclusion())?;

    let mut broken = report
        .invariants
        .iter()
        .filter(|invariant| !invariant.held)
        .peekable();

    if broken.peek().is_some() {
        return broken.try_for_each(|invariant| {
            writeln!(
                f,
                "  broken       {}: {}",
                invariant.name,
                separated(&invariant.detail)
            )
        });
    }

    let Summary {
        operations,
        elapsed_s,
        ops_per_s,
        ..
    } = &report.summary;

    writeln!(
        f,
        "  throughput   {:<12} {} operations in {elapsed_s:.3} s",
        format!("{}/s", quantity(*ops_per_s)),
        grouped(*operations)
    )?;

    if let Some(latency) = report.latency() {
        let at = |quantile| {
            latency
                .at(quantile)
                .map_or_else(String::new, |ns| nanos(ns as f64))
        };

        writeln!(
            f,
            "  p99 latency  {:<12} p50 {}, slowest {}",
            at(0.99),
            at(0.5),
            at(1.0)
        )?;
    }

    if let Some((name, detail)) = report.chief_invariant() {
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

fn summary(f: &mut Formatter<'_>, summary: &Summary) -> fmt::Result {
    if let Some(offered) = summary.offered_per_s {
        write!(f, "  offered {}/s", quantity(offered))?;

        if let (Some(planned), Some(on_schedule)) = (summary.planned, summary.on_schedule) {
            let started = summary.operations + summary.dropped;
            write!(
                f,
                ": {} planned, {:.2} % started on schedule",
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

    write!(f, "  {:.2} s of processor time", summary.cpu_s)?;
    if let Some(rss) = summary.peak_rss_bytes {
        write!(f, ", {} of memory at its peak", bytes(rss))?;
    }

    writeln!(f)?;
    if let Some(digest) = &summary.input_digest {
        writeln!(f, "  digest of all inputs: {digest}")?;
    }
    Ok(())
}

fn outcome(f: &mut Formatter<'_>, class: &ClassReport, operations: u64) -> fmt::Result {
    let share = 100.0 * class.count as f64 / operations.max(1) as f64;
    let kind = if class.kind == ClassKind::Error {
        "  (error)"
    } else {
        ""
    };

    writeln!(
        f,
        "  {:<16} {:>14}  {share:>6.2} %{kind}",
        class.name,
        grouped(class.count)
    )?;

    for message in &class.messages {
        writeln!(f, "    {message}")?;
    }
    Ok(())
}

fn latencies(f: &mut Formatter<'_>, report: &Report) -> fmt::Result {
    let open = report.response.is_some();
    section(
        f,
        if open {
            "latency (response: from when an operation was due; service: from its start)"
        } else {
            "latency, from the start of an operation to its end"
        },
    )?;

    let mut columns: Vec<(String, &Latency)> = Vec::new();
    if let Some(response) = &report.response {
        columns.push(("response".to_owned(), response));
    }

    if let Some(service) = &report.service {
        columns.push((if open { "service" } else { "all" }.to_owned(), service));
    }

    for class in report
        .classes
        .iter()
        .filter(|_| report.classes.iter().filter(|class| class.count > 0).count() > 1)
    {
        if let Some(latency) = class.response.as_ref().or(class.service.as_ref()) {
            columns.push((class.name.clone(), latency));
        }
    }

    columns.extend(
        report
            .stages
            .iter()
            .map(|stage| (stage.name.clone(), &stage.latency)),
    );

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

fn write_ceiling(f: &mut Formatter<'_>, ceiling: &Ceiling, ops_per_s: f64) -> fmt::Result {
    let ratio = ops_per_s / ceiling.ops_per_s;
    writeln!(
        f,
        "  {:<40} {:>10}/s  {:.0} % of it reached",
        ceiling.name,
        quantity(ceiling.ops_per_s),
        100.0 * ratio
    )
}
