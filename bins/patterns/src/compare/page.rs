//! Formats the results as one HTML page without scripts or external files: for each comparison its table,
//! the findings, a plot of each column, and the commands.
//!
//! A plot is a list with a track for each row, laid out by `page.css`, so it fits any width of screen.

use std::fmt::Write as _;

use bench::__private::{
    format::{nanos, quantity},
    html::{self, Line, LinePlot, escape},
};

use super::{
    columns::{Column, Figure},
    findings::{self, Section},
    pattern::Unit,
    results::{Comparison, Outcome, Results, Row},
    slo::Goal,
};

const STYLE: &str = include_str!("page.css");

/// Text that the page quotes from servers must not be able to load anything.
const CONTENT_POLICY: &str = "default-src 'none'; style-src 'unsafe-inline'; img-src data:";

/// If the largest value of a plot is this many times the smallest, small bars would vanish. The plot then has
/// dots on a logarithmic axis.
const MAX_LINEAR_RANGE: f64 = 50.0;

pub(super) fn render(results: &Results) -> String {
    let names: Vec<_> = results
        .comparisons
        .iter()
        .map(|comparison| comparison.pattern)
        .collect();
    let title = match names.len() {
        ..=3 => format!("{} compared", names.join(", ")),
        count => format!("{count} patterns compared"),
    };

    // Writing to a `String` cannot fail, so the results of `write!` are ignored throughout this file.
    let mut body = format!(
        "<h1>{title}</h1>\n<p class=\"soft\">{}</p>\n",
        escape(&findings::environment(results))
    );
    for warning in findings::warnings(results) {
        let _ = writeln!(body, "<p class=\"warning\">{}</p>", escape(&warning));
    }
    for comparison in &results.comparisons {
        body += &article(comparison);
    }

    format!(
        "<!DOCTYPE html>\n<html lang=\"en\">\n<head>\n<meta charset=\"utf-8\">\n\
         <meta name=\"viewport\" content=\"width=device-width, initial-scale=1\">\n\
         <meta http-equiv=\"Content-Security-Policy\" content=\"{CONTENT_POLICY}\">\n\
         <link rel=\"icon\" href=\"data:,\">\n<title>{title}</title>\n<style>\n{STYLE}{plot_style}</style>\n</head>\n\
         <body>\n<main>\n{body}</main>\n</body>\n</html>\n",
        plot_style = LinePlot::STYLE
    )
}

/// The part of the page for the comparison of one pattern.
fn article(comparison: &Comparison) -> String {
    let columns = Column::all_of(comparison);
    let mut html = format!(
        "<article>\n<h2>{}</h2>\n<p>{}</p>\n",
        comparison.pattern, comparison.definition.about
    );

    if !comparison.rows.is_empty() {
        let _ = writeln!(
            html,
            "<p class=\"soft\">{}</p>",
            escape(&findings::method(comparison))
        );
        html += &table(comparison, &columns);
    }

    if let Some(goal) = &comparison.slo {
        html += &latency_plot(comparison, goal);
    }

    html += "<div class=\"plots\">\n";
    for column in &columns {
        // The spread between rounds and the batch size describe the measurement, and get no plot.
        if !matches!(column.figure, Figure::Noise | Figure::Batch) {
            html += &plot(comparison, column);
        }
    }
    html += "</div>\n";

    for section in findings::sections(comparison) {
        html += &list(&section);
    }

    let legend = columns
        .iter()
        .map(|column| (column.heading.clone(), column.about.clone()));
    let commands = comparison
        .rows
        .iter()
        .map(|row| (row.name(), row.command.clone()));
    html += &collapsed_list("The run at each rate", &steps(comparison));
    html += &collapsed_list("Columns", &legend.collect::<Vec<_>>());
    html += &collapsed_list("The command of each row", &commands.collect::<Vec<_>>());

    html + "</article>\n"
}

fn table(comparison: &Comparison, columns: &[Column]) -> String {
    let mut html = format!(
        "<div class=\"scroll\" role=\"region\" aria-label=\"{}\" tabindex=\"0\">\n<table>\n<thead><tr><td></td>",
        comparison.pattern
    );
    for column in columns {
        let _ = write!(
            html,
            "<th scope=\"col\" title=\"{}\">{}</th>",
            escape(&column.about),
            escape(&column.heading)
        );
    }
    html += "<th scope=\"col\">invariants</th></tr></thead>\n<tbody>\n";

    for row in &comparison.rows {
        let _ = write!(html, "<tr><th scope=\"row\">{}</th>", row_label(comparison, row));
        for column in columns {
            let _ = write!(html, "<td>{}</td>", column.cell(row));
        }

        let class = match row.outcome {
            Outcome::Held { .. } if row.caveats.is_empty() => "good",
            Outcome::Held { .. } => "caveat",
            Outcome::NotRun => "soft",
            Outcome::Broken { .. } | Outcome::Failed { .. } => "bad",
        };
        let _ = writeln!(html, "<td class=\"{class}\">{}</td></tr>", row.verdict());
    }

    html + "</tbody>\n</table>\n</div>\n"
}

fn row_label(comparison: &Comparison, row: &Row) -> String {
    let series = series_label(comparison, row);
    match &row.value {
        Some(value) => format!("{series} {}", escape(&value.setting)),
        None => series,
    }
}

/// The variant, and the backend in its colour. The backend is omitted if all rows have the same.
fn series_label(comparison: &Comparison, row: &Row) -> String {
    if !row.variant.is_empty() && comparison.first_row_per_backend().len() == 1 {
        return row.variant.to_owned();
    }

    let backend = escape(&row.backend);
    format!(
        "{} <span class=\"backend {}\">{backend}</span>",
        row.variant, row.kind
    )
}

/// Latency against throughput, with a line for each row; empty if no row was run at a rate.
fn latency_plot(comparison: &Comparison, goal: &Goal) -> String {
    let mut lines = Vec::new();
    for row in &comparison.rows {
        let steps = row.sweep().map_or(&[][..], |sweep| &sweep.steps);
        // A step without a latency becomes a point that is not drawn.
        let points = steps
            .iter()
            .map(|step| (step.completed_per_s, step.latency_ns.unwrap_or(f64::NAN)));

        let line = line_of(row, points).hollow_where(|index| steps[index].miss.is_some());
        if !steps.is_empty() {
            lines.push(line);
        }
    }
    if lines.is_empty() {
        return String::new();
    }

    let x = html::Axis::count(&format!("{}/s", comparison.unit())).logarithmic();
    let y = html::Axis::nanoseconds(goal.percentile).logarithmic();
    let plot = LinePlot::new("Latency against throughput", x, y)
        .about(
            "Each mark is a run at one offered rate, placed at the rate that it completed. A hollow mark missed \
             the goal, lost work or fell behind.",
        )
        .goal(&goal.text, goal.bound_ns);
    lines.into_iter().fold(plot, LinePlot::line).render()
}

/// A column against the values of `--vary`, with a line for each variant on each backend. `None` unless the
/// values are numbers.
fn curves(comparison: &Comparison, column: &Column) -> Option<String> {
    let vary = comparison.vary.as_ref()?;
    let numbers = vary.values.iter().filter_map(|value| value.number);
    let figures = comparison.rows.iter().filter_map(|row| column.value(row));
    let (x_axis, x_factor) = line_axis(&vary.flag, vary.unit?, numbers);
    let (y_axis, y_factor) = line_axis(&column.heading, column.unit, figures);

    let mut plot = LinePlot::new(&column.heading, x_axis, y_axis).about(&column.about);
    for rows in comparison.rows.chunks(vary.values.len()) {
        let points = rows.iter().filter_map(|row| {
            let number = row.value.as_ref()?.number?;
            Some((x_factor * number, y_factor * column.value(row)?))
        });
        let mut points: Vec<_> = points.collect();
        points.sort_by(|a, b| a.0.total_cmp(&b.0));
        // A line without points is added too, so that a variant has the same colour in every plot.
        plot = plot.line(line_of(&rows[0], points));
    }
    Some(plot.render())
}

/// An axis for `values`, and the factor that converts them to its unit.
fn line_axis(title: &str, unit: Unit, values: impl Iterator<Item = f64>) -> (html::Axis, f64) {
    let (axis, factor) = match unit {
        Unit::Count | Unit::PerSecond => (html::Axis::count(title), 1.0),
        Unit::Share => (html::Axis::share(title), 1.0),
        Unit::Bytes => (html::Axis::bytes(title), 1.0),
        Unit::Nanoseconds => (html::Axis::nanoseconds(title), 1.0),
        Unit::Seconds => (html::Axis::nanoseconds(title), 1e9),
    };

    match Axis::spanning(&Vec::from_iter(values)) {
        Axis::Linear { .. } => (axis, factor),
        Axis::Logarithmic { .. } => (axis.logarithmic(), factor),
    }
}

fn line_of(row: &Row, points: impl IntoIterator<Item = (f64, f64)>) -> Line {
    let line = Line::new(&row.series(), points);
    // Each backend has its colour throughout the page, which cannot tell variants apart.
    match row.variant {
        "" => line.coloured_by(&row.kind.to_string()),
        _ => line,
    }
}

/// The marks of the [`latency_plot`] in words, for readers who cannot point at them.
fn steps(comparison: &Comparison) -> Vec<(String, String)> {
    let percentile = comparison.slo.as_ref().map_or("", |goal| goal.percentile);

    let mut entries = Vec::new();
    for row in &comparison.rows {
        for step in row.sweep().into_iter().flat_map(|sweep| &sweep.steps) {
            let result = match &step.miss {
                Some(miss) => format!("missed: {miss}"),
                None => format!(
                    "held: {percentile} was {}",
                    nanos(step.latency_ns.unwrap_or_default())
                ),
            };
            entries.push((
                format!("{} at {}/s", row.name(), quantity(step.offered_per_s)),
                result,
            ));
        }
    }
    entries
}

/// The plot of one column; empty if there is nothing to compare in it.
fn plot(comparison: &Comparison, column: &Column) -> String {
    let points: Vec<_> = comparison
        .rows
        .iter()
        .filter_map(|row| Some((row, column.value(row)?)))
        .collect();
    let values: Vec<_> = points.iter().map(|(_, value)| *value).collect();
    if values.len() < 2 || values.iter().all(|value| *value == 0.0) {
        return String::new();
    }
    if let Some(html) = curves(comparison, column) {
        return html;
    }

    let axis = Axis::spanning(&values);
    let (class, scale) = match axis {
        Axis::Linear { .. } => ("bars", ""),
        Axis::Logarithmic { .. } => ("dots", "; logarithmic, each line is 10 times the last"),
    };

    let mut html = format!(
        "<figure class=\"{class}\" style=\"--steps:{}\">\n<figcaption><h3>{}</h3><p class=\"soft\">{}{scale}</p></figcaption>\n<ul>\n",
        axis.grid_intervals(),
        escape(&column.heading),
        escape(&column.about)
    );
    for (row, value) in points {
        let _ = writeln!(
            html,
            "<li><span>{}</span><span class=\"track {}\"><i style=\"width:{:.1}%\"></i></span><b>{}</b></li>",
            row_label(comparison, row),
            row.kind,
            100.0 * axis.position(value),
            column.format(value)
        );
    }

    html + "</ul>\n</figure>\n"
}

#[derive(Clone, Copy)]
enum Axis {
    /// From 0 to `max`.
    Linear { max: f64 },
    /// From 10 to the power of `min_exponent` to 10 to the power of `max_exponent`.
    Logarithmic { min_exponent: f64, max_exponent: f64 },
}

impl Axis {
    /// An axis that has room for all values. A logarithmic one needs positive values.
    fn spanning(values: &[f64]) -> Self {
        let min = values.iter().copied().fold(f64::INFINITY, f64::min);
        let max = values.iter().copied().fold(0.0, f64::max);

        if min > 0.0 && max / min > MAX_LINEAR_RANGE {
            Self::Logarithmic {
                min_exponent: min.log10().floor(),
                max_exponent: max.log10().ceil(),
            }
        } else {
            Self::Linear { max }
        }
    }

    /// The number of intervals between grid lines.
    fn grid_intervals(self) -> f64 {
        match self {
            Self::Linear { .. } => 1.0,
            Self::Logarithmic {
                min_exponent,
                max_exponent,
            } => max_exponent - min_exponent,
        }
    }

    /// Where a value lies, from 0 to 1.
    fn position(self, value: f64) -> f64 {
        match self {
            Self::Linear { max } => value / max,
            Self::Logarithmic {
                min_exponent,
                max_exponent,
            } => (value.log10() - min_exponent) / (max_exponent - min_exponent),
        }
    }
}

fn list(section: &Section) -> String {
    format!("<h3>{}</h3>\n{}", section.heading, definitions(&section.entries))
}

fn collapsed_list(heading: &str, entries: &[(String, String)]) -> String {
    if entries.is_empty() {
        return String::new();
    }
    format!(
        "<details>\n<summary>{heading}</summary>\n{}</details>\n",
        definitions(entries)
    )
}

fn definitions(entries: &[(String, String)]) -> String {
    let mut html = String::from("<dl>\n");
    for (term, explanation) in entries {
        let _ = writeln!(html, "<dt>{}</dt><dd>{}</dd>", escape(term), escape(explanation));
    }
    html + "</dl>\n"
}
