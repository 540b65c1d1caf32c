//! Formats a comparison for the terminal: on one screen, or with all columns, findings and a legend.

use bench::Screen;
use binkit::table::{self, Role};

use super::{
    columns::Column,
    findings::{self, Section},
    results::{Comparison, Results, Row},
};

/// In a table that is too wide, these columns become a remark if all rows have the same value.
const OFTEN_UNIFORM: [&str; 6] = [
    "backend",
    "variant",
    "batch",
    "errors",
    "writes survive",
    "invariants",
];
/// If it is still too wide, it loses these, in this order.
const DISPENSABLE: [&str; 4] = ["client memory", "p50", "server memory", "+/-"];
/// The lines that are left for warnings and the prompt of the shell.
const RESERVED_LINES: usize = 4;

/// The main columns and findings. The results come last, so that they stay on the screen.
pub(super) fn short(comparison: &Comparison, screen: &Screen) -> String {
    let head = head(comparison, screen) + &screen.wrap("More columns, a legend and advice: --details", 2);
    let mut body = narrow_table(columns(comparison), screen);
    let ratios = lists(&findings::ratios(comparison), screen);
    if fits(&[&head, &body, &ratios], screen) {
        body += &ratios;
    }
    body += &lists(&findings::essentials(comparison), screen);

    let mut left_out = lists(&findings::left_out(comparison), screen);
    if !left_out.is_empty() && !fits(&[&head, &left_out, &body], screen) {
        let names = Vec::from_iter(comparison.left_out.iter().map(|entry| entry.backend.as_str()));
        left_out = screen.wrap(&format!("Left out: {}", names.join(", ")), 2);
    }

    head + &left_out + &body
}

/// Everything, for `--details`.
pub(super) fn detailed(comparison: &Comparison, screen: &Screen) -> String {
    let mut text = head(comparison, screen);
    if !comparison.rows.is_empty() {
        text += &format!("\n{}", table::render(&columns(comparison), screen));
    }

    let mut sections = findings::sections(comparison);
    let legend = Column::all_of(comparison).into_iter();
    let legend = legend.map(|column| (column.heading, column.about));
    sections.extend(findings::non_empty([("Columns", legend.collect())]));
    text + &lists(&sections, screen)
}

/// The lines after the last comparison.
pub(super) fn footer(results: &Results, details: bool, screen: &Screen) -> String {
    let mut lines = findings::warnings(results);
    lines.extend(details.then(|| findings::environment(results)));
    if lines.is_empty() {
        return String::new();
    }
    format!("\n{}", screen.wrap(&lines.join("\n"), 0))
}

fn head(comparison: &Comparison, screen: &Screen) -> String {
    let title = format!("{}: {}", comparison.pattern, comparison.definition.about);
    screen.wrap(&title, 2) + &screen.wrap(&findings::method(comparison), 2)
}

/// All columns of the table, with their cells.
pub(super) fn columns(comparison: &Comparison) -> Vec<table::Column> {
    let rows = &comparison.rows;
    let mut columns = vec![column("backend", Role::Name, rows, |row| row.backend.clone())];
    if comparison.definition.has_variants() {
        columns.push(column("variant", Role::Name, rows, |row| row.variant.to_owned()));
    }
    if let Some(vary) = &comparison.vary {
        columns.push(column(&vary.flag, Role::Name, rows, |row| {
            row.value
                .as_ref()
                .map_or_else(String::new, |value| value.text.clone())
        }));
    }
    for figure in Column::all_of(comparison) {
        columns.push(column(&figure.heading, Role::Figure, rows, |row| {
            figure.cell(row)
        }));
    }
    columns.push(column("invariants", Role::Text, rows, Row::verdict));
    columns
}

fn column(heading: &str, role: Role, rows: &[Row], cell: impl Fn(&Row) -> String) -> table::Column {
    table::Column {
        heading: heading.to_owned(),
        cells: rows.iter().map(cell).collect(),
        role,
    }
}

fn narrow_table(mut columns: Vec<table::Column>, screen: &Screen) -> String {
    if columns[0].cells.is_empty() {
        return String::new();
    }

    let mut remarks = Vec::new();
    if table::width(&columns) > screen.width() {
        let uniform = columns.extract_if(.., |column| {
            OFTEN_UNIFORM.contains(&column.heading.as_str())
                && column.cells.iter().all(|cell| *cell == column.cells[0])
        });
        remarks.extend(uniform.map(|column| format!("{} {}", column.heading, column.cells[0])));
    }
    for heading in DISPENSABLE {
        if table::width(&columns) > screen.width() {
            columns.retain(|column| column.heading != heading);
        }
    }

    let mut text = format!("\n{}", table::render(&columns, screen));
    if !remarks.is_empty() {
        text += &screen.wrap(&format!("All rows: {}", remarks.join("; ")), 2);
    }
    text
}

fn lists(sections: &[Section], screen: &Screen) -> String {
    let mut text = String::new();
    for section in sections {
        let width = section.entries.iter().map(|(term, _)| term.chars().count()).max();
        let width = width.unwrap_or(0);

        text += &format!("\n{}\n", section.heading);
        for (term, explanation) in &section.entries {
            // A reason may quote a server, which must not control the terminal.
            let explanation = explanation.replace(char::is_control, " ");
            text += &screen.wrap(&format!("  {term:<width$}  {explanation}"), width + 4);
        }
    }
    text
}

fn fits(parts: &[&str], screen: &Screen) -> bool {
    parts.concat().lines().count() + RESERVED_LINES <= screen.rows
}
