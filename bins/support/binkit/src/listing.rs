//! The lists that operators' commands print, as tables or as lines of JSON. Both are safe to print on a terminal.

use std::{fmt::Write as _, time::SystemTime};

use clap::Args;
use jiff::Timestamp;
use serde::Serialize;

/// A column is not padded beyond this width, so that one long key does not push all other rows apart.
const MAX_COLUMN_WIDTH: usize = 60;

/// A table shows this many bytes of a payload.
const MAX_PAYLOAD_BYTES: usize = 120;

const HAS_MORE: &str = "There are more: raise --limit.";

/// Describes a [`Listing`] in the help of a command.
pub const LIST_NOTE: &str = "\
The table replaces control characters with spaces. With --json, the note that
there are more goes to standard error.";

/// The length and the form of a list.
#[derive(Clone, Copy, Debug, Args)]
pub struct Listing {
    /// Maximum number of rows to list
    #[arg(long, value_name = "N", default_value_t = 100)]
    pub limit: usize,

    /// Print one JSON object a line, with all details and nothing shortened
    #[arg(long)]
    pub json: bool,
}

impl Listing {
    /// Formats `items` up to the limit, and says so if there are more. For JSON, that note goes to standard
    /// error, so that each line stays JSON.
    ///
    /// # Errors
    ///
    /// Returns the first error of `to_json`.
    pub fn format<T, const N: usize>(
        self,
        items: &[T],
        has_more: bool,
        header: [&str; N],
        to_row: fn(&T) -> [String; N],
        to_json: fn(&T) -> anyhow::Result<String>,
    ) -> anyhow::Result<String> {
        let items = items.iter().take(self.limit);
        if self.json {
            if has_more {
                bench::print_error(HAS_MORE);
            }
            return items.map(to_json).collect();
        }

        let text = table(header, items.map(to_row));
        Ok(if has_more {
            format!("{text}{HAS_MORE}\n")
        } else {
            text
        })
    }
}

/// A line of JSON that is safe to print. `serde_json` escapes only the control characters below the space.
///
/// # Errors
///
/// Returns an error if the value cannot be written as JSON.
pub fn json_line(value: &impl Serialize) -> anyhow::Result<String> {
    let mut line = String::new();
    for character in serde_json::to_string(value)?.chars() {
        if controls_terminal(character) {
            write!(line, "\\u{:04x}", u32::from(character))?;
        } else {
            line.push(character);
        }
    }

    line.push('\n');
    Ok(line)
}

/// Aligns rows below a header. Control characters become spaces, since keys and reasons may quote anybody's
/// input.
pub fn table<const N: usize>(header: [&str; N], rows: impl Iterator<Item = [String; N]>) -> String {
    let rows = rows.map(|row| row.map(|cell| cell.replace(controls_terminal, " ")));
    let rows: Vec<_> = [header.map(str::to_owned)].into_iter().chain(rows).collect();

    let mut widths = [0; N];
    for row in &rows {
        for (width, cell) in widths.iter_mut().zip(row) {
            *width = cell.chars().count().max(*width);
        }
    }

    let mut text = String::new();
    for row in &rows {
        let mut line = String::new();
        for (cell, width) in row.iter().zip(widths) {
            // Writing to a string cannot fail.
            let _ = write!(line, "{cell:width$}  ", width = width.min(MAX_COLUMN_WIDTH));
        }

        text.push_str(line.trim_end());
        text.push('\n');
    }

    text
}

/// Returns the start of a payload as text.
#[must_use]
pub fn payload_cell(payload: &[u8]) -> String {
    let (shown, rest) = payload.split_at(payload.len().min(MAX_PAYLOAD_BYTES));
    let ellipsis = if rest.is_empty() { "" } else { "..." };
    format!("{}{ellipsis}", String::from_utf8_lossy(shown))
}

/// Formats a time in UTC, to the second.
#[must_use]
pub fn time_cell(time: Option<SystemTime>) -> String {
    match time.and_then(timestamp) {
        Some(time) => format!("{time:.0}"),
        None => "-".to_owned(),
    }
}

/// Formats a time in UTC, to the millisecond.
#[must_use]
pub fn time_json(time: Option<SystemTime>) -> Option<String> {
    time.and_then(timestamp).map(|time| format!("{time:.3}"))
}

/// Returns `None` after the year 9999, which a foreign header may claim.
fn timestamp(time: SystemTime) -> Option<Timestamp> {
    Timestamp::try_from(time).ok()
}

/// Whether this is a control character, or changes the direction of the text after it.
fn controls_terminal(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}
