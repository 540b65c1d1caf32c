//! The table of outcomes.
//!
//! A *class* is one outcome that the workload distinguishes, such as `allowed` or `timeout`. Only an open
//! loop, in which operations start at planned times, has response times; a closed loop has service times.

use super::{
    markup::{self, BAR_HEADER, bar, header_cells, table},
    plot::Style,
    text::{MISSING, escape, latency_ns, percent, share, shortened},
};
use crate::{ClassKind, ClassReport, Report, format::grouped};

/// A row for each class, with its messages below.
pub(super) fn section(report: &Report) -> String {
    if report.classes.is_empty() {
        return String::new();
    }

    let is_open_loop = report.response.is_some();
    let (classes, total) = report.shown_outcomes();
    let counted = match report.outcomes_of_work() {
        Some(_) => escape(&report.work.unit),
        None => "operations".to_owned(),
    };

    // All messages share about 24,000 characters, which bounds the size of the page.
    let messages: usize = report.classes.iter().map(|class| class.messages.len()).sum();
    let max_message_chars = (24_000 / messages.max(1)).clamp(80, 400);

    let rows: String = classes
        .iter()
        .zip(&Style::of_classes(&classes))
        .map(|(class, style)| row(class, style, total, is_open_loop, max_message_chars))
        .collect();

    let kind = if is_open_loop { "response" } else { "service" };
    let p50 = format!("p50 {kind}");
    let p99 = format!("p99 {kind}");
    let header_cells = header_cells(&["outcome", "counts as", &counted, "share"])
        + BAR_HEADER
        + &header_cells(&[&p50, &p99]);
    let introduction = "A rejection is a correct &#8220;no&#8221;, not an error.";
    markup::section(
        "Outcomes",
        introduction,
        &table("Outcomes", "outcomes", &header_cells, &rows),
    )
}

fn row(
    class: &ClassReport,
    style: &Style,
    operations: u64,
    is_open_loop: bool,
    max_message_chars: usize,
) -> String {
    let latency = if is_open_loop {
        &class.response
    } else {
        &class.service
    };
    let latency_at = |quantile| {
        let ns = latency.as_ref().and_then(|latency| latency.at(quantile));
        ns.map_or_else(|| MISSING.to_owned(), latency_ns)
    };

    let share_of_operations = share(class.count, operations);
    let messages: String = class
        .messages
        .iter()
        .map(|message| format!("<li>{}</li>", shortened(message, max_message_chars)))
        .collect();

    let messages = if messages.is_empty() {
        messages
    } else {
        format!(
            "<tr class=\"messages\"><td colspan=\"7\"><ul aria-label=\"first messages\">{messages}</ul></td></tr>\n"
        )
    };

    format!(
        "<tr{faint}><th scope=\"row\">{name}</th><td class=\"text\">{kind}</td><td>{count}</td>\
         <td class=\"share\">{percent}</td>{bar}<td data-name=\"p50\">{p50}</td><td data-name=\"p99\">{p99}</td></tr>\n{messages}",
        faint = if class.count == 0 { " class=\"faint\"" } else { "" },
        name = style.with_name(&shortened(&class.label, 120)),
        kind = match class.kind {
            ClassKind::Success => "success",
            ClassKind::Rejected => "rejection",
            ClassKind::Error => "error",
        },
        count = grouped(class.count),
        percent = percent(share_of_operations),
        bar = bar(&style.css, 100.0 * share_of_operations.min(1.0)),
        p50 = latency_at(0.5),
        p99 = latency_at(0.99),
    )
}
