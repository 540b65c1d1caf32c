//! Finds the format of a trace from its first lines, and splits each line into the *cells* of named fields.

use std::borrow::Cow;

use anyhow::bail;

use self::json::JsonLines;
pub(crate) use self::table::Table;
use crate::{TraceArgs, args::Format, fields::is_known_name, lines::Line, text::trim};

mod access_log;
mod json;
mod table;

/// The values of a line, in the order of [`Layout::fields`]. Those at the end may be missing.
pub(crate) type Cells<'a> = Vec<Cow<'a, str>>;

pub(crate) enum Layout {
    AccessLog,
    Json(JsonLines),
    Table(Table),
    /// One key a line, below the `header` if there is one.
    Keys {
        header: Option<String>,
    },
}

impl Layout {
    /// `sample` is not empty.
    pub(crate) fn detect(sample: &[Line], args: &TraceArgs) -> anyhow::Result<Self> {
        /// The output of a container has messages of the server between its requests.
        const MIN_SHARE: f64 = 0.1;

        let is_binary = |text: &str| text.bytes().any(|byte| matches!(byte, 0..=8 | 14..=26));
        if share(sample, is_binary) > 0.5 {
            bail!("this is not a text file");
        }

        let format = match args.trace_format {
            Some(format) => format,
            None if json::starts_document(&sample[0].text) => Format::Json,
            None if share(sample, json::starts_object) >= MIN_SHARE => Format::Json,
            None if share(sample, |text| access_log::cells(text).is_some()) >= MIN_SHARE => Format::AccessLog,
            None => Format::Csv,
        };
        Ok(match format {
            Format::AccessLog => Self::AccessLog,
            Format::Json => Self::Json(JsonLines::new(sample)?),
            Format::Csv => Table::detect(sample, args).map_or_else(|| Self::keys(sample, args), Self::Table),
            Format::Keys => Self::keys(sample, args),
        })
    }

    fn keys(sample: &[Line], args: &TraceArgs) -> Self {
        let first = sample.iter().find(|line| !is_comment(&line.text));
        let header = first.map(|line| table::only_cell(&line.text).into_owned());
        Self::Keys {
            header: header.filter(|header| is_known_name(header, args)),
        }
    }

    /// The names of the fields. A column without a header has its number as its name.
    pub(crate) fn fields(&self) -> Vec<String> {
        match self {
            Self::AccessLog => access_log::FIELDS.map(str::to_owned).to_vec(),
            Self::Json(json) => json.fields(),
            Self::Table(table) => table.fields(),
            Self::Keys { header } => vec![header.as_deref().unwrap_or("1").to_owned()],
        }
    }

    pub(crate) const fn table(&self) -> Option<&Table> {
        let Self::Table(table) = self else { return None };
        Some(table)
    }

    /// The cells of a line; `None` for a header or a comment. The error is the reason why it cannot be read.
    pub(crate) fn cells<'a>(&self, line: &'a Line) -> Result<Option<Cells<'a>>, String> {
        if let Some(defect) = line.defect() {
            return Err(defect.to_owned());
        }
        if is_comment(&line.text) {
            return Ok(None);
        }

        match self {
            Self::AccessLog => Ok(Some(
                access_log::cells(&line.text).ok_or("not a line of an access log")?,
            )),
            Self::Json(json) => json.cells(&line.text).map(Some),
            Self::Table(table) => table.cells(line),
            Self::Keys { header } => {
                let key = table::only_cell(&line.text);
                Ok((header.as_deref() != Some(&*key)).then(|| vec![key]))
            }
        }
    }

    /// Completes "read as ...".
    pub(crate) fn describe(&self) -> String {
        match self {
            Self::AccessLog => "an access log".to_owned(),
            Self::Json(_) => "JSON lines".to_owned(),
            Self::Table(table) => table.describe(),
            Self::Keys { header: None } => "one key a line".to_owned(),
            Self::Keys { header: Some(_) } => "one key a line, below a header".to_owned(),
        }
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
