//! CSV, and tables with other separators.
//!
//! The splitter works on one line, where a CSV parser works on a stream. So a stray quote costs one line that
//! can be named, and not the rest of the file.

use std::{
    borrow::Cow,
    cmp::Reverse,
    collections::{BTreeMap, BTreeSet},
};

use super::{Cells, is_comment};
use crate::{
    fields::Names,
    lines::{Line, Lines},
    text::{decode, trim},
};

/// With their names. Of two that fit equally well, the earlier one is taken.
const SEPARATORS: [(u8, &str); 5] = [
    (b'\t', "tabs"),
    (b';', "semicolons"),
    (b',', "commas"),
    (b'|', "bars"),
    (b' ', "spaces"),
];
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
}

struct Header {
    line: u64,
    cells: Cells<'static>,
    /// The same cells as a set, since a search in `cells` for each cell of a wide row would be quadratic.
    names: BTreeSet<Vec<u8>>,
}

/// How well a separator fits the first lines. The fields are in the order of their weight.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Fit {
    /// Any title has spaces, so a header between spaces counts for less.
    has_punctuated_header: bool,
    has_known_header: bool,
    /// The number of lines with the most frequent number of cells.
    regular_lines: usize,
}

impl Table {
    /// `None` if the lines have only one column.
    pub(super) fn detect(sample: &[Line], names: &Names) -> Option<Self> {
        let candidates = SEPARATORS
            .iter()
            .filter_map(|separator| Self::with(*separator, sample, names));
        // Of equal elements, `max_by` returns the last.
        let (table, _) = candidates.rev().max_by(|(_, a), (_, b)| a.cmp(b))?;
        Some(table)
    }

    fn with(
        (separator, separator_name): (u8, &'static str),
        sample: &[Line],
        names: &Names,
    ) -> Option<(Self, Fit)> {
        let rows: Vec<(&Line, Cells<'_>)> = sample
            .iter()
            .filter_map(|line| Some((line, split(without_header_mark(&line.text), separator)?)))
            .filter(|(_, cells)| cells.len() > 1)
            .collect();

        let mut frequencies = BTreeMap::new();
        for (_, cells) in &rows {
            *frequencies.entry(cells.len()).or_insert(0) += 1;
        }
        let (width, regular_lines) = frequencies.into_iter().max_by_key(|(_, lines)| *lines)?;

        let first_rows = &rows[..rows.len().min(MAX_HEADER_LINE)];
        let known_header = find_known_header(first_rows, width, names)
            .filter(|header| separator != b' ' || (header.cells.len() == width && rows.len() > 1));
        let lines = sample.iter().filter(|line| !is_comment(&line.text)).count();
        let data_rows = rows.iter().filter(|(line, _)| !is_comment(&line.text)).count();
        // A list of URLs has a comma here and there.
        let min_share = if known_header.is_some() { 0.25 } else { 0.5 };
        if data_rows as f64 <= lines as f64 * min_share {
            return None;
        }

        let fit = Fit {
            has_punctuated_header: known_header.is_some() && separator != b' ',
            has_known_header: known_header.is_some(),
            regular_lines,
        };
        let header = known_header.or_else(|| find_words_above_numbers(first_rows, width));
        let table = Self {
            separator,
            separator_name,
            width: header.as_ref().map_or(width, |header| header.cells.len()),
            header,
        };
        Some((table, fit))
    }

    pub(super) fn fields(&self) -> Vec<String> {
        let name = |index: usize| match &self.header {
            Some(header) if !header.cells[index].is_empty() => decode(&header.cells[index]).into_owned(),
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

    pub(super) fn lines_above_header(&self) -> u64 {
        self.header.as_ref().map_or(0, |header| header.line - 1)
    }

    /// Whether a row has several names of the header, and one of them in another column.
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
    pub(super) fn complete(&self, line: &mut Line, lines: &mut Lines) -> anyhow::Result<()> {
        if !line.text.contains(&b'"') || split(&line.text, self.separator).is_some() {
            return Ok(());
        }

        let mut joined = line.text.clone();
        let mut taken = Vec::new();
        while taken.len() < MAX_CONTINUATIONS
            && let Some(next) = lines.next()?
        {
            joined.push(b'\n');
            joined.extend(&next.text);
            taken.push(next);

            if split(&joined, self.separator).is_some_and(|cells| cells.len() == self.width) {
                line.text = joined;
                return Ok(());
            }
        }

        lines.put_back(taken);
        Ok(())
    }

    pub(super) fn cells<'a>(&self, line: &'a Line) -> Result<Option<Cells<'a>>, String> {
        if self
            .header
            .as_ref()
            .is_some_and(|header| line.number <= header.line)
        {
            return Ok(None);
        }

        let cells =
            split(&line.text, self.separator).ok_or("a quote is not closed at the end of its cell")?;
        // Files that were joined repeat their header.
        let is_header = self.header.as_ref().is_some_and(|header| header.cells == cells);
        if is_header || cells.iter().all(|cell| cell.is_empty()) {
            return Ok(None);
        }

        // A separator in a cell without quotes has shifted the cells after it.
        if cells.iter().skip(self.width).any(|cell| !cell.is_empty()) {
            return Err(format!("{} cells instead of {}", cells.len(), self.width));
        }
        Ok(Some(cells))
    }
}

impl Header {
    fn new((line, cells): &(&Line, Cells<'_>)) -> Self {
        Self {
            line: line.number,
            cells: cells.iter().map(|cell| Cow::Owned(cell.to_vec())).collect(),
            names: cells.iter().map(|cell| cell.to_vec()).collect(),
        }
    }
}

/// The row with the most names of fields that a trace is known to have.
fn find_known_header(rows: &[(&Line, Cells<'_>)], width: usize, names: &Names) -> Option<Header> {
    let known = |cells: &Cells<'_>| cells.iter().filter(|cell| names.is_known(&decode(cell))).count();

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
        .any(|cell| cell.first().is_some_and(u8::is_ascii_digit))
}

/// Some programs write their header as a comment. `#Fields:` is that of the W3C's log format.
fn without_header_mark(text: &[u8]) -> &[u8] {
    let marks: [&[u8]; 2] = [b"#Fields:", b"# "];
    marks
        .iter()
        .find_map(|mark| text.strip_prefix(*mark))
        .unwrap_or(text)
}

/// The value of a line that has one column, which a spreadsheet may have put in quotes.
pub(super) fn only_cell(line: &[u8]) -> Cow<'_, [u8]> {
    let line = trim(line);
    match line.strip_prefix(b"\"").and_then(unquote) {
        Some((cell, [])) => Cow::Owned(cell),
        _ => Cow::Borrowed(line),
    }
}

/// Splits a row as RFC 4180 does, and trims the cells. `None` if a quoted cell does not end with its quote.
fn split(row: &[u8], separator: u8) -> Option<Cells<'_>> {
    let mut cells = Vec::new();
    let mut rest = if separator == b' ' { trim(row) } else { row };

    loop {
        // This also makes one separator of several spaces.
        while let [b' ', after @ ..] = rest {
            rest = after;
        }

        let mut quoted = None;
        if let Some(inside) = rest.strip_prefix(b"\"") {
            let (cell, after) = unquote(inside)?;
            quoted = Some(cell);
            rest = after;
        }

        let end = rest.iter().position(|byte| *byte == separator);
        let plain = trim(&rest[..end.unwrap_or(rest.len())]);
        match quoted {
            Some(cell) if plain.is_empty() => cells.push(Cow::Owned(trim(&cell).to_vec())),
            Some(_) => return None,
            None => cells.push(Cow::Borrowed(plain)),
        }

        match end {
            Some(end) => rest = &rest[end + 1..],
            None => return Some(cells),
        }
    }
}

/// The content of a cell after its opening quote, and what follows its closing one.
fn unquote(mut text: &[u8]) -> Option<(Vec<u8>, &[u8])> {
    let mut cell = Vec::new();
    loop {
        let quote = text.iter().position(|byte| *byte == b'"')?;
        cell.extend(&text[..quote]);
        match &text[quote + 1..] {
            [b'"', after @ ..] => {
                cell.push(b'"');
                text = after;
            }
            after => return Some((cell, after)),
        }
    }
}
