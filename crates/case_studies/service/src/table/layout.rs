//! Finds the separator and the header of a CSV file from its first rows.
//!
//! The *header* is the row with the labels of the columns. Rows above it are *titles*, and are skipped.

use std::cmp::Reverse;

use super::{
    LineError,
    column::KnownLabels,
    number::is_number,
    records::{Record, Records},
};

/// From the rarest in the content of cells to the most common. If two fit equally well, the earlier one is
/// the separator: `ann;1,5` has a decimal comma.
const SEPARATORS: [u8; 4] = *b"\t;|,";
/// How many rows are examined.
const SAMPLE_ROWS: usize = 30;

/// The separator that a first line such as `sep=;` names.
pub(super) fn declared_separator(text: &str) -> Option<u8> {
    const KEY: &[u8] = b"sep=";

    let first_line = text.split(['\r', '\n']).next()?;
    let declaration = first_line
        .trim_start_matches('\u{feff}')
        .trim_matches('"')
        .as_bytes();

    let (key, value) = declaration.split_at_checked(KEY.len())?;
    if !key.eq_ignore_ascii_case(KEY) {
        return None;
    }

    // A spreadsheet that saves the file again pads this line with separators.
    let (&separator, padding) = value.split_first()?;
    let is_only_padding = padding.iter().all(|byte| *byte == separator || *byte == b' ');
    let is_usable = separator.is_ascii() && separator != b'"';
    (is_only_padding && is_usable).then_some(separator)
}

/// The separator under which a row has the most known labels or, without a header, most rows are split.
pub(super) fn detect_separator(text: &str, known: KnownLabels<'_>) -> u8 {
    // Of equal candidates, `min_by_key` returns the first, and `max_by_key` would return the last.
    let best = SEPARATORS
        .into_iter()
        .filter_map(|separator| Some((separator, fitness(text, separator, known)?)))
        .min_by_key(|(_, fitness)| Reverse(*fitness));

    best.map_or(b',', |(separator, _)| separator)
}

/// How well a separator fits a file. The fields are compared in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Fitness {
    /// How many labels of the header are those of a column that the caller looks for.
    known_labels: usize,
    /// How many rows have more than one cell.
    split_rows: usize,
}

/// `None` if the separator is only part of the content of some cells.
fn fitness(text: &str, separator: u8, known: KnownLabels<'_>) -> Option<Fitness> {
    let rows = sample(text, separator);
    let header = header_index(&rows, known).map(|index| &rows[index]);
    let split_rows = rows.iter().filter(|row| row.width() > 1).count();

    // The comma is the default. Another separator must split the header or, without one, most rows. Tabs are
    // so rare in cells that one split row is enough.
    let is_plausible = match header {
        _ if separator == b',' => true,
        Some(header) => header.width() > 1,
        None => split_rows * 2 > rows.len() || (separator == b'\t' && split_rows > 0),
    };

    let known_labels = header.map_or(0, |header| count_known_labels(header, known));
    is_plausible.then_some(Fitness {
        known_labels,
        split_rows,
    })
}

/// The first rows of a file.
pub(super) fn sample(text: &str, separator: u8) -> Vec<Record<'_>> {
    let rows = Records::new(text, separator).map_while(Result::ok);
    rows.take(SAMPLE_ROWS).collect()
}

/// Finds the header among the first rows of a file, and returns its index.
pub(super) fn find_header(rows: &[Record<'_>], known: KnownLabels<'_>) -> Result<Option<usize>, LineError> {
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
