//! What an import has done, for programs as JSON and for people as text.

use std::fmt;

use axum::http::StatusCode;
use serde::Serialize;
use service::Problem;

/// The maximum length of each list in a report.
const MAX_LISTED: usize = 1_000;

/// What an import has done or, in a dry run, would do. It displays as some lines of text.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
#[non_exhaustive]
#[must_use = "the file may have been refused"]
pub struct ImportReport {
    /// Whether nothing is imported because of `errors`.
    pub refused: bool,
    /// Whether this was a dry run, which stores nothing.
    pub dry_run: bool,
    /// The number of new short URLs.
    pub created: u64,
    /// The number of short URLs that the owner already had, or that the file repeats.
    pub existing: u64,
    /// The number of new short URLs that got a generated code, because their row has no name.
    pub new_codes: u64,
    /// The number of short URLs in the file that belong to no owner.
    pub without_owner: u64,
    /// The columns that were read.
    pub used_columns: Vec<UsedColumn>,
    /// The columns that have content, and were not read.
    pub ignored_columns: Vec<String>,
    /// The number of lines above the header that were skipped.
    pub title_lines: u64,
    /// The number of lines that cannot be imported.
    pub error_count: u64,
    /// The first 1,000 of these lines.
    pub errors: Vec<LineMessage>,
    /// The number of times that a link did not keep something of its row.
    pub warning_count: u64,
    /// The first 1,000 of these warnings.
    pub warnings: Vec<LineMessage>,
}

/// A column of an imported file, and what it was read as.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct UsedColumn {
    /// Its name in the file, or its position such as `column 2`.
    pub column: String,
    /// What it holds, such as `target`, `code` or `clicks`.
    pub holds: &'static str,
}

/// An error or a warning about a line of an imported file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct LineMessage {
    /// The number of the line, from 1.
    pub line: u64,
    /// What is wrong there.
    pub message: String,
}

impl ImportReport {
    pub(super) fn set_columns(&mut self, used: impl Iterator<Item = UsedColumn>, mut ignored: Vec<String>) {
        ignored.truncate(MAX_LISTED);
        self.used_columns = used.take(MAX_LISTED).collect();
        self.ignored_columns = ignored;
    }

    pub(super) fn add_error(&mut self, line: u64, message: String) {
        self.error_count += 1;
        insert_by_line(&mut self.errors, line, message);
    }

    pub(super) fn add_warning(&mut self, line: u64, message: String) {
        self.warning_count += 1;
        insert_by_line(&mut self.warnings, line, message);
    }

    /// The error of a refused import: the first wrong lines, and the number of the others.
    pub(in crate::http) fn problem(&self) -> Problem {
        const MAX_QUOTED: usize = 10;

        let mut parts: Vec<String> = self
            .errors
            .iter()
            .take(MAX_QUOTED)
            .map(ToString::to_string)
            .collect();
        let others = self.error_count - parts.len() as u64;
        if others > 0 {
            parts.push(format!("and {others} more"));
        }

        Problem::new(StatusCode::UNPROCESSABLE_ENTITY, parts.join("; "))
    }
}

/// Keeps `messages` sorted by line, and bounded. Lines are checked in several passes over the file.
fn insert_by_line(messages: &mut Vec<LineMessage>, line: u64, message: String) {
    let index = messages.partition_point(|other| other.line <= line);
    messages.insert(index, LineMessage { line, message });
    messages.truncate(MAX_LISTED);
}

impl fmt::Display for ImportReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.refused {
            write!(f, "nothing is imported")?;
        } else if self.dry_run {
            write!(
                f,
                "dry run: {} short URLs would be new, {} exist already",
                self.created, self.existing
            )?;
        } else {
            write!(
                f,
                "{} new short URLs, {} existed already",
                self.created, self.existing
            )?;
        }

        if self.error_count > 0 {
            let label = if self.refused { "wrong" } else { "skipped" };
            write!(f, "; {label} lines: {}", self.error_count)?;
        }

        if !self.used_columns.is_empty() {
            let used = self
                .used_columns
                .iter()
                .map(|used| format!("{} as {}", used.column, used.holds));
            write!(f, "\ncolumns used: {}", used.collect::<Vec<_>>().join(", "))?;
        }
        if !self.ignored_columns.is_empty() {
            write!(f, "\ncolumns ignored: {}", self.ignored_columns.join(", "))?;
        }
        if self.title_lines > 0 {
            write!(f, "\nlines skipped above the header: {}", self.title_lines)?;
        }
        if self.new_codes > 0 {
            write!(
                f,
                "\nlinks without a name, which get a new code: {}",
                self.new_codes
            )?;
        }

        write_messages(f, "", &self.errors, self.error_count)?;
        write_messages(f, "warning: ", &self.warnings, self.warning_count)
    }
}

fn write_messages(
    f: &mut fmt::Formatter<'_>,
    prefix: &str,
    messages: &[LineMessage],
    count: u64,
) -> fmt::Result {
    for message in messages {
        write!(f, "\n{prefix}{message}")?;
    }

    match count.saturating_sub(messages.len() as u64) {
        0 => Ok(()),
        others => write!(f, "\n{prefix}and {others} more"),
    }
}

impl fmt::Display for LineMessage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.message)
    }
}
