//! Finds the separator of a table or a log from its first rows.

use std::{cmp::Reverse, collections::BTreeMap};

use crate::records::Cells;

/// What has written a file.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// A person or a spreadsheet. A row may lack its last cells, and a single column is a table too.
    Sheet,
    /// A program, whose rows all have the same width.
    #[cfg_attr(not(feature = "log"), expect(dead_code, reason = "only logs have it"))]
    Log,
}

impl Source {
    /// From the rarest in the content of cells to the most common. If two fit equally well, the earlier one is the
    /// separator: `ann;1,5` has a decimal comma, and `17,auth|ann` an id with a bar.
    const fn separators(self) -> &'static [u8] {
        match self {
            Self::Sheet => b"\t;|,",
            Self::Log => b"\t;,| ",
        }
    }
}

/// The first rows of a file, as one separator splits them.
pub(crate) struct Sample<'a> {
    pub(crate) rows: Vec<Cells<'a>>,
    /// The row with the labels that the caller knows, if there is one.
    pub(crate) header: Option<KnownHeader>,
}

#[derive(Clone, Copy)]
pub(crate) struct KnownHeader {
    pub(crate) width: usize,
    pub(crate) known_labels: usize,
}

/// How well a separator fits a file. The fields are compared in their order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Fitness {
    /// Any title has spaces, so a header between spaces counts for less.
    has_punctuated_header: bool,
    known_labels: usize,
    /// The number of rows that look like those of a table.
    fitting_rows: usize,
    /// A separator within quotation marks, as in `"X11; Linux"`, leaves these in its cells.
    rows_without_quotes: usize,
}

/// The separator that fits a file best. `None` if a log has only one column. `sample` splits the first rows.
pub(crate) fn detect<'a>(source: Source, sample: impl Fn(u8) -> Sample<'a>) -> Option<u8> {
    // Of equal candidates, `min_by_key` returns the first, and `max_by_key` would return the last.
    let (separator, _) = source
        .separators()
        .iter()
        .filter_map(|&separator| Some((separator, fitness(source, separator, &sample(separator))?)))
        .min_by_key(|(_, fitness)| Reverse(*fitness))?;
    Some(separator)
}

/// `None` if the separator is only part of the content of some cells, as a comma is in a list of URLs.
fn fitness(source: Source, separator: u8, Sample { rows, header }: &Sample<'_>) -> Option<Fitness> {
    let split_rows = || rows.iter().filter(|row| row.len() > 1);
    let split = split_rows().count();

    let is_plausible = match (source, header) {
        (Source::Sheet, _) if separator == b',' => true,
        (Source::Sheet, Some(header)) => header.width > 1,
        // Tabs are so rare in cells that one split row is enough.
        (Source::Sheet, None) if separator == b'\t' => split > 0,
        (Source::Log, Some(_)) => split * 4 > rows.len(),
        (_, None) => split * 2 > rows.len(),
    };

    is_plausible.then(|| Fitness {
        has_punctuated_header: header.is_some() && separator != b' ',
        known_labels: header.map_or(0, |header| header.known_labels),
        fitting_rows: match source {
            Source::Sheet => split,
            Source::Log => usual_width(split_rows()).1,
        },
        rows_without_quotes: split_rows()
            .filter(|row| !row.iter().any(|cell| cell.contains('"')))
            .count(),
    })
}

/// The most frequent number of cells, and how many of the rows have it.
pub(crate) fn usual_width<'a>(rows: impl Iterator<Item = &'a Cells<'a>>) -> (usize, usize) {
    let mut frequencies = BTreeMap::new();
    for row in rows {
        *frequencies.entry(row.len()).or_insert(0) += 1;
    }

    let most_frequent = frequencies.into_iter().max_by_key(|(_, rows)| *rows);
    most_frequent.unwrap_or_default()
}

/// The separator that a first line such as `sep=;` names.
pub(crate) fn declared(text: &str) -> Option<u8> {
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
