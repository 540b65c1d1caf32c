//! Formats tables for `--csv` and `--markdown`.
//!
//! CSV is for programs, so it has unrounded numbers, and the name of each column ends in its unit. Markdown is
//! for people, and has the same cells as the terminal.

use ::table::Writer;
use binkit::table::{self, Role};

use super::{
    columns::{Column, Figure},
    findings,
    pattern::Unit,
    results::{Comparison, Results, Row},
    text,
};

/// Programs may read columns by position, so the order is part of the format. These come after all other columns, and
/// a new column goes at the end of this list.
const LAST_COLUMNS: [&str; 5] = [
    "value_bytes",
    "value_share",
    "value_per_s",
    "rate_sustained",
    "local_cache_hits_share",
];

/// One table for all patterns. A cell is empty if its row has no such figure.
pub(super) fn csv(results: &Results) -> String {
    let mut records = Vec::new();
    for comparison in &results.comparisons {
        let columns = Column::all_of(comparison);
        records.extend(
            comparison
                .rows
                .iter()
                .map(|row| record(comparison, &columns, row)),
        );
    }
    csv_table(&records)
}

/// A table for each pattern, and the warnings that a reader of the pasted text needs.
pub(super) fn markdown(results: &Results) -> String {
    let mut paragraphs = Vec::new();
    for comparison in results.comparisons.iter().filter(|each| !each.rows.is_empty()) {
        let method = escape(&findings::method(comparison));
        paragraphs.push(format!("**{}**: {method}\n", comparison.pattern));
        paragraphs.push(markdown_table(&text::columns(comparison)));
    }

    paragraphs.extend(findings::warnings(results).into_iter().map(|line| line + "\n"));
    paragraphs.join("\n")
}

/// Each record has pairs of a column's name and a cell. The header has every name that occurs.
pub(super) fn csv_table(records: &[Vec<(String, String)>]) -> String {
    let mut header = Vec::new();
    for (name, _) in records.iter().flatten() {
        if !header.contains(&name) {
            header.push(name);
        }
    }
    header.sort_by_key(|name| LAST_COLUMNS.iter().position(|last| last == name));

    let mut writer = Writer::new();
    writer.row(&header);
    for record in records {
        writer.row(header.iter().map(|wanted| {
            let field = record.iter().find(|(name, _)| name == *wanted);
            field.map_or("", |(_, cell)| cell)
        }));
    }
    String::from_utf8_lossy(&writer.take()).into_owned()
}

pub(super) fn markdown_table(columns: &[table::Column]) -> String {
    let rows = columns.first().map_or(0, |column| column.cells.len());
    let mut lines = vec![String::from("|"); 2 + rows];

    for column in columns {
        let rule = if column.role == Role::Figure { "--:" } else { "---" };
        let cells = column.cells.iter().map(String::as_str);
        for (line, cell) in lines
            .iter_mut()
            .zip([&column.heading, rule].into_iter().chain(cells))
        {
            *line += &format!(" {} |", escape(cell));
        }
    }
    lines.join("\n") + "\n"
}

fn record(comparison: &Comparison, columns: &[Column], row: &Row) -> Vec<(String, String)> {
    let mut fields = vec![
        field("pattern", comparison.pattern),
        field("backend", &row.backend),
        field("variant", row.variant),
    ];
    if let (Some(vary), Some(value)) = (&comparison.vary, &row.value) {
        fields.push(match vary.unit {
            Some(unit) => number_field(&vary.flag, unit, value.number),
            None => field(&vary.flag, &value.text),
        });
        fields.extend(value.quantity.map(|(number, unit)| match unit {
            Unit::PerSecond => number_field("value/s", unit, Some(number)),
            _ => number_field("value", unit, Some(number)),
        }));
    }

    fields.extend(columns.iter().map(|column| match column.figure {
        Figure::Survives if row.durability.is_some() => field(&column.heading, &column.cell(row)),
        Figure::RateSustained if row.rate_sustained().is_some() => field(&column.heading, &column.cell(row)),
        Figure::Noise => number_field("spread", column.unit, column.value(row)),
        _ => number_field(&column.heading, column.unit, column.value(row)),
    }));

    // Without this, the latencies would look like those of the full load.
    if let Some(rate) = comparison.equal_rate() {
        fields.push(field("latencies_at_per_s", &rate.to_string()));
    }
    fields.push(field("invariants", &row.verdict()));
    fields
}

fn number_field(heading: &str, unit: Unit, number: Option<f64>) -> (String, String) {
    let suffix = match unit {
        // These headings already say what they count.
        Unit::Count | Unit::PerSecond => "",
        Unit::Share => "_share",
        Unit::Bytes => "_bytes",
        Unit::Nanoseconds => "_ns",
        Unit::Seconds => "_s",
    };
    let cell = number.map(|number| number.to_string()).unwrap_or_default();
    field(&format!("{heading}{suffix}"), &cell)
}

fn field(heading: &str, cell: &str) -> (String, String) {
    (
        heading.replace('/', "_per_").replace([' ', '-'], "_"),
        cell.to_owned(),
    )
}

/// Keeps text from ending its cell, or from becoming markup.
fn escape(text: &str) -> String {
    let mut escaped = String::new();
    for character in text.replace(char::is_control, " ").chars() {
        if "\\|`*_[]<>&~$".contains(character) {
            escaped.push('\\');
        }
        escaped.push(character);
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The first pattern has a newer column, and the second one brings an older column of its own.
    #[test]
    fn a_newer_column_moves_no_column_of_any_pattern() {
        let first = vec![
            field("z", "1"),
            field("local_cache_hits_share", "2"),
            field("y", "3"),
        ];
        let second = vec![field("x", "4")];
        assert_eq!(
            csv_table(&[first, second]),
            "z,y,x,local_cache_hits_share\n1,3,,2\n,,4,\n"
        );
    }

    #[test]
    fn text_becomes_neither_a_formula_nor_markup() {
        let record = vec![field("a", "=1+1"), field("b", "x,\"y\""), field("c", "1.5")];
        assert_eq!(csv_table(&[record]), "a,b,c\n'=1+1,\"x,\"\"y\"\"\",1.5\n");

        let column = table::Column {
            heading: "a".to_owned(),
            cells: vec!["<b>|*\n1.5 %".to_owned()],
            role: Role::Name,
        };
        assert_eq!(
            markdown_table(&[column]),
            "| a |\n| --- |\n| \\<b\\>\\|\\* 1.5 % |\n"
        );
    }
}
