//! Reads points from a table. [`Table`] decodes it, finds its separator and its header, and reads its
//! numbers. `columns` decides which columns are the id, the points and the name.

use std::{collections::BTreeMap, num::NonZeroUsize};

use serde::Serialize;
use service::quote;
use table::{ColumnChoice, Errors, LineError, Row, Table};

use super::{
    columns::{NAMES, open_table},
    entry, order,
};
use crate::{Batch, Entry};

/// What a spreadsheet calls a row that adds up the others.
const TOTAL_LABELS: [&str; 4] = ["total", "totals", "sum", "grand total"];

/// Every number of so many digits is within the range of points.
const MAX_PLAIN_DIGITS: usize = 15;

/// How a table was read.
#[derive(Debug, PartialEq, Serialize)]
pub(in crate::http) struct Layout {
    /// The labels of the columns that were taken for `id`, `points` and `name`.
    columns: BTreeMap<&'static str, String>,
    ignored_columns: Vec<String>,
    /// The lines above the header that were skipped.
    title_lines: usize,
    /// The number of rows that have content only in ignored columns, if there are any.
    #[serde(skip_serializing_if = "Option::is_none")]
    skipped_rows: Option<NonZeroUsize>,
    /// Says that the columns of a table without a header seem to be in another order.
    #[serde(skip_serializing_if = "Option::is_none")]
    warning: Option<&'static str>,
}

/// Reads all rows into an empty batch, or returns all wrong lines.
pub(super) fn read(file: &[u8], choice: &ColumnChoice, batch: &mut Batch) -> Result<Layout, Errors> {
    // The shortcut does not scale points, so it only suits a batch without decimals.
    if batch.decimals() == 0
        && choice.is_empty()
        && let Some(plain) = read_plain(file)
    {
        *batch = plain;
        let columns = [("id", "column 1".to_owned()), ("points", "column 2".to_owned())];
        return Ok(Layout {
            columns: columns.into(),
            ignored_columns: Vec::new(),
            title_lines: 0,
            skipped_rows: None,
            warning: None,
        });
    }

    read_table(file, choice, batch)
}

/// A shortcut for what programs send at millions of rows a second: lines like `ann,300` and nothing else.
/// Such a file has only one reading, which is also that of [`read_table`]. Returns `None` for every other
/// file.
pub(super) fn read_plain(file: &[u8]) -> Option<Batch> {
    let is_id_byte = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_' | b'.');

    let mut batch = Batch::default();
    for line in str::from_utf8(file).ok()?.lines() {
        let (id, points) = line.split_once(',')?;
        if !id.bytes().all(is_id_byte) || points.len() > MAX_PLAIN_DIGITS {
            return None;
        }

        let points = points.parse().ok()?;
        batch
            .push(Entry {
                id,
                points,
                name: None,
            })
            .ok()?;
    }

    Some(batch)
}

/// Like `read`, but without the shortcut for plain files.
pub(super) fn read_table(file: &[u8], choice: &ColumnChoice, batch: &mut Batch) -> Result<Layout, Errors> {
    let table = open_table(file, choice)?;

    // `errors.check` records the error of a result, and returns its value if it has one.
    let mut errors = Errors::new();
    let mut skipped_rows = 0;

    // In a file without any comma, no number can have been split at one.
    let has_commas = file.contains(&b',');
    for (index, row) in table.rows().enumerate() {
        if index == Batch::MAX_LEN {
            let line = row.map_or_else(|error| error.line(), |row| row.line());
            errors.push(too_many_rows(line));
            break;
        }

        let Some(row) = errors.check(row) else { continue };
        if has_no_entry(&table, &row) {
            skipped_rows += 1;
            continue;
        }
        if has_commas && let Err(error) = check_split_number(&table, &row) {
            errors.push(error);
            continue;
        }
        // The client that chooses columns by their numbers knows that there may be others.
        if choice.is_empty() && !table.has_header() && has_extra_cell(&row) {
            errors.push(row.error(
                "this row has more cells than id, points and name; add a header that names the columns",
            ));
            continue;
        }
        errors.check(read_row(&table, &row, batch));
    }
    // Fails if any line was wrong.
    errors.into_result()?;

    let has_default_order = choice.is_empty() && !table.has_header();
    let rows = batch.iter().map(|entry| (entry.id, entry.name));
    Ok(Layout {
        columns: table
            .used()
            .into_iter()
            .map(|(label, name)| (name, label))
            .collect(),
        ignored_columns: table.ignored(),
        title_lines: table.title_lines(),
        skipped_rows: NonZeroUsize::new(skipped_rows),
        warning: has_default_order.then(|| order::warning(rows)).flatten(),
    })
}

fn too_many_rows(line: u64) -> LineError {
    let message = format!(
        "a request has up to {} rows, and this one exceeds that limit; split the file",
        Batch::MAX_LEN
    );
    LineError::new(line, message)
}

/// Refuses `ann,1,234`, whose second and third cell may be one number, or else points and a name.
fn check_split_number(table: &Table<'_>, row: &Row<'_>) -> Result<(), LineError> {
    let name_follows_points = table.position("points").map(|points| points + 1) == table.position("name");
    let points = row.get("points");
    let name = row.get("name");

    let is_digits = |text: &str| !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit());
    // `1,234` has the form of a group of thousands, and `9,58` that of a decimal comma.
    let could_be_thousands = name.len() == 3 && points.trim_start_matches('-').len() <= 3;
    let could_be_fraction = !table.has_header() && name.len() <= 3;
    let could_be_one_number = is_digits(name) && (could_be_thousands || could_be_fraction);

    if name_follows_points && could_be_one_number {
        return Err(row.error(format!(
            "{} is ambiguous: it may be one number, or points followed by a name; write the number \
             without a comma, or add the header id,name,points",
            quote(&format!("{points},{name}"))
        )));
    }
    Ok(())
}

/// Whether a row is about something else, such as a member below the row of a team. A row that is not as wide as
/// the header does not count, because it may have been cut off.
fn has_no_entry(table: &Table<'_>, row: &Row<'_>) -> bool {
    row.width() == table.header().len() && NAMES.iter().all(|name| row.get(name).is_empty())
}

fn has_extra_cell(row: &Row<'_>) -> bool {
    (NAMES.len()..row.width()).any(|position| !row.cell(position).is_empty())
}

/// Checks a row, and adds its entry to `batch`.
fn read_row(table: &Table<'_>, row: &Row<'_>, batch: &mut Batch) -> Result<(), LineError> {
    let Some(number) = row.decimal_within("points", batch.decimals().into())? else {
        return Err(row.error("there are no points in this row"));
    };
    let points = entry::scale_points(number, batch.decimals()).map_err(|reason| row.error(reason))?;

    let id = row.get("id");
    if table.has_header() && is_total(id, points, batch) {
        return Err(row.error("this row adds up those above it; remove it"));
    }

    if is_rounded_number(id) {
        return Err(row.error(format!(
            "the id {} is a number that a spreadsheet has rounded; format the column as text",
            quote(id)
        )));
    }

    entry::push(batch, id, points, row.value("name")).map_err(|reason| row.error(reason))
}

/// Whether an id is like `7.65612E+16`. A spreadsheet saves long numbers so, and many ids become one.
fn is_rounded_number(id: &str) -> bool {
    let Some((mantissa, exponent)) = id.split_once("E+") else {
        return false;
    };
    mantissa.replace(',', ".").parse::<f64>().is_ok() && exponent.parse::<u8>().is_ok()
}

/// Whether a row is the total of the rows that are in the batch so far.
fn is_total(id: &str, points: i64, batch: &Batch) -> bool {
    let id = id.trim_end_matches(':');
    let has_label = TOTAL_LABELS.iter().any(|label| label.eq_ignore_ascii_case(id));
    if !has_label || batch.len() < 2 {
        return false;
    }

    let sum: i128 = batch.iter().map(|entry| i128::from(entry.points)).sum();
    sum == i128::from(points)
}
