//! Reads a log of any length, and splits each line into the *cells* of named fields.
//!
//! The format is found from the first lines, the *sample*. Memory holds these, and one line at a time after them.

use std::{error::Error, fmt, io::Read};

use self::{
    delimited::{Delimited, only_cell},
    json::JsonLines,
    lines::{Line, Lines},
};
use crate::records::{Cells, trim};

pub(crate) mod access_log;
mod delimited;
mod json;
pub(crate) mod lines;

/// The formats of logs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Format {
    /// That of nginx and Apache.
    AccessLog,
    /// One object a line.
    Json,
    /// A table with any separator.
    Csv,
    /// One key a line.
    Keys,
}

/// What the caller knows about a log.
#[derive(Clone, Copy)]
#[expect(missing_debug_implementations, reason = "it holds a closure")]
pub struct Hints<'a> {
    /// `None` if it has to be found.
    pub format: Option<Format>,
    /// Whether a cell shows that its row is a header.
    pub is_label: &'a dyn Fn(&str) -> bool,
    /// Whether a field has an HTTP status, which may be followed by its reason.
    pub has_status: bool,
}

/// Why a log cannot be read.
#[derive(Debug)]
pub enum LogError {
    /// The file has to go through another program first.
    NeedsConversion {
        /// What the file is.
        reason: &'static str,
        /// The command that converts it.
        command: &'static str,
    },
    /// A sentence for the user.
    Other(String),
}

impl fmt::Display for LogError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::NeedsConversion { reason, command } => write!(f, "{reason}; read the output of {command}"),
            Self::Other(reason) => f.write_str(reason),
        }
    }
}

impl Error for LogError {}

/// A log that is being read.
#[expect(missing_debug_implementations, reason = "it holds any reader")]
pub struct Log {
    lines: Lines,
    sample: Vec<Line>,
    layout: Layout,
}

enum Layout {
    AccessLog,
    Json(JsonLines),
    Delimited(Delimited),
    /// One key a line, below the `header` if there is one.
    Keys {
        header: Option<String>,
    },
}

impl Log {
    /// Reads the sample, and finds the format. The input may be gzipped.
    ///
    /// # Errors
    ///
    /// Fails if the input cannot be read, is empty or is not text.
    pub fn open(input: Box<dyn Read>, hints: Hints<'_>) -> Result<Self, LogError> {
        let mut lines = Lines::new(input)?;
        let sample = lines.sample()?;
        if sample.is_empty() {
            return Err(LogError::Other("it is empty".to_owned()));
        }

        let is_binary = |text: &str| text.bytes().any(|byte| matches!(byte, 0..=8 | 14..=26));
        if share(&sample, is_binary) > 0.5
            && let Some(line) = sample.iter().find(|line| is_binary(&line.text))
        {
            let reason = "this is not a text file in UTF-8; if it is text, save it as UTF-8";
            return Err(LogError::Other(format!("line {}: {reason}", line.number)));
        }

        let layout = match hints.format.unwrap_or_else(|| detect_format(&sample)) {
            Format::AccessLog => Layout::AccessLog,
            Format::Json => Layout::Json(JsonLines::new(&sample)?),
            Format::Csv => {
                Delimited::detect(&sample, hints).map_or_else(|| keys(&sample, hints), Layout::Delimited)
            }
            Format::Keys => keys(&sample, hints),
        };
        Ok(Self {
            lines,
            sample,
            layout,
        })
    }

    /// The format in which the lines are read.
    #[must_use]
    pub const fn format(&self) -> Format {
        match self.layout {
            Layout::AccessLog => Format::AccessLog,
            Layout::Json(_) => Format::Json,
            Layout::Delimited(_) => Format::Csv,
            Layout::Keys { .. } => Format::Keys,
        }
    }

    /// Completes "read as ...".
    #[must_use]
    pub fn describe(&self) -> String {
        let layout = match &self.layout {
            Layout::AccessLog => "an access log".to_owned(),
            Layout::Json(_) => "JSON lines".to_owned(),
            Layout::Delimited(table) => table.describe(),
            Layout::Keys { header: None } => "one key a line".to_owned(),
            Layout::Keys { header: Some(_) } => "one key a line, below a header".to_owned(),
        };

        match &self.lines.wrappers[..] {
            [] => layout,
            wrappers => format!("{layout} ({})", wrappers.join(", ")),
        }
    }

    /// The names of the fields. A column without a header has its number as its name.
    #[must_use]
    pub fn fields(&self) -> Vec<String> {
        match &self.layout {
            Layout::AccessLog => access_log::FIELDS.map(str::to_owned).to_vec(),
            Layout::Json(json) => json.fields(),
            Layout::Delimited(table) => table.fields(),
            Layout::Keys { header } => vec![header.as_deref().unwrap_or("1").to_owned()],
        }
    }

    /// The number of lines above the header of a table, which are skipped.
    #[must_use]
    pub fn title_lines(&self) -> u64 {
        match &self.layout {
            Layout::Delimited(table) => table.title_lines(),
            _ => 0,
        }
    }

    /// Whether spaces separate the cells, so that a value with a space takes several.
    #[must_use]
    pub const fn is_split_at_spaces(&self) -> bool {
        matches!(&self.layout, Layout::Delimited(table) if table.separator == b' ')
    }

    /// Notes which fields hold the key, so that none of them is taken for the reason after a status.
    pub fn set_key(&mut self, fields: &[usize]) {
        if let Layout::Delimited(table) = &mut self.layout {
            table.set_key(fields);
        }
    }

    /// The first lines, which [`next_line`](Self::next_line) returns as well.
    #[must_use]
    pub fn sample(&self) -> &[Line] {
        &self.sample
    }

    /// The number of lines that were taken from the input, including blank ones.
    #[must_use]
    pub const fn line_count(&self) -> u64 {
        self.lines.count
    }

    /// The next line. In a table, it goes on to the end of a quoted cell with line breaks.
    ///
    /// # Errors
    ///
    /// Fails if the input cannot be read.
    pub fn next_line(&mut self) -> Result<Option<Line>, LogError> {
        let mut line = self.lines.next()?;
        if let (Some(line), Layout::Delimited(table)) = (&mut line, &self.layout) {
            table.complete(line, &mut self.lines)?;
        }
        Ok(line)
    }

    /// The cells of a line, in the order of [`fields`](Self::fields). Those at the end may be missing. `None` for the
    /// header or a comment.
    ///
    /// # Errors
    ///
    /// Returns the reason why the line cannot be read. Later lines may still be.
    pub fn cells<'a>(&self, line: &'a Line) -> Result<Option<Cells<'a>>, String> {
        if let Some(defect) = line.defect {
            return Err(defect.to_owned());
        }
        if is_comment(&line.text) {
            return Ok(None);
        }

        match &self.layout {
            Layout::AccessLog => Ok(Some(
                access_log::cells(&line.text).ok_or("not a line of an access log")?,
            )),
            Layout::Json(json) => json.cells(&line.text).map(Some),
            Layout::Delimited(table) => table.cells(line),
            Layout::Keys { header } => {
                let key = only_cell(&line.text);
                Ok((header.as_deref() != Some(&*key)).then(|| vec![key]))
            }
        }
    }

    /// Whether a row of a table has several names of the header, and one of them in another column.
    #[must_use]
    pub fn is_other_header(&self, cells: &Cells<'_>) -> bool {
        matches!(&self.layout, Layout::Delimited(table) if table.is_other_header(cells))
    }
}

fn detect_format(sample: &[Line]) -> Format {
    /// The output of a container has messages of the server between its requests.
    const MIN_SHARE: f64 = 0.1;

    if json::starts_document(&sample[0].text) || share(sample, json::starts_object) >= MIN_SHARE {
        Format::Json
    } else if share(sample, |text| access_log::cells(text).is_some()) >= MIN_SHARE {
        Format::AccessLog
    } else {
        Format::Csv
    }
}

fn keys(sample: &[Line], hints: Hints<'_>) -> Layout {
    let first = sample.iter().find(|line| !is_comment(&line.text));
    let header = first.map(|line| only_cell(&line.text).into_owned());
    Layout::Keys {
        header: header.filter(|header| (hints.is_label)(header)),
    }
}

/// `#rust` may be a key, so a comment has a space after its mark.
fn is_comment(text: &str) -> bool {
    matches!(trim(text).as_bytes(), [b'#'] | [b'#', b' ', ..])
}

/// The share of the lines for which `test` holds.
fn share(lines: &[Line], test: impl Fn(&str) -> bool) -> f64 {
    lines.iter().filter(|line| test(&line.text)).count() as f64 / lines.len() as f64
}
