//! The table of latencies on the HTML page: a row for each percentile, and a column for each [`Curve`]. A
//! curve is one distribution in the plot of percentiles, such as that of all operations, or that of one
//! outcome.

use super::{
    markup,
    percentiles::{Curve, curves},
    text::{MISSING, latency, latency_ns, quantile_name, shortened},
};
use crate::{Report, format::grouped};

/// Whether the table is narrow enough to fit something beside it.
pub(super) fn is_narrow(report: &Report) -> bool {
    curves(report).len() <= 3
}

/// A row for each quantile, and a column for each curve of the plot of percentiles.
pub(super) fn section(report: &Report) -> String {
    let curves = curves(report);
    let Some(first) = curves.first() else {
        return String::new();
    };

    let mut rows = String::new();
    for point in &first.latency.percentiles {
        rows += &row(&quantile_name(point.quantile), &curves, |curve| {
            curve.latency.at(point.quantile).map(latency_ns)
        });
    }

    rows += &row("mean", &curves, |curve| Some(latency(curve.latency.mean_ns)));
    rows += &row("std. deviation", &curves, |curve| {
        Some(latency(curve.latency.stdev_ns))
    });
    rows += &row("timed", &curves, |curve| Some(grouped(curve.latency.count)));

    let mut header_cells = markup::header_cells(&["percentile"]);
    for curve in &curves {
        header_cells += &markup::header_cells(&[&curve.style.with_name(&shortened(&curve.name, 40))]);
    }

    let table = markup::table("Latency by percentile", "ladder", &header_cells, &rows);
    markup::section("Latency", &introduction(report, first.latency.count), &table)
}

fn row(name: &str, curves: &[Curve<'_>], figure: impl Fn(&Curve<'_>) -> Option<String>) -> String {
    let cells: String = curves
        .iter()
        .map(|curve| format!("<td>{}</td>", figure(curve).unwrap_or_else(|| MISSING.to_owned())))
        .collect();

    format!("<tr><th scope=\"row\">{name}</th>{cells}</tr>\n")
}

fn introduction(report: &Report, timed: u64) -> String {
    let kind = if report.response.is_some() {
        "Response time counts from when an operation was due, service time from its start. By outcome: response time."
    } else {
        "Closed loop: service time only."
    };

    let operations = report.summary.operations;
    if timed < operations {
        format!(
            "{kind} {} of {} operations were timed.",
            grouped(timed),
            grouped(operations)
        )
    } else {
        kind.to_owned()
    }
}
