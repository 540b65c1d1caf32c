//! A table that was read from a CSV file, and its rows.
//!
//! A column has a *position* in the file, from 0, and a *label* in its header. The caller refers to it by the
//! *name* of the [`Column`] that the label matches.

use std::{borrow::Cow, collections::BTreeMap, fmt, sync::OnceLock};

use backends::__private::{quote, shorten};
use jiff::Timestamp;

use crate::{
    Column, ColumnChoice, DateOrder, Decimal, LineError,
    column::{KnownLabels, is_same_label, match_header},
    encoding, formula, header,
    number::NumberFormat,
    records::{Record, Records},
    separator::{self, Source},
    size,
    time::DateFormat,
};

/// How databases write a missing value.
pub const NULLS: [&str; 3] = ["NULL", "null", "\\N"];
/// The max length of a label in a report, in bytes.
const MAX_LABEL_LENGTH: usize = 80;

/// A table in a CSV file; see the [crate] for an example.
///
/// It holds the text of the file, which it borrows if that is UTF-8. Rows are parsed while they are iterated.
pub struct Table<'a> {
    text: Cow<'a, str>,
    separator: u8,
    header: Header,
    choice: ColumnChoice,
    /// The number of rows above the header, such as a title.
    title_lines: usize,
    /// One for each position.
    formats: Vec<Formats>,
    /// The names of the columns by their positions. A sheet may have thousands of other columns, which are ignored.
    names: BTreeMap<usize, &'static str>,
    /// Replaces the detected formats of dates if the caller has set it.
    date_order: Option<DateOrder>,
}

/// The row with the labels.
struct Header {
    /// Empty if the file has no header.
    labels: Vec<String>,
    /// The rows of the table follow this line. Without a header, it is 1 after `sep=`, and else 0.
    line: u64,
}

impl From<&Record<'_>> for Header {
    fn from(record: &Record<'_>) -> Self {
        Self {
            labels: record.cells().map(str::to_owned).collect(),
            line: record.line,
        }
    }
}

/// How the values of a column are written. Each format is detected when it is first needed, by one pass over the file.
#[derive(Clone, Default)]
struct Formats {
    number: OnceLock<NumberFormat>,
    date: OnceLock<DateFormat>,
}

impl<'a> Table<'a> {
    /// Decodes a file, finds its separator and its header, and matches the header to `columns`. The columns in
    /// `choice` get their names whatever their labels are.
    ///
    /// If no row near the top has a label of `columns`, the table has no header, and no column has a name
    /// until the caller [assigns](Self::assign) one.
    ///
    /// Tables are read from memory, and a file in UTF-16 is copied first.
    ///
    /// # Errors
    ///
    /// Fails if the file is empty, is neither UTF-8 nor UTF-16 with a byte order mark, has more than `max_lines`
    /// (empty ones count, except at its end), a line of more than 1 MiB, a stray quotation mark, the same label twice
    /// or rows of the table above its header, or lacks a chosen column.
    pub fn read(
        file: &'a [u8],
        columns: &[Column],
        choice: &ColumnChoice,
        max_lines: u64,
    ) -> Result<Self, LineError> {
        let known = KnownLabels { columns, choice };
        size::check_line_lengths(file)?;
        let text = match encoding::decode(file)? {
            Cow::Borrowed(text) => Cow::Borrowed(size::without_empty_end(text)),
            Cow::Owned(mut text) => {
                text.truncate(size::without_empty_end(&text).len());
                Cow::Owned(text)
            }
        };
        size::check_line_count(&text, max_lines)?;

        let declared = separator::declared(&text);
        let detect = || separator::detect(Source::Sheet, |separator| header::sample(&text, separator, known));
        let separator = declared.or_else(detect).unwrap_or(b',');

        // A first line like `sep=;` is no row. This is its number, or 0 without one.
        let declaration_line = u64::from(declared.is_some());
        // This pass finds all errors of syntax, so that later passes cannot fail.
        let max_width = max_width(&text, separator, declaration_line)?;
        if max_width == 0 {
            return Err(LineError::new(1, "the file is empty"));
        }

        let mut first_rows = header::first_rows(&text, separator);
        first_rows.retain(|row| row.line > declaration_line);
        let header_index = header::find_header(&first_rows, known)?;
        let header = header_index.map(|index| Header::from(&first_rows[index]));

        let names = match &header {
            Some(header) => match_header(&header.labels, header.line, known)?,
            None => choice.names(&[], max_width, 1)?,
        };

        Ok(Self {
            text,
            separator,
            header: header.unwrap_or(Header {
                labels: Vec::new(),
                line: declaration_line,
            }),
            choice: choice.clone(),
            title_lines: header_index.unwrap_or(0),
            formats: vec![Formats::default(); names.len()],
            names: (0..)
                .zip(names)
                .filter_map(|(position, name)| Some((position, name?)))
                .collect(),
            date_order: None,
        })
    }

    /// Whether a row has the labels of the columns.
    #[must_use]
    pub fn has_header(&self) -> bool {
        !self.header.labels.is_empty()
    }

    /// The character between the cells of a row.
    #[must_use]
    pub const fn separator(&self) -> char {
        self.separator as char
    }

    /// The labels of the columns; empty without a header.
    #[must_use]
    pub fn header(&self) -> &[String] {
        &self.header.labels
    }

    /// Takes the first row for a header whose labels are all unknown. Does nothing if there is a header.
    pub fn use_first_row_as_header(&mut self) {
        if self.has_header() {
            return;
        }

        let first_row = self.records().next().map(|record| Header::from(&record));
        if let Some(header) = first_row {
            self.formats.truncate(header.labels.len());
            self.names.retain(|position, _| *position < header.labels.len());
            self.header = header;
        }
    }

    /// The number of rows above the header that were skipped, without empty ones.
    #[must_use]
    pub const fn title_lines(&self) -> usize {
        self.title_lines
    }

    /// The number of cells in the header or, without one, in the widest row.
    #[must_use]
    pub fn width(&self) -> usize {
        self.formats.len()
    }

    /// The position of the first column with this name, from 0.
    #[must_use]
    pub fn position(&self, name: &str) -> Option<usize> {
        self.positions(name).next()
    }

    /// The positions of the columns without a name.
    pub fn unnamed(&self) -> impl Iterator<Item = usize> {
        (0..self.width()).filter(|position| !self.names.contains_key(position))
    }

    /// Whether the column at `position` has one of these labels, without regard to case, spaces and punctuation.
    #[must_use]
    pub fn has_label(&self, position: usize, labels: &[&str]) -> bool {
        let label = self.header.labels.get(position);
        label.is_some_and(|label| labels.iter().any(|other| is_same_label(label, other)))
    }

    /// Checks that no other column competes with the one called `name`. One does if it has no name, one of the
    /// `labels`, and a value that differs.
    ///
    /// # Errors
    ///
    /// Returns the [`doubt`](Self::doubt) about the competing columns.
    pub fn refuse_rivals(&self, name: &str, labels: &[&str]) -> Result<(), LineError> {
        /// Each takes a pass over the file.
        const MAX_RIVALS: usize = 8;

        let Some(taken) = self.position(name) else {
            return Ok(());
        };
        let differs = |position: &usize| {
            self.records().any(|record| {
                let cell = record.cell(*position);
                !cell.is_empty() && !NULLS.contains(&cell) && cell != record.cell(taken)
            })
        };

        let with_label = self
            .unnamed()
            .filter(|position| self.has_label(*position, labels));
        let rivals = with_label.take(MAX_RIVALS).filter(differs);
        let candidates: Vec<usize> = [taken].into_iter().chain(rivals).collect();
        match candidates[..] {
            [_] => Ok(()),
            _ => Err(self.doubt(name, &candidates)),
        }
    }

    /// The error for a file in which any of the `candidates`, which are positions, may be the column `name`. It
    /// lists the [`ColumnChoice`] for each of them.
    #[must_use]
    pub fn doubt(&self, name: &str, candidates: &[usize]) -> LineError {
        let labels = self.quoted_labels(candidates.iter().copied(), " or ");
        let reason = format!("{labels} may be the column {name}, but this is ambiguous");
        self.ask(&reason, name, candidates.iter().copied())
    }

    /// An error that gives `reason`, and then lists the [`ColumnChoice`] for each of the first 50 `options` on a
    /// line of its own. An option is a name and the position of its column, or `None` if no column has that name.
    pub fn ask_among(&self, reason: &str, options: &[(&str, Option<usize>)]) -> LineError {
        let to_text = |(name, position): &(&str, _)| self.choice.option(self.header(), name, *position);
        LineError::asking(self.header.line.max(1), reason, options.iter().map(to_text))
    }

    /// Like [`ask_among`](Self::ask_among), with an option for each position that may be the column `name`.
    pub fn ask(&self, reason: &str, name: &str, candidates: impl IntoIterator<Item = usize>) -> LineError {
        let options = candidates.into_iter().map(|position| (name, Some(position)));
        self.ask_among(reason, &options.collect::<Vec<_>>())
    }

    /// An error on the line of the header.
    pub fn header_error(&self, message: impl Into<Box<str>>) -> LineError {
        LineError::new(self.header.line.max(1), message)
    }

    /// Gives a name to the column at `position`, if there is one.
    pub fn assign(&mut self, position: usize, name: &'static str) {
        if position < self.width() {
            self.names.insert(position, name);
        }
    }

    /// Removes the name of the column at `position`.
    pub fn ignore(&mut self, position: usize) {
        self.names.remove(&position);
    }

    /// The label and the name of each column that has a name. Without a label, it is called `column 2`.
    #[must_use]
    pub fn used(&self) -> Vec<(String, &'static str)> {
        let names = self.names.iter();
        names
            .map(|(position, name)| (self.label(*position), *name))
            .collect()
    }

    /// The labels of the columns that have content but no name. Takes one pass over the file.
    #[must_use]
    pub fn ignored(&self) -> Vec<String> {
        let mut has_content = vec![false; self.width()];
        for record in self.records() {
            for (has_content, cell) in has_content.iter_mut().zip(record.cells()) {
                *has_content |= !cell.is_empty();
            }
        }

        let ignored = self.unnamed().filter(|position| has_content[*position]);
        ignored.map(|position| self.label(position)).collect()
    }

    /// Reads all dates like `01/02/2021` in this order, whatever their columns show.
    pub const fn set_date_order(&mut self, order: DateOrder) {
        self.date_order = Some(order);
    }

    /// The cells at `position` that are not empty, from top to bottom.
    pub fn column(&self, position: usize) -> impl Iterator<Item = String> {
        self.records()
            .map(move |record| formula::unguard(record.cell(position)).to_owned())
            .filter(|cell| !cell.is_empty())
    }

    /// The rows, without empty ones and repetitions of the header. A row with more cells than the header is
    /// an error, and the iteration continues after it.
    pub fn rows(&self) -> impl Iterator<Item = Result<Row<'_>, LineError>> {
        self.records().map(|record| {
            let has_extra_cells = record.cells().skip(self.width()).any(|cell| !cell.is_empty());
            if has_extra_cells {
                let message = format!(
                    "this row has more cells than the header; put a cell that contains {:?} in quotation marks",
                    self.separator()
                );
                return Err(LineError::new(record.line, message));
            }

            Ok(Row { table: self, record })
        })
    }

    /// The records below the header. Files that were joined have the header several times.
    fn records(&self) -> impl Iterator<Item = Record<'_>> {
        Records::new(&self.text, self.separator)
            // `read` has checked the syntax, so there are no errors.
            .map_while(Result::ok)
            .filter(|record| record.line > self.header.line)
            .filter(|record| !record.cells().eq(&self.header.labels))
    }

    fn positions(&self, name: &str) -> impl Iterator<Item = usize> {
        let names = self.names.iter();
        names.filter_map(move |(position, other)| (*other == name).then_some(*position))
    }

    fn label(&self, position: usize) -> String {
        match self.header.labels.get(position) {
            Some(label) if !label.is_empty() => shorten(label.as_str().into(), MAX_LABEL_LENGTH).into(),
            _ => format!("column {}", position + 1),
        }
    }

    fn quoted_labels(&self, positions: impl Iterator<Item = usize>, separator: &str) -> String {
        let labels = positions.map(|position| quote(&self.label(position)).to_string());
        labels.collect::<Vec<_>>().join(separator)
    }

    fn number_format(&self, position: usize) -> NumberFormat {
        let detect = || NumberFormat::detect(self.column(position), self.separator);
        *self.formats[position].number.get_or_init(detect)
    }

    fn date_format(&self, position: usize) -> DateFormat {
        let detect = || DateFormat::detect(self.column(position));
        match self.date_order {
            Some(order) => DateFormat::declared(order),
            None => *self.formats[position].date.get_or_init(detect),
        }
    }
}

/// The number of cells in the widest row below `after_line`. Fails at the first error of syntax.
fn max_width(text: &str, separator: u8, after_line: u64) -> Result<usize, LineError> {
    let mut max_width = 0;
    for record in Records::new(text, separator) {
        let record = record?;
        if record.line > after_line {
            max_width = max_width.max(record.width());
        }
    }

    Ok(max_width)
}

impl fmt::Debug for Table<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Table")
            .field("separator", &self.separator())
            .field("header", &self.header.labels)
            .finish_non_exhaustive()
    }
}

/// A row of a [`Table`]. Its methods take the name of a column, and treat a missing column as an empty cell.
#[derive(Debug)]
pub struct Row<'a> {
    table: &'a Table<'a>,
    record: Record<'a>,
}

impl Row<'_> {
    /// The line of the file on which the row begins, from 1.
    #[must_use]
    pub const fn line(&self) -> u64 {
        self.record.line
    }

    /// The number of cells, including empty ones.
    #[must_use]
    pub fn width(&self) -> usize {
        self.record.width()
    }

    /// The text at `position`, without padding and without the apostrophe that guards a formula.
    #[must_use]
    pub fn cell(&self, position: usize) -> &str {
        formula::unguard(self.record.cell(position))
    }

    /// The text in a column, as [`cell`](Self::cell) returns it. If several columns have the name, the first
    /// that is not empty counts.
    #[must_use]
    pub fn get(&self, name: &str) -> &str {
        let mut cells = self.table.positions(name).map(|position| self.cell(position));
        cells.find(|cell| !cell.is_empty()).unwrap_or_default()
    }

    /// The text in a column, unless it is empty or the `NULL` of a database.
    #[must_use]
    pub fn value(&self, name: &str) -> Option<&str> {
        self.values(name).next().map(|(_, cell)| cell)
    }

    /// The [values](Self::value) in all columns with this name; see [`Column::repeated`].
    pub fn all(&self, name: &str) -> impl Iterator<Item = &str> {
        self.values(name).map(|(_, cell)| cell)
    }

    /// The number in a column that can only have whole numbers, such as a count. So `1.234` and `1,234` are
    /// 1234, unless another cell shows that their mark is the decimal one.
    ///
    /// # Errors
    ///
    /// Fails if the cell is not a whole number, or has two readings that its column does not decide.
    pub fn integer(&self, name: &str) -> Result<Option<i128>, LineError> {
        self.parse(name, |position, cell| {
            self.table.number_format(position).integer(cell)
        })
    }

    /// The number in a column whose numbers have at most `max_decimals`. In a file with
    /// commas between its cells, `"58,214"` is 58214 only if that is less than three, and `58.214` is a fraction
    /// only if it is three or more.
    ///
    /// # Errors
    ///
    /// Fails if the cell is not a number, or has two readings that its column does not decide.
    pub fn decimal_within(&self, name: &str, max_decimals: u32) -> Result<Option<Decimal>, LineError> {
        self.parse(name, |position, cell| {
            self.table
                .number_format(position)
                .decimal_within(cell, max_decimals)
        })
    }

    /// The time in a column. A date alone stands for the beginning of its day.
    ///
    /// # Errors
    ///
    /// Fails if the cell is not a time, or has two readings that its column does not decide.
    pub fn time(&self, name: &str) -> Result<Option<Timestamp>, LineError> {
        // MySQL writes a missing time as zeros.
        if self.get(name).starts_with("0000-00-00") {
            return Ok(None);
        }

        self.parse(name, |position, cell| {
            Ok(self.table.date_format(position).read(cell)?.timestamp())
        })
    }

    /// The truth value in a column: `true`, `t`, `yes`, `y`, `on`, `x` or `1`, and their opposites.
    ///
    /// # Errors
    ///
    /// Fails if the cell has other text.
    pub fn boolean(&self, name: &str) -> Result<Option<bool>, LineError> {
        self.parse(name, |_, cell| parse_boolean(cell))
    }

    /// The [truth values](Self::boolean) in all columns with this name; see [`Column::repeated`].
    ///
    /// # Errors
    ///
    /// Fails if a cell has other text.
    pub fn booleans(&self, name: &str) -> Result<Vec<bool>, LineError> {
        self.values(name)
            .map(|(position, cell)| parse_boolean(cell).map_err(|reason| self.cell_error(position, &reason)))
            .collect()
    }

    /// An error on the line of this row.
    pub fn error(&self, message: impl Into<Box<str>>) -> LineError {
        LineError::new(self.line(), message)
    }

    /// The position and the text of the cells with this name that have a value.
    fn values(&self, name: &str) -> impl Iterator<Item = (usize, &str)> {
        let cells = self
            .table
            .positions(name)
            .map(|position| (position, self.cell(position)));
        cells.filter(|(_, cell)| !cell.is_empty() && !NULLS.contains(cell))
    }

    /// Calls `parse` with the position and the text of a value, and adds line and label to its error.
    fn parse<T>(
        &self,
        name: &str,
        parse: impl FnOnce(usize, &str) -> Result<T, String>,
    ) -> Result<Option<T>, LineError> {
        let Some((position, cell)) = self.values(name).next() else {
            return Ok(None);
        };

        let value = parse(position, cell).map_err(|reason| self.cell_error(position, &reason))?;
        Ok(Some(value))
    }

    fn cell_error(&self, position: usize, reason: &str) -> LineError {
        self.error(format!("{}: {reason}", self.table.label(position)))
    }
}

fn parse_boolean(cell: &str) -> Result<bool, String> {
    match &*cell.to_lowercase() {
        "true" | "t" | "yes" | "y" | "on" | "x" | "1" | "wahr" | "ja" => Ok(true),
        "false" | "f" | "no" | "n" | "off" | "0" | "falsch" | "nein" => Ok(false),
        _ => Err(format!("{} is neither true nor false", quote(cell))),
    }
}
