//! The results that lead a report.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

use crate::Report;

/// A result that the pattern under test exists for, such as the hit rate of a cache, or a warning about the
/// run. It leads the text and the HTML page of a report.
///
/// Highlights are for people, and their wording may change. Use a [`Measurement`](crate::Measurement) for
/// programs.
///
/// ```
/// let hit_rate = bench::Highlight::new("hit rate", "91.4 %", "860 database calls instead of 10,000");
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Highlight(Kind);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "kebab-case")]
enum Kind {
    Result(Row),
    Warning { text: String },
}

/// A line of the headline.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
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
        let text = text.to_string();
        Self(Kind::Warning { text })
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

impl Report {
    /// The highlights that are results.
    pub(crate) fn results(&self) -> impl Iterator<Item = &Row> {
        self.highlights.iter().filter_map(|highlight| match &highlight.0 {
            Kind::Result(row) => Some(row),
            Kind::Warning { .. } => None,
        })
    }

    /// The highlights that are warnings.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = &str> {
        self.highlights.iter().filter_map(|highlight| match &highlight.0 {
            Kind::Result(_) => None,
            Kind::Warning { text } => Some(text.as_str()),
        })
    }
}
