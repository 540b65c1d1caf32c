//! Notices a table without a header whose columns seem to be in another order than id, points and name.
//!
//! Such a table is still read in that order, because a name may be a number. The client only gets a warning.

use table::{__private::DateFormat, DateOrder};

const WARNING: &str = "All names are dates, times or numbers, or all ids are dates. A table without a header is read as \
    id, points, name. If yours has another order, remove its participants and send it again with the numbers of its \
    columns, for example ?columns=id:1,points:2 or ?columns=id:1,points:3 or ?columns=id:3,points:2.";

/// An id and a name.
type Participant<'a> = (&'a str, Option<&'a str>);

/// The warning for these participants, if their ids or names look like other columns.
pub(crate) fn warning<'a>(rows: impl Iterator<Item = Participant<'a>>) -> Option<&'static str> {
    let rows: Vec<_> = rows.collect();
    let names = || rows.iter().filter_map(|(_, name)| *name);
    // A few names among many ids are not a third column.
    let has_names = !rows.is_empty() && 2 * names().count() >= rows.len();
    (has_names && (names().all(is_figure) || rows.iter().all(|(id, _)| is_date(id)))).then_some(WARNING)
}

/// Whether a cell is a number, a time or a date, such as `-1.5`, `9:30 PM` or `1 Mar 2026`.
fn is_figure(cell: &str) -> bool {
    let cell = cell.to_lowercase();
    let digits = cell.trim_end_matches("am").trim_end_matches("pm");
    digits.contains(char::is_numeric) && (!digits.contains(char::is_alphabetic) || is_date(&cell))
}

/// A plain number does not count, although it may be a Unix time, because many ids are numbers.
fn is_date(cell: &str) -> bool {
    let is_valid = |order| DateFormat::declared(order).read(cell).is_ok();
    cell.parse::<f64>().is_err() && (is_valid(DateOrder::DayFirst) || is_valid(DateOrder::MonthFirst))
}
