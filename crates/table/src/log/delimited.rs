//! Logs in CSV, or with other separators.
//!
//! Each line is split by itself, so a stray quote costs one line that can be named, and not the rest of the file.
//!
//! If a table does not start with a header, one of its first 20 rows becomes the header if it has no numbers and a
//! common name such as `user`.

use std::{borrow::Cow, cmp::Reverse, collections::BTreeSet};

use super::{Hints, Line, Lines, LogError, access_log::is_status, is_comment};
use crate::{
    records::{Cells, split_row, trim},
    separator::{self, KnownHeader, Sample, Source, usual_width},
};

/// What precedes the header in the log formats of the W3C and of Zeek.
const DIRECTIVES: [&str; 2] = ["#Fields:", "#fields\t"];
/// The header is among this many first lines.
const MAX_HEADER_LINE: usize = 20;
/// The most line breaks in the cells of one row.
const MAX_CONTINUATIONS: usize = 20;

/// A line that has several cells.
type Row<'a> = (&'a Line, Cells<'a>);

pub(super) struct Delimited {
    pub(super) separator: u8,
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

impl Delimited {
    /// `None` if the lines have only one column.
    pub(super) fn detect(lines: &[Line], hints: Hints<'_>) -> Option<Self> {
        let separator = separator::detect(Source::Log, |separator| sample(lines, separator, hints))?;

        let rows = split_lines(lines, separator);
        let (width, _) = usual_width(rows.iter().map(|(_, cells)| cells));
        let header =
            find_known_header(&rows, separator, hints).or_else(|| find_words_above_numbers(&rows, width));
        Some(Self {
            separator,
            width: header.map_or(width, |(_, cells)| cells.len()),
            header: header.map(Header::new),
            may_have_reasons: separator == b' ' && hints.has_status,
        })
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
        let separators = match self.separator {
            b'\t' => "tabs",
            b';' => "semicolons",
            b',' => "commas",
            b'|' => "bars",
            _ => "spaces",
        };
        format!("a table separated by {separators}, {header}")
    }

    pub(super) fn title_lines(&self) -> u64 {
        self.header.as_ref().map_or(0, |header| header.line - 1)
    }

    pub(super) fn is_other_header(&self, cells: &Cells<'_>) -> bool {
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
    pub(super) fn complete(&self, line: &mut Line, lines: &mut Lines) -> Result<(), LogError> {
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
                line.defect = line.defect.or_else(|| taken.iter().find_map(|next| next.defect));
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

    /// If the last column holds the key, it is no reason, and a further cell would cut the key short.
    pub(super) fn set_key(&mut self, columns: &[usize]) {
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
    fn new((line, cells): &Row<'_>) -> Self {
        Self {
            line: line.number,
            cells: cells.iter().map(|cell| cell.to_string().into()).collect(),
            names: cells.iter().map(ToString::to_string).collect(),
            is_directive: DIRECTIVES.iter().any(|mark| line.text.starts_with(mark)),
        }
    }
}

/// The first lines and their header, by which a separator is judged.
fn sample<'a>(lines: &'a [Line], separator: u8, hints: Hints<'_>) -> Sample<'a> {
    let split = split_lines(lines, separator);
    let header = find_known_header(&split, separator, hints).map(|(_, cells)| KnownHeader {
        width: cells.len(),
        known_labels: count_labels(cells, hints),
    });

    // Each line counts, also if it has one cell or a stray quote.
    let is_data = |line: &Line| !is_comment(&line.text);
    let data = split.into_iter().filter(|(line, _)| is_data(line));
    let mut rows: Vec<_> = data.map(|(_, cells)| cells).collect();
    rows.resize(lines.iter().filter(|line| is_data(line)).count(), Vec::new());
    Sample { rows, header }
}

fn split_lines(lines: &[Line], separator: u8) -> Vec<Row<'_>> {
    lines
        .iter()
        .filter_map(|line| Some((line, split_row(without_header_mark(&line.text), separator)?)))
        .filter(|(_, cells)| cells.len() > 1)
        .collect()
}

/// The row near the top with the most labels that the caller knows.
fn find_known_header<'r, 'a>(rows: &'r [Row<'a>], separator: u8, hints: Hints<'_>) -> Option<&'r Row<'a>> {
    let (width, _) = usual_width(rows.iter().map(|(_, cells)| cells));
    let best = rows
        .iter()
        .take(MAX_HEADER_LINE)
        .filter(|(_, cells)| !has_number(cells) && count_labels(cells, hints) > 0)
        .max_by_key(|(line, cells)| {
            (
                count_labels(cells, hints),
                cells.len() == width,
                Reverse(line.number),
            )
        });

    // Words between spaces may as well be a title.
    best.filter(|(_, cells)| separator != b' ' || (cells.len() == width && rows.len() > 1))
}

/// The first row, if it has only words and the others near the top have a number.
fn find_words_above_numbers<'r, 'a>(rows: &'r [Row<'a>], width: usize) -> Option<&'r Row<'a>> {
    let mut rows = rows
        .iter()
        .take(MAX_HEADER_LINE)
        .filter(|(_, cells)| cells.len() == width);
    let first = rows.next()?;
    (!has_number(&first.1) && rows.all(|(_, cells)| has_number(cells))).then_some(first)
}

fn count_labels(cells: &Cells<'_>, hints: Hints<'_>) -> usize {
    cells.iter().filter(|cell| (hints.is_label)(cell)).count()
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
