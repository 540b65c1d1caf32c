//! The results that lead a report.

use std::fmt::Display;

/// A result that the pattern under test exists for, such as the hit rate of a cache, or a warning about the
/// run. It leads the [short report](crate::ExtendedReport::short_text) and the HTML page.
///
/// Highlights are for people, so they are not part of the JSON. Use a [`Measurement`](crate::Measurement) for
/// programs.
///
/// ```
/// let hit_rate = bench::Highlight::new("hit rate", "91.4 %", "860 database calls instead of 10,000");
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Highlight(pub(crate) Kind);

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Result(Row),
    Warning(String),
}

/// A line of the headline.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Row {
    pub(crate) name: String,
    pub(crate) value: String,
    pub(crate) note: String,
}

impl Highlight {
    /// Creates a result. `note` explains the `value`, and fits on its line if it has up to 50 characters.
    #[must_use]
    pub fn new(name: &str, value: impl Display, note: impl Display) -> Self {
        Self(Kind::Result(Row::new(name, value, note)))
    }

    /// Creates a warning. Unlike a result, it is shown even if an invariant broke.
    #[must_use]
    pub fn warning(text: impl Display) -> Self {
        Self(Kind::Warning(text.to_string()))
    }
}

impl Row {
    pub(crate) fn new(name: &str, value: impl Display, note: impl Display) -> Self {
        Self {
            name: name.to_owned(),
            value: value.to_string(),
            note: note.to_string(),
        }
    }
}
