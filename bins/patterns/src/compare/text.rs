//! Formats a comparison for the terminal: a table, the findings, and a legend.

use std::fmt::Write as _;

use super::{
    columns::Column,
    findings::{self, Section},
    results::{Comparison, Results, Row},
};

/// A heading is broken before its last word, which keeps the table narrow.
const HEADING_LINES: usize = 2;

pub(super) fn render(comparison: &Comparison) -> String {
    let mut text = format!("{}: {}\n", comparison.pattern, comparison.definition.about);
    let columns = Column::all_of(comparison);

    if !comparison.rows.is_empty() {
        let _ = writeln!(text, "{}\n", findings::method(comparison));
        text += &table(comparison, &columns);
    }

    for section in findings::sections(comparison) {
        text += &list(&section);
    }

    if !columns.is_empty() {
        let entries = columns
            .iter()
            .map(|column| (column.heading.clone(), column.about.clone()));
        text += &list(&Section {
            heading: "Columns",
            entries: entries.collect(),
        });
    }

    text + "\n"
}

/// The lines after the last comparison.
pub(super) fn footer(results: &Results) -> String {
    let mut lines = findings::warnings(results);
    lines.push(findings::environment(results));
    lines.join("\n") + "\n"
}

fn table(comparison: &Comparison, columns: &[Column]) -> String {
    let rows = &comparison.rows;
    let mut padded_columns = vec![align_left("backend", rows.iter().map(|row| row.backend.clone()))];
    if comparison.definition.has_variants() {
        padded_columns.push(align_left(
            "variant",
            rows.iter().map(|row| row.variant.to_owned()),
        ));
    }
    for column in columns {
        padded_columns.push(align_right(
            &column.heading,
            rows.iter().map(|row| column.cell(row)),
        ));
    }
    padded_columns.push(align_left("invariants", rows.iter().map(Row::verdict)));

    let mut text = String::new();
    for line in 0..HEADING_LINES + rows.len() {
        let cells: Vec<_> = padded_columns
            .iter()
            .map(|column| column[line].as_str())
            .collect();
        let joined = cells.join("  ");

        // The first line is empty if all headings are single words.
        if !joined.trim().is_empty() {
            let _ = writeln!(text, "{}", joined.trim_end());
        }
    }
    text
}

/// The heading and the cells of a column, padded to one width.
fn align_left(heading: &str, cells: impl Iterator<Item = String>) -> Vec<String> {
    let (lines, width) = column_lines(heading, cells);
    lines.iter().map(|line| format!("{line:<width$}")).collect()
}

fn align_right(heading: &str, cells: impl Iterator<Item = String>) -> Vec<String> {
    let (lines, width) = column_lines(heading, cells);
    lines.iter().map(|line| format!("{line:>width$}")).collect()
}

/// The lines of a column, and the width of the longest.
fn column_lines(heading: &str, cells: impl Iterator<Item = String>) -> (Vec<String>, usize) {
    let (first_line, second_line) = heading.rsplit_once(' ').unwrap_or(("", heading));
    let lines: Vec<_> = [first_line.to_owned(), second_line.to_owned()]
        .into_iter()
        .chain(cells)
        .collect();
    let width = lines.iter().map(|line| line.chars().count()).max();
    (lines, width.unwrap_or(0))
}

fn list(section: &Section) -> String {
    let width = section.entries.iter().map(|(term, _)| term.chars().count()).max();
    let width = width.unwrap_or(0);

    let mut text = format!("\n{}\n", section.heading);
    for (term, explanation) in &section.entries {
        // A reason may quote a server, which must not control the terminal.
        let explanation = explanation.replace(char::is_control, " ");
        let _ = writeln!(text, "  {term:<width$}  {explanation}");
    }
    text
}
