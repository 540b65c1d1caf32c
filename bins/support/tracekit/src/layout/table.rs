//! CSV, and tables with other separators.
//!
//! Each line is split by itself, so a stray quote costs one line that can be named, and not the rest of the file.
//!
//! If a table does not start with a header, one of its first 20 rows becomes the header if it has no numbers and a
//! common name such as `user`. The report counts the lines skipped above it.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use service::__private::split_row;

use super::{Cells, is_comment};
use crate::{
    TraceArgs,
    fields::is_known_name,
    http::is_status,
    lines::{Line, Lines},
    text::{counted, trim},
};

/// With their names. Of two that fit equally well, the earlier one is taken.
const SEPARATORS: [(u8, &str); 5] = [
    (b'\t', "tabs"),
    (b';', "semicolons"),
    (b',', "commas"),
    (b'|', "bars"),
    (b' ', "spaces"),
];
/// What precedes the header in the log formats of the W3C and of Zeek.
const DIRECTIVES: [&str; 2] = ["#Fields:", "#fields\t"];
/// The header is among this many first lines.
const MAX_HEADER_LINE: usize = 20;
/// The most line breaks in the cells of one row.
const MAX_CONTINUATIONS: usize = 20;

pub(crate) struct Table {
    separator: u8,
    separator_name: &'static str,
    /// The number of columns.
    width: usize,
    header: Option<Header>,
    /// Whether a line may end with a status and its reason, which can contain the separator.
    may_have_reasons: bool,
}

struct Header {
    line: u64,
    cells: Cells<'static>,
    /// The same cells as a set, since a search in `cells` for each cell of a wide row would be quadratic.
    names: BTreeSet<String>,
    /// Whether it is a line like `#fields`. Other lines with that mark are no rows then.
    is_directive: bool,
}

/// How well a separator fits the first lines. The fields are in the order of their weight.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Fit {
    /// Any title has spaces, so a header between spaces counts for less.
    has_punctuated_header: bool,
    has_known_header: bool,
    /// The number of lines with the most frequent number of cells.
    regular_lines: usize,
    /// A separator within quotes, as in `"X11; Linux"`, leaves these in its cells.
    lines_without_quotes: usize,
}

impl Table {
    /// `None` if the lines have only one column.
    pub(super) fn detect(sample: &[Line], args: &TraceArgs) -> Option<Self> {
        let candidates = SEPARATORS
            .iter()
            .filter_map(|separator| Self::with(*separator, sample, args));
        // Of equal elements, `max_by` returns the last.
        let (table, _) = candidates.rev().max_by(|(_, a), (_, b)| a.cmp(b))?;
        Some(table)
    }

    fn with(
        (separator, separator_name): (u8, &'static str),
        sample: &[Line],
        args: &TraceArgs,
    ) -> Option<(Self, Fit)> {
        let rows: Vec<(&Line, Cells<'_>)> = sample
            .iter()
            .filter_map(|line| Some((line, split_row(without_header_mark(&line.text), separator)?)))
            .filter(|(_, cells)| cells.len() > 1)
            .collect();

        let mut frequencies = BTreeMap::new();
        for (_, cells) in &rows {
            *frequencies.entry(cells.len()).or_insert(0) += 1;
        }
        let (width, regular_lines) = frequencies.into_iter().max_by_key(|(_, lines)| *lines)?;

        let first_rows = &rows[..rows.len().min(MAX_HEADER_LINE)];
        let known_header = find_known_header(first_rows, width, args)
            .filter(|header| separator != b' ' || (header.cells.len() == width && rows.len() > 1));
        let lines = sample.iter().filter(|line| !is_comment(&line.text)).count();
        let data_rows = rows.iter().filter(|(line, _)| !is_comment(&line.text)).count();
        // A list of URLs has a comma here and there.
        let min_share = if known_header.is_some() { 0.25 } else { 0.5 };
        if data_rows as f64 <= lines as f64 * min_share {
            return None;
        }

        let with_quotes = rows.iter().filter(|(_, cells)| cells.concat().contains('"'));
        let fit = Fit {
            has_punctuated_header: known_header.is_some() && separator != b' ',
            has_known_header: known_header.is_some(),
            regular_lines,
            lines_without_quotes: rows.len() - with_quotes.count(),
        };
        let header = known_header.or_else(|| find_words_above_numbers(first_rows, width));
        let table = Self {
            separator,
            separator_name,
            width: header.as_ref().map_or(width, |header| header.cells.len()),
            header,
            may_have_reasons: separator == b' ' && args.trace_status.is_some(),
        };
        Some((table, fit))
    }

    pub(super) fn fields(&self) -> Vec<String> {
        let name = |index: usize| match &self.header {
            Some(header) if !header.cells[index].is_empty() => header.cells[index].to_string(),
            _ => (index + 1).to_string(),
        };
        (0..self.width).map(name).collect()
    }

    pub(super) fn describe(&self) -> String {
        let header = match &self.header {
            Some(header) => format!("with its header in line {}", header.line),
            None => "without a header".to_owned(),
        };
        format!("a table separated by {}, {header}", self.separator_name)
    }

    /// Names the lines above the header. They are requests if a row only looks like a header.
    pub(crate) fn warning(&self) -> Option<String> {
        let lines = self.header.as_ref()?.line - 1;
        (lines > 0).then(|| format!("{} above the header, and left out", counted(lines, "line")))
    }

    /// Whether a row has several names of the header, and one of them in another column.
    pub(crate) fn is_other_header(&self, cells: &Cells<'_>) -> bool {
        let Some(header) = self.header.as_ref().filter(|_| !has_number(cells)) else {
            return false;
        };

        let mut names = cells
            .iter()
            .enumerate()
            .filter(|(_, cell)| !cell.is_empty() && header.names.contains(&***cell));
        names.clone().count() > 1 && names.any(|(column, name)| header.cells.get(column) != Some(name))
    }

    /// If a quoted cell of `line` has line breaks, appends the lines up to its end.
    pub(crate) fn complete(&self, line: &mut Line, lines: &mut Lines) -> anyhow::Result<()> {
        if !line.text.contains('"') || split_row(&line.text, self.separator).is_some() {
            return Ok(());
        }

        let mut joined = line.text.clone();
        let mut taken = Vec::new();
        while taken.len() < MAX_CONTINUATIONS
            && let Some(next) = lines.next()?
        {
            joined.push('\n');
            joined.push_str(&next.text);
            taken.push(next);

            if split_row(&joined, self.separator).is_some_and(|cells| cells.len() == self.width) {
                line.text = joined;
                return Ok(());
            }
        }

        lines.put_back(taken);
        Ok(())
    }

    pub(super) fn cells<'a>(&self, line: &'a Line) -> Result<Option<Cells<'a>>, String> {
        let text = without_header_mark(&line.text);
        if let Some(header) = &self.header
            && (line.number <= header.line || (header.is_directive && text.starts_with('#')))
        {
            return Ok(None);
        }

        let cells = split_row(text, self.separator).ok_or("a stray quote or carriage return")?;
        // Files that were joined repeat their header.
        let is_header = self.header.as_ref().is_some_and(|header| header.cells == cells);
        if is_header || cells.iter().all(|cell| cell.is_empty()) {
            return Ok(None);
        }

        // A separator in a cell without quotes has shifted the cells after it.
        if cells.iter().skip(self.width).any(|cell| !cell.is_empty()) && !self.ends_with_reason(&cells) {
            return Err(format!("{} cells instead of {}", cells.len(), self.width));
        }
        Ok(Some(cells))
    }

    /// Notes which columns hold the key. If the last one does, it is no reason, and a further cell would cut the key short.
    pub(crate) fn set_key(&mut self, columns: &[usize]) {
        self.may_have_reasons &= columns.iter().all(|column| column + 1 < self.width);
    }

    /// Whether the last two columns are a status and its reason. `404 Not Found` has one cell more than `200 OK`, but
    /// shifts no other column.
    fn ends_with_reason(&self, cells: &Cells<'_>) -> bool {
        let is_word = |cell: &Cow<'_, str>| cell.starts_with(char::is_alphabetic);
        match cells.get(self.width.saturating_sub(2)..) {
            Some([status, reason @ ..]) => {
                self.may_have_reasons && is_status(status) && reason.iter().all(is_word)
            }
            _ => false,
        }
    }
}

impl Header {
    fn new((line, cells): &(&Line, Cells<'_>)) -> Self {
        Self {
            line: line.number,
            cells: cells.iter().map(|cell| cell.to_string().into()).collect(),
            names: cells.iter().map(ToString::to_string).collect(),
            is_directive: DIRECTIVES.iter().any(|mark| line.text.starts_with(mark)),
        }
    }
}

/// The row with the most names of fields that a trace is known to have.
fn find_known_header(rows: &[(&Line, Cells<'_>)], width: usize, args: &TraceArgs) -> Option<Header> {
    let known = |cells: &Cells<'_>| cells.iter().filter(|cell| is_known_name(cell, args)).count();

    rows.iter()
        .filter(|(_, cells)| !has_number(cells) && known(cells) > 0)
        .max_by_key(|(line, cells)| (known(cells), cells.len() == width, Reverse(line.number)))
        .map(Header::new)
}

/// The first row, if it has only words and all others have a number.
fn find_words_above_numbers(rows: &[(&Line, Cells<'_>)], width: usize) -> Option<Header> {
    let mut rows = rows.iter().filter(|(_, cells)| cells.len() == width);
    let first = rows.next()?;
    (!has_number(&first.1) && rows.all(|(_, cells)| has_number(cells))).then(|| Header::new(first))
}

fn has_number(cells: &Cells<'_>) -> bool {
    cells
        .iter()
        .any(|cell| cell.starts_with(|c: char| c.is_ascii_digit()))
}

/// Some programs write their header as a comment.
fn without_header_mark(text: &str) -> &str {
    let mut marks = DIRECTIVES.iter().chain(&["# "]);
    marks.find_map(|mark| text.strip_prefix(mark)).unwrap_or(text)
}

/// The value of a line that has one column, which a spreadsheet may have put in quotes.
pub(super) fn only_cell(line: &str) -> Cow<'_, str> {
    let cell = split_row(line, b'\n').and_then(|mut cells| cells.pop());
    cell.unwrap_or(Cow::Borrowed(trim(line)))
}
