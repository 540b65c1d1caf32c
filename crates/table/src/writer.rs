//! Writes CSV files that are safe to open in a spreadsheet.

use std::mem;

use crate::formula;

/// Writes a table as CSV in UTF-8, with commas.
///
/// A cell that a spreadsheet would run as a formula gets an apostrophe before it, which
/// [`Row::get`](crate::Row::get) removes. White space around a cell is not written.
///
/// ```
/// let mut writer = table::Writer::new();
/// writer.row(["a, b", "=1+1", "-5"]);
/// assert_eq!(writer.take(), b"\"a, b\",'=1+1,-5\n");
/// ```
#[derive(Debug)]
pub struct Writer(csv::Writer<Vec<u8>>);

impl Writer {
    /// Starts an empty file.
    #[must_use]
    pub fn new() -> Self {
        Self(csv::WriterBuilder::new().flexible(true).from_writer(Vec::new()))
    }

    /// Appends a row.
    pub fn row(&mut self, cells: impl IntoIterator<Item = impl AsRef<str>>) {
        // A flexible writer into memory cannot fail.
        for cell in cells {
            let _ = self
                .0
                .write_field(formula::guard(cell.as_ref().trim()).as_bytes());
        }
        // A record without fields ends the row.
        let _ = self.0.write_record(None::<&[u8]>);
    }

    /// Returns the rows that were appended since the last call, so that a large table can be sent in chunks.
    pub fn take(&mut self) -> Vec<u8> {
        mem::take(self).0.into_inner().unwrap_or_default()
    }
}

impl Default for Writer {
    fn default() -> Self {
        Self::new()
    }
}
