//! The report as a single HTML page, without external files, which is readable without scripts.
//!
//! This file assembles the page and writes its header. Each submodule with a function `section` renders one
//! part.

use crate::{ExitStatus, Report};

mod axis;
mod example;
mod figures;
mod latency_table;
pub(crate) mod line_plot;
mod markup;
pub(crate) mod other_pages;
mod outcomes;
mod percentiles;
mod plot;
pub(crate) mod scale;
mod tables;
pub(crate) mod text;
mod timeline;

pub(crate) use text::quantile_name;
use text::{escape, percent, shortened};

/// Renders `report` as a page that needs no other files.
///
/// ```
/// # fn page(report: &bench::Report) {
/// let page = bench::html::render(report);
/// assert!(page.starts_with("<!DOCTYPE html>"));
/// # }
/// ```
///
/// The plots over time show only the operations, not any queued work that finishes later. Their percentiles
/// are per interval, so their average is not the percentile of the whole run.
#[must_use]
pub fn render(report: &Report) -> String {
    let name = escape(&report.benchmark);
    let body = [
        header(report),
        figures::section(report),
        percentiles::section(report),
        timeline::section(report),
        outcomes::section(report),
        latencies_and_checks(report),
        tables::ceilings(report),
        tables::measures(report),
        tables::facts(report),
        tables::origin_and_setup(report),
        report.example.as_ref().map(example::section).unwrap_or_default(),
        GLOSSARY.to_owned(),
    ]
    .concat();

    let title = format!("{}: {}", heading(report), escape(&report.verdict.text));
    let footer = format!(
        "<footer>{name} {}, report schema {}</footer>\n",
        escape(&report.version),
        report.schema
    );
    document(&title, &body, &footer)
}

/// All arguments are HTML.
fn document(title: &str, body: &str, footer: &str) -> String {
    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"{CONTENT_SECURITY_POLICY}\">\n\
         <meta name=\"color-scheme\" content=\"light dark\">\n<link rel=\"icon\" href=\"data:,\">\n\
         <title>{title}</title>\n<style>\n{STYLE}{plot_style}</style>\n</head>\n\
         <body>\n<main>\n{body}</main>\n{footer}\
         <script>\n{READ_OUT_SCRIPT}</script>\n</body>\n</html>\n",
        plot_style = line_plot::LinePlot::STYLE,
    )
}

const STYLE: &str = include_str!("html/style.css");
/// Shows the figures of a plot below it. Browsers show tooltips late, and not at all on touch screens.
const READ_OUT_SCRIPT: &str = include_str!("html/read_out.js");
/// Text that a report quotes from servers must not be able to load anything.
const CONTENT_SECURITY_POLICY: &str =
    "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; img-src data:";

/// The name of the benchmark with its algorithm and its backend, as HTML: `cache: lease, lru on redis`.
fn heading(report: &Report) -> String {
    let subject = &report.subject;
    let algorithms = match subject.algorithms.join(", ").as_str() {
        "" => String::new(),
        algorithms => format!(": {algorithms}"),
    };
    let backend = match subject.backend.as_deref() {
        None => String::new(),
        Some("memory") => " in memory".to_owned(),
        Some(server) => format!(" on {server}"),
    };

    let variant = algorithms + &backend + &subject.circumstances();
    escape(&report.benchmark) + &shortened(&variant, 120)
}

fn header(report: &Report) -> String {
    let (css_class, mark) = match report.verdict.exit_code {
        0 if report.missed_rate().is_some() || low_share_on_schedule(report).is_some() => ("warn", "!"),
        0 => ("good", "\u{2713}"),
        code if code == ExitStatus::Interrupted.code() => ("warn", "!"),
        _ => ("bad", "\u{2717}"),
    };

    let notes: String = notes(report)
        .iter()
        .map(|note| format!("<li>{note}</li>\n"))
        .collect();

    let notes = if notes.is_empty() {
        notes
    } else {
        format!("<ul class=\"notes\">\n{notes}</ul>\n")
    };

    format!(
        "<header>\n<p class=\"kicker\">Benchmark report</p>\n<h1>{name} <small>{version}</small></h1>\n\
         <p class=\"verdict {css_class}\"><span class=\"mark\" aria-hidden=\"true\">{mark}</span>\
         <span><strong>{verdict}</strong> <span class=\"code\">exit code {code}</span></span></p>\n\
         <p class=\"lead\">{lead}</p>\n{notes}</header>\n",
        name = heading(report),
        version = escape(&report.version),
        verdict = shortened(&capitalized(&report.with_advice(report.conclusion())), 600),
        code = report.verdict.exit_code,
        lead = figures::summary_sentence(report),
    )
}

/// The share of the planned operations that started in time, if it is too low to call the rate sustained.
fn low_share_on_schedule(report: &Report) -> Option<f64> {
    report.summary.on_schedule.filter(|share| *share < 0.99)
}

fn capitalized(text: &str) -> String {
    let mut chars = text.chars();
    match chars.next() {
        Some(first) => first.to_uppercase().chain(chars).collect(),
        None => String::new(),
    }
}

/// The warnings that a reader needs to interpret the figures, as HTML.
fn notes(report: &Report) -> Vec<String> {
    let summary = &report.summary;
    let mut notes = Vec::new();
    for invariant in report.invariants.iter().filter(|invariant| !invariant.held) {
        let name = shortened(&invariant.label, 200);
        let detail = shortened(&invariant.detail, 400);
        notes.push(format!("Check failed: {name}: {detail}"));
    }

    notes.extend(
        report
            .warnings()
            .map(|warning| shortened(&capitalized(warning), 400)),
    );
    notes.extend(report.debug_warning().map(capitalized));

    if let Some(batch) = report.batch_description() {
        let of_batches = match report.outcomes_of_work() {
            Some(_) => "Latencies",
            None => "Latencies and outcomes",
        };
        notes.push(format!(
            "One operation is {}. {of_batches} are those of whole batches.",
            escape(&batch)
        ));
    }

    if summary.interrupted {
        notes.push("The run was interrupted: the figures below cover the part that ran.".to_owned());
    }

    if let Some(share) = low_share_on_schedule(report) {
        notes.push(format!(
            "Only {} of the planned operations started within 10 ms of when they were due: the offered rate was \
             not sustained throughout, and response times include the wait.",
            percent(share)
        ));
    }

    let mean_service_ns = report.service.as_ref().map_or(0.0, |service| service.mean_ns);
    // Warn if reading the clock takes more than a tenth of an operation.
    if report.harness.clock_ns > 0.1 * mean_service_ns && mean_service_ns > 0.0 {
        notes.push(format!(
            "Reading the clock takes {} of the mean service time: the operation itself is faster than it looks.",
            percent((report.harness.clock_ns / mean_service_ns).min(1.0))
        ));
    }

    notes
}

fn latencies_and_checks(report: &Report) -> String {
    let latencies = latency_table::section(report);
    let checks = tables::checks(report) + &tables::harness(report);

    if latency_table::is_narrow(report) && !latencies.is_empty() {
        format!("<div class=\"columns\">\n{latencies}<div>\n{checks}</div>\n</div>\n")
    } else {
        latencies + &checks
    }
}

const GLOSSARY: &str = "<section class=\"glossary\">\n<h2>Words used here</h2>\n<dl>\n\
    <div><dt>Service time</dt><dd>from the start of an operation to its end.</dd></div>\n\
    <div><dt>Response time</dt><dd>from when an operation was due to its end: service time plus the wait before it. \
    This is what a caller feels.</dd></div>\n\
    <div><dt>Closed loop</dt><dd>each worker starts its next operation when its last one has ended. A slow operation \
    holds back those behind it, so their wait is in no figure.</dd></div>\n\
    <div><dt>Open loop</dt><dd>operations are due at times fixed beforehand, whether or not earlier ones have \
    ended. Waiting is counted.</dd></div>\n\
    <div><dt>p99</dt><dd>the 99th percentile: 99 of 100 operations took no longer.</dd></div>\n\
    <div><dt>Ceiling</dt><dd>what a part can do by itself on the same machine, measured in the same run.</dd></div>\n\
    </dl>\n</section>\n";
