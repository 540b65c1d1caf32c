//! The sections of the page that are tables: checks, ceilings, facts, the configuration and the machine.
//!
//! Each function returns HTML. Texts of the report pass through `shortened`, which also escapes them.

use super::{
    markup::{BAR_HEADER, bar, header_cells, section, table},
    text::{MISSING, latency, percent, quantity, shortened},
};
use crate::{
    Ceiling, Check, Harness, MeasurementUnit, Report, ThresholdResult,
    format::{self, separated},
};

/// The longest text of a report that is shown, in characters.
const MAX_CHARS: usize = 1_000;

/// Invariants and thresholds.
pub(super) fn checks(report: &Report) -> String {
    let invariants: String = report.invariants.iter().map(invariant_row).collect();
    let invariants = if invariants.is_empty() {
        "<p>None was checked.</p>\n".to_owned()
    } else {
        table(
            "Checks",
            "plain",
            &header_cells(&["result", "must hold", "figures"]),
            &invariants,
        )
    };

    let introduction = "Conditions that a correct run must meet, checked after its last operation.";
    let mut html = section("Checks", introduction, &invariants);
    if !report.thresholds.is_empty() {
        let rows: String = report.thresholds.iter().map(threshold_row).collect();
        let thresholds = table(
            "Thresholds",
            "plain",
            &header_cells(&["result", "bound", "found"]),
            &rows,
        );
        html += &section("Thresholds", "Limits that were set by flags.", &thresholds);
    }

    html
}

fn invariant_row(invariant: &Check) -> String {
    let (css_class, badge) = if invariant.held {
        ("good", "held")
    } else {
        ("bad", "broken")
    };

    check_row(
        css_class,
        badge,
        &shortened(&invariant.label, MAX_CHARS),
        &shortened(&separated(&invariant.detail), MAX_CHARS),
    )
}

/// A row for an invariant or a threshold. `badge` is its result, such as `held`, and `css_class` the style of
/// that.
fn check_row(css_class: &str, badge: &str, name: &str, detail: &str) -> String {
    format!(
        "<tr><td class=\"badge\"><span class=\"{css_class}\">{badge}</span></td><th scope=\"row\">{name}</th>\
         <td class=\"text\">{detail}</td></tr>\n"
    )
}

fn threshold_row(threshold: &ThresholdResult) -> String {
    let (css_class, badge) = if threshold.kept {
        ("good", "kept")
    } else {
        ("bad", "crossed")
    };

    let found = match threshold.found {
        Some(found) => format_measured(&threshold.text, found),
        None => "this run has no such figure".to_owned(),
    };

    check_row(
        css_class,
        badge,
        &format!("<code>{}</code>", shortened(&threshold.text, MAX_CHARS)),
        &found,
    )
}

/// Formats a figure in the unit of its threshold. `text` is that threshold: the name of a metric, then `<` or
/// `>`, then the bound.
fn format_measured(text: &str, found: f64) -> String {
    let metric = text.split(['<', '>']).next().unwrap_or_default().trim();
    match metric {
        "error_rate" | "rate" => percent(found),
        "throughput" => format!("{}/s", quantity(found)),
        // All other metrics are latencies, in nanoseconds.
        _ => latency(found),
    }
}

/// The ceilings, next to the throughput of the run. A ceiling is the throughput of the server without
/// the pattern.
pub(super) fn ceilings(report: &Report) -> String {
    if report.ceilings.is_empty() {
        return String::new();
    }

    // The rates are in units of work, such as decisions. A ceiling counts operations, each of which may be a
    // batch of such units, so `in_completed_units` converts it. The highest rate gets a bar of the full width.
    let this_run = report.completed.per_s;
    let highest = report
        .ceilings
        .iter()
        .map(|ceiling| report.in_completed_units(ceiling.ops_per_s))
        .filter(|rate| rate.is_finite())
        .fold(this_run, f64::max);

    // `reached` is the text of the last column, and `css` the class that colours the bar.
    let row = |name: &str, rate: f64, reached: &str, css: &str| {
        let width = if rate.is_finite() && highest > 0.0 {
            100.0 * (rate / highest).clamp(0.0, 1.0)
        } else {
            0.0
        };

        let rate = quantity(rate);
        let bar = bar(css, width);
        format!("<tr><th scope=\"row\">{name}</th><td>{rate}/s</td>{bar}<td>{reached}</td></tr>\n")
    };

    let mut rows = row("this run", this_run, "", "own");
    for Ceiling { label, ops_per_s, .. } in &report.ceilings {
        let per_s = report.in_completed_units(*ops_per_s);
        rows += &row(
            &shortened(label, 200),
            per_s,
            &share_reached(this_run, per_s),
            "rest",
        );
    }

    let rate = format!("{} a second", shortened(&report.completed.unit, 40));
    let header_cells =
        header_cells(&["measured", &rate]) + BAR_HEADER + &header_cells(&["reached by this run"]);
    let introduction = "The throughput of each part alone on this machine, measured in the same run. The ratio depends less on the machine than the absolute figures.";
    section(
        "Ceilings",
        introduction,
        &table("Ceilings", "ceilings", &header_cells, &rows),
    )
}

/// The throughput of the run as a share of a ceiling; a dash if the ceiling is zero or implausibly small.
fn share_reached(this_run: f64, ceiling: f64) -> String {
    let ratio = this_run / ceiling;
    if ratio > 1.0 && ratio < 1e6 {
        format!("{ratio:.1} times as fast")
    } else if ratio.is_finite() && ratio <= 1.0 {
        format!("{ratio:.2} of it")
    } else {
        MISSING.to_owned()
    }
}

/// The facts: figures that are specific to the pattern under test.
pub(super) fn facts(report: &Report) -> String {
    let facts = report
        .facts
        .iter()
        .map(|fact| (fact.label.as_str(), separated(&fact.value)));

    section_of_pairs(
        "Facts",
        "Figures that are specific to the pattern.",
        &pairs(facts),
    )
}

/// The numbers of the pattern, for a report that has no highlights to present them.
pub(super) fn measures(report: &Report) -> String {
    if report.results().next().is_some() {
        return String::new();
    }

    let measures = report.measures.iter().map(|measure| {
        let value = match measure.unit {
            MeasurementUnit::Share => format::percent(measure.value),
            MeasurementUnit::Bytes => format::bytes(measure.value as u64),
            MeasurementUnit::Count => format::grouped(measure.value as u64),
            MeasurementUnit::Seconds => latency(measure.value * 1e9),
            MeasurementUnit::Ratio => quantity(measure.value),
        };
        (measure.name.as_str(), value)
    });
    section_of_pairs(
        "Measurements",
        "The numbers by which runs are compared.",
        &pairs(measures),
    )
}

/// Describes the overhead of the runner.
pub(super) fn harness(report: &Report) -> String {
    let Harness {
        clock_ns,
        noop_ns,
        share,
    } = report.harness;

    if !noop_ns.is_finite() || noop_ns <= 0.0 {
        return String::new();
    }

    let mut text = format!(
        "An operation that does nothing takes the runner {}, timing and recording included. Reading the clock takes {}, \
         which is part of every service time",
        latency(noop_ns),
        latency(clock_ns)
    );

    match &report.service {
        Some(service) => {
            let mean_without_clock = (service.mean_ns - clock_ns).max(0.0);
            text += &format!(
                ": the mean of {} is {} without it.",
                latency(service.mean_ns),
                latency(mean_without_clock)
            );
        }
        None => text.push('.'),
    }

    if let Some(share) = share {
        text += &format!(
            " Workers spent {} of their time outside of operations: making inputs, recording, checking.",
            percent(share)
        );
    }

    section("Cost of measuring", &text, "")
}

/// How the report was made, its flags, and its machine.
pub(super) fn origin_and_setup(report: &Report) -> String {
    let machine = &report.machine;
    let summary = &report.summary;
    let cpus = machine.cpus.to_string();
    let load = machine
        .load
        .filter(|load| load.is_finite())
        .map(|load| format!("{load:.2}"));
    let mut machine_pairs = vec![("system", machine.os.as_str()), ("CPUs", &cpus)];

    machine_pairs.extend(machine.cpu.as_deref().map(|cpu| ("CPU", cpu)));
    machine_pairs.extend(load.as_deref().map(|load| ("load before the run", load)));
    let digest = summary
        .input_digest
        .clone()
        .map(|digest| ("digest of all inputs", digest));
    let config = pairs(report.shown_config().chain(digest));
    let config = section_of_pairs("Configuration", "All flags that affect the measurement.", &config);

    let machine = section_of_pairs(
        "Machine",
        "Reports from different machines are not comparable.",
        &pairs(machine_pairs),
    );

    format!(
        "{}<div class=\"columns\">\n{config}{machine}</div>\n",
        origin(report)
    )
}

/// How to reproduce the report.
fn origin(report: &Report) -> String {
    let Some(origin) = &report.origin else {
        return String::new();
    };

    let mut build = vec![("began", origin.began.as_str()), ("build", &origin.profile)];
    build.extend(origin.commit.as_deref().map(|commit| ("commit", commit)));
    let command = format!("<code>{}</code>", shortened(&origin.command, MAX_CHARS));
    section_of_pairs("Made by", &command, &pairs(build))
}

/// A section around `list`, which is a result of `pairs`; empty if the list is.
fn section_of_pairs(title: &str, introduction: &str, list: &str) -> String {
    if list.is_empty() {
        return String::new();
    }
    section(
        title,
        introduction,
        &format!("<dl class=\"pairs\">\n{list}</dl>\n"),
    )
}

/// Names and values as the entries of a definition list.
fn pairs<'a>(pairs: impl IntoIterator<Item = (&'a str, impl AsRef<str>)>) -> String {
    pairs
        .into_iter()
        .map(|(name, value)| {
            format!(
                "<div><dt>{}</dt><dd>{}</dd></div>\n",
                shortened(name, 200),
                shortened(value.as_ref(), MAX_CHARS)
            )
        })
        .collect()
}
