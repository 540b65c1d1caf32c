//! What is wrong with the lines of a table.

use std::{error::Error, fmt};

use backends::{__private::shorten, RetryClass};

/// The max length of the message about one line, in bytes.
const MAX_MESSAGE_LENGTH: usize = 400;
/// How many errors [`Errors`] keeps.
const MAX_STORED: usize = 1000;
/// The text of [`Errors`] has the messages of this many errors, as long as they fit into
/// [`MAX_TOTAL_LENGTH`] bytes, and then up to [`MAX_LINE_NUMBERS`] further lines by their numbers.
const MAX_MESSAGES: usize = 20;
const MAX_TOTAL_LENGTH: usize = 2800;
const MAX_LINE_NUMBERS: usize = 100;

/// A line of a file, and what is wrong there. It is displayed as `line 3: there is no URL`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LineError {
    line: u64,
    message: Box<str>,
}

impl LineError {
    /// An error on `line`, which counts from 1. A long message is shortened.
    pub fn new(line: u64, message: impl Into<Box<str>>) -> Self {
        Self {
            line,
            message: shorten(message.into(), MAX_MESSAGE_LENGTH),
        }
    }

    /// An error that asks the user to pick one of the `options`, which are values of the option `columns`.
    pub(crate) fn asking(line: u64, reason: &str, options: impl Iterator<Item = String>) -> Self {
        let reason = shorten(reason.into(), MAX_MESSAGE_LENGTH);
        let question = format!("{reason}; choose by setting the option columns");
        // `Errors` shows only the messages that fit into its text.
        let message = shorten(list_choices(&question, options).into(), MAX_TOTAL_LENGTH - 100);
        Self { line, message }
    }

    /// The number of the line, from 1.
    #[must_use]
    pub const fn line(&self) -> u64 {
        self.line
    }

    /// What is wrong, without the number of the line.
    #[must_use]
    pub fn message(&self) -> &str {
        &self.message
    }
}

impl fmt::Display for LineError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "line {}: {}", self.line, self.message)
    }
}

impl Error for LineError {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&RetryClass::Permanent)
    }
}

/// Collects the errors of a file, so that its author can mend all lines at once.
///
/// It counts all errors, and keeps the first 1,000. Its text has less than 4 KiB: up to 20 errors, one a
/// line, and then only the numbers of the lines.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Errors {
    /// The first [`MAX_STORED`] errors.
    stored: Vec<LineError>,
    /// The number of all errors.
    count: usize,
}

impl Errors {
    /// Starts without errors.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds an error.
    pub fn push(&mut self, error: LineError) {
        self.count += 1;
        if self.stored.len() < MAX_STORED {
            self.stored.push(error);
        }
    }

    /// Returns the value of `result`, or adds its error.
    pub fn check<T>(&mut self, result: Result<T, LineError>) -> Option<T> {
        result.map_err(|error| self.push(error)).ok()
    }

    /// The number of errors, including those that were not kept.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.count
    }

    /// Whether there is no error.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.count == 0
    }

    /// The first 1,000 errors, in the order in which they were added.
    pub fn iter(&self) -> impl Iterator<Item = &LineError> {
        self.stored.iter()
    }

    /// Succeeds if there is no error.
    ///
    /// # Errors
    ///
    /// Returns `self` if it has an error.
    pub fn into_result(self) -> Result<(), Self> {
        if self.is_empty() { Ok(()) } else { Err(self) }
    }
}

impl From<LineError> for Errors {
    fn from(error: LineError) -> Self {
        Self {
            stored: vec![error],
            count: 1,
        }
    }
}

impl fmt::Display for Errors {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut messages = Vec::new();
        let mut length = 0;
        for message in self.iter().take(MAX_MESSAGES).map(ToString::to_string) {
            length += message.len();
            if length > MAX_TOTAL_LENGTH {
                break;
            }
            messages.push(message);
        }
        f.write_str(&messages.join("\n"))?;

        let remaining = self.count - messages.len();
        if remaining > 0 {
            let further = self.iter().skip(messages.len()).take(MAX_LINE_NUMBERS);
            let lines: Vec<String> = further.map(|error| error.line.to_string()).collect();
            let ellipsis = if remaining > lines.len() { ", …" } else { "" };
            write!(
                f,
                "\nand {remaining} more, on lines {}{ellipsis}",
                lines.join(", ")
            )?;
        }

        Ok(())
    }
}

impl Error for Errors {
    fn source(&self) -> Option<&(dyn Error + 'static)> {
        Some(&RetryClass::Permanent)
    }
}

/// Returns `question`, followed by the `choices` on one line each. Every request for a column or a field has this
/// form.
pub fn list_choices(question: &str, mut choices: impl Iterator<Item = String>) -> String {
    /// A table may have thousands of columns.
    const MAX_SHOWN: usize = 50;

    let mut lines = vec![question.to_owned()];
    lines.extend(choices.by_ref().take(MAX_SHOWN));
    lines.extend(choices.next().map(|_| "and more".to_owned()));
    lines.join("\n  ")
}
