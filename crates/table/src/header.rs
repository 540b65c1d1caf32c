//! Finds the header of a CSV file from its first rows.
//!
//! The *header* is the row with the labels of the columns. Rows above it are *titles*, and are skipped.
//!
//! A column is found by its header, or by the user's flag. Its values decide only where no label is known, as in a bare
//! list of URLs. If two columns fit, or the values contradict a label, the file is refused and the error offers each
//! candidate. A reader never switches to another column silently.

use crate::{
    LineError,
    column::KnownLabels,
    number::is_number,
    records::{Record, Records},
    separator::{KnownHeader, Sample},
};

/// How many rows are examined.
const SAMPLE_ROWS: usize = 30;

/// The first rows of a file.
pub(crate) fn first_rows(text: &str, separator: u8) -> Vec<Record<'_>> {
    let rows = Records::new(text, separator).map_while(Result::ok);
    rows.take(SAMPLE_ROWS).collect()
}

/// The first rows and their header, by which a separator is judged.
pub(crate) fn sample<'a>(text: &'a str, separator: u8, known: KnownLabels<'_>) -> Sample<'a> {
    let rows = first_rows(text, separator);
    let header = header_index(&rows, known).map(|index| KnownHeader {
        width: rows[index].width(),
        known_labels: count_known_labels(&rows[index], known),
    });

    let rows = rows.into_iter().map(|row| row.cells).collect();
    Sample { rows, header }
}

/// Finds the header among the first rows of a file, and returns its index.
pub(crate) fn find_header(rows: &[Record<'_>], known: KnownLabels<'_>) -> Result<Option<usize>, LineError> {
    let Some(index) = header_index(rows, known) else {
        return Ok(None);
    };

    // Sorting a sheet can move its header down. The rows above it must not be dropped as titles then.
    let header = &rows[index];
    // A row above the header is data if it has values, and at least as many cells as there are known labels.
    let min_cells = count_known_labels(header, known);
    let is_data = |row: &&Record<'_>| row.filled_cells().count() >= min_cells && has_values(row);
    if let Some(row) = rows[..index].iter().find(is_data) {
        let message = format!(
            "this looks like a row of data, but it is above the header on line {}; move it below \
             the header, or remove it",
            header.line
        );
        return Err(LineError::new(row.line, message));
    }
    Ok(Some(index))
}

/// The index of the first of the rows with the most known labels.
fn header_index(rows: &[Record<'_>], known: KnownLabels<'_>) -> Option<usize> {
    let mut best = None;
    let mut max_labels = 0;
    let mut has_seen_values = false;

    for (index, row) in rows.iter().enumerate() {
        has_seen_values |= has_values(row);

        // One label among or below values is a value itself, such as a player who is called "user".
        let labels = count_known_labels(row, known);
        let may_be_header = labels > 1 || !has_seen_values;
        if may_be_header && labels > max_labels {
            best = Some(index);
            max_labels = labels;
        }

        // The table has begun: a later row with more labels is one of its rows.
        if max_labels > 1 && has_values(row) {
            break;
        }
    }

    best
}

fn count_known_labels(row: &Record<'_>, known: KnownLabels<'_>) -> usize {
    row.filled_cells().filter(|cell| known.contains(cell)).count()
}

/// Whether a row has a number or a URL, which titles and labels are not.
fn has_values(row: &Record<'_>) -> bool {
    let is_url = |cell: &str| cell.split(' ').next().is_some_and(|word| word.contains("://"));
    row.filled_cells().any(|cell| is_number(cell) || is_url(cell))
}
