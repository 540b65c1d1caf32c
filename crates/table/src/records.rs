//! Splits text into records, the rows of a CSV file (RFC 4180), and tracks the line on which each begins.
//!
//! The reader of the `csv` crate does not fit here, because it never fails: after a stray quotation mark, it
//! takes the following rows for the content of one cell. It also misses a quotation mark that follows a
//! space, as in `a, "b, c"`.

use std::borrow::Cow;

use crate::LineError;

/// As many as a spreadsheet has. The limit bounds the memory that one row takes.
const MAX_CELLS: usize = 16_384;

/// The values of a row, without padding and quotation marks.
pub type Cells<'a> = Vec<Cow<'a, str>>;

/// A row of a file that has at least one cell with content.
#[derive(Clone, Debug)]
pub(crate) struct Record<'a> {
    /// The line on which it begins, from 1.
    pub(crate) line: u64,
    pub(crate) cells: Cells<'a>,
}

impl Record<'_> {
    /// The number of cells, including empty ones.
    pub(crate) fn width(&self) -> usize {
        self.cells.len()
    }

    /// The cell at `position`; empty if the record is shorter.
    pub(crate) fn cell(&self, position: usize) -> &str {
        self.cells.get(position).map_or("", AsRef::as_ref)
    }

    pub(crate) fn cells(&self) -> impl Iterator<Item = &str> {
        self.cells.iter().map(AsRef::as_ref)
    }

    /// The cells that have content.
    pub(crate) fn filled_cells(&self) -> impl Iterator<Item = &str> {
        self.cells().filter(|cell| !cell.is_empty())
    }
}

/// An iterator over the records of a text. It skips empty rows, and ends after an error.
pub(crate) struct Records<'a> {
    unread: &'a str,
    /// The line on which `unread` begins.
    line: u64,
    separator: u8,
}

impl<'a> Records<'a> {
    /// `separator` is a character of ASCII.
    pub(crate) const fn new(text: &'a str, separator: u8) -> Self {
        Self {
            unread: text,
            line: 1,
            separator,
        }
    }

    /// Reads a row and the line break after it.
    fn read_row(&mut self) -> Result<Record<'a>, LineError> {
        let line = self.line;
        let mut cells = vec![self.read_cell()?];

        while let Some(rest) = self.unread.strip_prefix(char::from(self.separator)) {
            // Sheets often have long runs of empty cells, which need no parsing.
            let empty_cells = rest.bytes().take_while(|byte| *byte == self.separator).count();
            // One more cell follows the empty ones, hence `>=`.
            if cells.len() + empty_cells >= MAX_CELLS {
                return Err(LineError::new(line, "this row has more than 16,384 cells"));
            }

            cells.resize(cells.len() + empty_cells, Cow::Borrowed(""));
            self.unread = &rest[empty_cells..];
            cells.push(self.read_cell()?);
        }

        // The last row may end without a line break. `get` then finds nothing, and no text is left.
        let line_break_length = if self.unread.starts_with("\r\n") { 2 } else { 1 };
        self.unread = self.unread.get(line_break_length..).unwrap_or_default();
        self.line += 1;

        Ok(Record { line, cells })
    }

    /// Reads a cell, up to the separator or line break after it.
    fn read_cell(&mut self) -> Result<Cow<'a, str>, LineError> {
        let (cell, rest) = self.split_at_cell_end(self.unread);
        let leading_padding = cell.len() - cell.trim_start_matches(is_padding).len();

        // A quoted cell may go on beyond the separator at which `cell` ends.
        if let Some(after_quote) = self.unread[leading_padding..].strip_prefix('"') {
            return self.read_quoted_cell(after_quote);
        }
        self.unread = rest;
        Ok(Cow::Borrowed(trim(cell)))
    }

    /// Reads a cell from after its opening quotation mark. It may contain separators and line breaks.
    fn read_quoted_cell(&mut self, text: &'a str) -> Result<Cow<'a, str>, LineError> {
        let stray_quote = || {
            let message = "a quotation mark opens a cell here, and none closes it at its end; \
                           put the whole cell in quotation marks, and double those inside";
            LineError::new(self.line, message)
        };

        let length = find_closing_quote(text).ok_or_else(stray_quote)?;
        // Only padding may follow the closing quotation mark within the cell.
        let (after_quote, rest) = self.split_at_cell_end(&text[length + 1..]);
        if !after_quote.chars().all(is_padding) {
            return Err(stray_quote());
        }

        self.unread = rest;
        self.line += count_line_breaks(&text.as_bytes()[..length]);

        let cell = trim(&text[..length]);
        Ok(if cell.contains('"') {
            cell.replace("\"\"", "\"").into()
        } else {
            cell.into()
        })
    }

    /// Splits text before its first separator or line break.
    fn split_at_cell_end(&self, text: &'a str) -> (&'a str, &'a str) {
        let end = text
            .bytes()
            .position(|byte| byte == self.separator || matches!(byte, b'\r' | b'\n'));
        text.split_at(end.unwrap_or(text.len()))
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = Result<Record<'a>, LineError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.unread.is_empty() {
            match self.read_row() {
                Ok(record) if record.filled_cells().next().is_none() => {}
                Ok(record) => return Some(Ok(record)),
                Err(error) => {
                    self.unread = "";
                    return Some(Err(error));
                }
            }
        }

        None
    }
}

/// The cells of a single row, in which several spaces count as one separator. `None` if the row has a stray
/// quotation mark or line break.
#[cfg(feature = "log")]
pub(crate) fn split_row(row: &str, separator: u8) -> Option<Cells<'_>> {
    let mut records = Records::new(row.trim_matches(' '), separator);
    let mut cells = vec![records.read_cell().ok()?];

    while !records.unread.is_empty() {
        let rest = records.unread.strip_prefix(char::from(separator))?;
        records.unread = rest.trim_start_matches(' ');
        cells.push(records.read_cell().ok()?);
    }
    Some(cells)
}

/// Removes the padding of a cell.
#[must_use]
pub fn trim(cell: &str) -> &str {
    cell.trim_matches(is_padding)
}

/// White space, and the invisible characters that joined files and copied text bring along.
fn is_padding(c: char) -> bool {
    // The byte order mark, the zero-width space, and the end-of-file mark of DOS.
    c.is_whitespace() || matches!(c, '\u{feff}' | '\u{200b}' | '\u{1a}')
}

/// The offset of the first quotation mark that is not doubled. Two stand for one in the content of a cell.
fn find_closing_quote(text: &str) -> Option<usize> {
    let mut offset = 0;
    loop {
        offset += text[offset..].find('"')?;
        if !text[offset..].starts_with("\"\"") {
            return Some(offset);
        }
        offset += 2;
    }
}

/// Counts `\n`, `\r\n` and `\r`.
pub(crate) fn count_line_breaks(text: &[u8]) -> u64 {
    let mut count = 0;
    let mut previous = 0;
    for &byte in text {
        match byte {
            b'\r' => count += 1,
            b'\n' if previous != b'\r' => count += 1,
            _ => {}
        }
        previous = byte;
    }

    count
}
