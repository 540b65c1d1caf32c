//! The entries of a report that a [`Label`] names: its checks, its facts and its ceilings.

use std::fmt::Display;

use serde::{Deserialize, Serialize};

use crate::{Invariant, Label, Report};

/// An [`Invariant`] as a report has it, with a stable id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Check {
    /// The stable id, if the workload gives one.
    pub id: Option<String>,
    /// The text for people.
    #[serde(default)]
    pub label: String,
    /// The condition as a statement: `no key admitted more than its quota`.
    pub name: String,
    /// Whether the condition holds.
    pub held: bool,
    /// The figures that support the result.
    pub detail: String,
}

impl Check {
    /// Creates the result of a check.
    #[must_use]
    pub fn new(label: Label, held: bool, detail: String) -> Self {
        Self {
            id: label.id.map(str::to_owned),
            label: label.text.to_owned(),
            ..Invariant::new(label.name, held, detail).into()
        }
    }
}

impl From<Invariant> for Check {
    fn from(Invariant { name, held, detail }: Invariant) -> Self {
        Self {
            id: None,
            label: name.clone(),
            name,
            held,
            detail,
        }
    }
}

/// A figure specific to the pattern, as text.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Fact {
    /// The stable id, if the program gives one.
    pub id: Option<String>,
    /// The text for people.
    #[serde(default)]
    pub label: String,
    /// The name.
    pub name: String,
    /// The value with its unit.
    pub value: String,
}

impl Fact {
    /// Creates a fact.
    #[must_use]
    pub fn new(label: impl Into<Label>, value: impl Display) -> Self {
        let Label { id, name, text } = label.into();
        Self {
            id: id.map(str::to_owned),
            label: text.to_owned(),
            name: name.to_owned(),
            value: value.to_string(),
        }
    }

    /// Replaces the first `*` in the name and in the text with `part`, such as the address of a node.
    #[must_use]
    pub fn filled_with(mut self, part: impl Display) -> Self {
        fill([&mut self.name, &mut self.label], &part.to_string());
        self
    }
}

/// The throughput of one part alone, such as the server without the pattern, measured in the same run. It
/// shows how much the whole could reach.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Ceiling {
    /// The stable id, if the program gives one. The short report compares the run with the ceiling `server`.
    pub id: Option<String>,
    /// The text for people.
    #[serde(default)]
    pub label: String,
    /// The name of the part.
    pub name: String,
    /// Operations a second.
    pub ops_per_s: f64,
    /// The same in the unit of the report's [`work`](Report::work). [`Report::judge`] sets it.
    #[serde(default)]
    pub per_s: f64,
}

impl Ceiling {
    /// Creates a ceiling.
    #[must_use]
    pub fn new(label: impl Into<Label>, ops_per_s: f64) -> Self {
        let Label { id, name, text } = label.into();
        Self {
            id: id.map(str::to_owned),
            label: text.to_owned(),
            name: name.to_owned(),
            ops_per_s,
            per_s: ops_per_s,
        }
    }

    /// Replaces the first `*` in the name and in the text with `part`, such as a number of requests.
    #[must_use]
    pub fn filled_with(mut self, part: impl Display) -> Self {
        fill([&mut self.name, &mut self.label], &part.to_string());
        self
    }
}

fn fill(templates: [&mut String; 2], part: &str) {
    for template in templates {
        *template = template.replacen('*', part, 1);
    }
}

impl Report {
    /// Appends a figure to the [`facts`](Self::facts).
    pub fn add_fact(&mut self, label: impl Into<Label>, value: impl Display) {
        self.facts.push(Fact::new(label, value));
    }

    /// The first fact with this id.
    #[must_use]
    pub fn fact(&self, id: &str) -> Option<&Fact> {
        self.facts.iter().find(|fact| fact.id.as_deref() == Some(id))
    }

    /// The invariant with this id.
    #[must_use]
    pub fn invariant(&self, id: &str) -> Option<&Check> {
        self.invariants
            .iter()
            .find(|check| check.id.as_deref() == Some(id))
    }

    /// The value of the measurement with this id.
    #[must_use]
    pub fn measure(&self, id: &str) -> Option<f64> {
        let measure = self.measures.iter().find(|measure| measure.id == id)?;
        Some(measure.value)
    }
}
