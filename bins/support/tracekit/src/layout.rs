//! Finds the format of a trace from its first lines, and splits each line into the *cells* of named fields.

use std::borrow::Cow;

use anyhow::bail;

use self::{json::JsonLines, table::Table};
use crate::{
    args::Format,
    fields::Names,
    lines::{Line, Lines},
    text::{counted, decode, trim},
};

mod access_log;
mod json;
mod table;

/// The values of a line, in the order of [`Layout::fields`]. Those at the end may be missing.
pub(crate) type Cells<'a> = Vec<Cow<'a, [u8]>>;

pub(crate) enum Layout {
    AccessLog,
    Json(JsonLines),
    Table(Table),
    /// One key a line, below the `header` if there is one.
    Keys {
        header: Option<Vec<u8>>,
    },
}

impl Layout {
    /// `sample` is not empty. `names` recognises a header.
    pub(crate) fn detect(sample: &[Line], format: Option<Format>, names: &Names) -> anyhow::Result<Self> {
        let is_binary = |text: &[u8]| text.iter().any(|byte| matches!(byte, 0..=8 | 14..=26));
        if share(sample, is_binary) > 0.5 {
            bail!("this is not a text file");
        }

        Ok(match format {
            Some(Format::AccessLog) => Self::AccessLog,
            Some(Format::Json) => Self::Json(JsonLines::new(sample)?),
            Some(Format::Csv) => {
                Table::detect(sample, names).map_or_else(|| Self::keys(sample, names), Self::Table)
            }
            Some(Format::Keys) => Self::keys(sample, names),
            None => Self::guess(sample, names)?,
        })
    }

    fn guess(sample: &[Line], names: &Names) -> anyhow::Result<Self> {
        /// The output of a container has messages of the server between its requests.
        const MIN_SHARE: f64 = 0.1;

        if json::starts_document(&sample[0].text) || share(sample, json::starts_object) >= MIN_SHARE {
            return Ok(Self::Json(JsonLines::new(sample)?));
        }
        if share(sample, |text| access_log::cells(text).is_some()) >= MIN_SHARE {
            return Ok(Self::AccessLog);
        }

        Ok(Table::detect(sample, names).map_or_else(|| Self::keys(sample, names), Self::Table))
    }

    fn keys(sample: &[Line], names: &Names) -> Self {
        let first = sample.iter().find(|line| !is_comment(&line.text));
        let header = first.map(|line| table::only_cell(&line.text).into_owned());
        Self::Keys {
            header: header.filter(|header| names.is_known(&decode(header))),
        }
    }

    /// The names of the fields. A column without a header has its number as its name.
    pub(crate) fn fields(&self) -> Vec<String> {
        match self {
            Self::AccessLog => access_log::FIELDS.map(str::to_owned).to_vec(),
            Self::Json(json) => json.fields(),
            Self::Table(table) => table.fields(),
            Self::Keys { header } => vec![decode(header.as_deref().unwrap_or(b"1")).into_owned()],
        }
    }

    /// Joins the following lines to `line` if its record continues in them.
    pub(crate) fn complete(&self, line: &mut Line, lines: &mut Lines) -> anyhow::Result<()> {
        match self {
            Self::Table(table) => table.complete(line, lines),
            _ => Ok(()),
        }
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
            Self::AccessLog => match access_log::cells(&line.text) {
                Some(cells) => Ok(Some(cells)),
                None => Err("not a line of an access log".to_owned()),
            },
            Self::Json(json) => json.cells(&line.text).map(Some),
            Self::Table(table) => table.cells(line),
            Self::Keys { header } => {
                let key = table::only_cell(&line.text);
                Ok((header.as_deref() != Some(&*key)).then(|| vec![key]))
            }
        }
    }

    /// Fails if the `cells` of this line show that the following lines have other columns.
    pub(crate) fn check_columns(&self, line: &Line, cells: &Cells<'_>) -> anyhow::Result<()> {
        if matches!(self, Self::Table(table) if table.is_other_header(cells)) {
            bail!(
                "line {} is a header with other columns than the first; give the joined files the same columns",
                line.number
            );
        }
        Ok(())
    }

    /// Names the lines above a header. They are requests if a row only looks like a header.
    pub(crate) fn warning(&self) -> Option<String> {
        let Self::Table(table) = self else { return None };
        let lines = table.lines_above_header();
        (lines > 0).then(|| format!("{} above the header, and left out", counted(lines, "line")))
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
fn is_comment(text: &[u8]) -> bool {
    matches!(trim(text), [b'#'] | [b'#', b' ', ..])
}

/// The share of the lines for which `test` holds.
fn share(lines: &[Line], test: impl Fn(&[u8]) -> bool) -> f64 {
    lines.iter().filter(|line| test(&line.text)).count() as f64 / lines.len() as f64
}
