//! The facts and ceilings of a report, each with the [`Label`] that has its stable id.
//!
//! The types of these names in `bench` have no field for an id, and adding one would break programs that
//! construct them.
//!
//! Scripts look entries up by id or by name, so neither may change. docs/report-ids.csv lists both. To reword an
//! entry, keep its name and use [`Label::shown_as`].

use std::{
    fmt::Display,
    ops::{Deref, DerefMut},
};

use bench::{ExtendedReport, Label, Measurement, Stage};

use crate::servers;

/// The report of a run that has ended, while its binary adds entries.
#[derive(Debug)]
pub struct Report {
    /// The figures for people.
    pub facts: Vec<Fact>,
    /// The parts with which the run is compared.
    pub ceilings: Vec<Ceiling>,
    /// The figures for programs that the workload does not know.
    pub measures: Vec<Measurement>,
    inner: ExtendedReport,
}

impl Report {
    /// Appends a figure to the [`facts`](Self::facts).
    pub fn add_fact(&mut self, label: Label, value: impl Display) {
        self.facts.push(Fact::new(label, value));
    }

    pub(crate) const fn new(inner: ExtendedReport) -> Self {
        Self {
            facts: Vec::new(),
            ceilings: Vec::new(),
            measures: Vec::new(),
            inner,
        }
    }

    pub(crate) fn finish(self) -> ExtendedReport {
        let mut report = self.inner;

        let memory = servers::total_memory(&self.facts);
        for measure in memory.into_iter().chain(self.measures) {
            report.add_measure(measure);
        }
        for fact in self.facts {
            report.set_id(&fact.name, fact.label.id(), fact.label.text());
            report.add_fact(&fact.name, fact.value);
        }
        for ceiling in self.ceilings {
            let Ceiling { name, ops_per_s, .. } = ceiling;
            report.set_id(&name, ceiling.label.id(), ceiling.label.text());
            report.ceilings.push(bench::Ceiling { name, ops_per_s });
        }

        report
    }
}

impl Deref for Report {
    type Target = ExtendedReport;

    fn deref(&self) -> &ExtendedReport {
        &self.inner
    }
}

impl DerefMut for Report {
    fn deref_mut(&mut self) -> &mut ExtendedReport {
        &mut self.inner
    }
}

/// A figure of the pattern, as text.
#[derive(Clone, Debug)]
pub struct Fact {
    /// The id, and the text for people.
    pub label: Label,
    /// The name of the label, with its wildcards filled in.
    pub name: String,
    /// The value with its unit.
    pub value: String,
    /// What this fact contributes to the measurement `server_memory`.
    pub(crate) server_bytes: Option<u64>,
}

impl Fact {
    /// Creates a fact.
    #[must_use]
    pub fn new(label: Label, value: impl Display) -> Self {
        Self {
            label,
            name: label.name().to_owned(),
            value: value.to_string(),
            server_bytes: None,
        }
    }

    /// Creates a fact with the percentiles of each stage that has timed a call.
    pub fn of_stages<const N: usize>(stages: [(Label, &Stage); N]) -> impl Iterator<Item = Self> {
        let stages = stages.into_iter();
        stages.filter_map(|(label, stage)| Some(Self::new(label, stage.fact(label.name())?.value)))
    }

    /// Replaces the first `*` in the name with `text`.
    #[must_use]
    pub fn filled_with(mut self, text: impl Display) -> Self {
        self.name = self.name.replacen('*', &text.to_string(), 1);
        self
    }
}

/// The throughput of one part of an operation alone, which the whole cannot exceed.
#[derive(Clone, Debug)]
pub struct Ceiling {
    /// The id, and the text for people.
    pub label: Label,
    /// The name of the label, with its wildcards filled in.
    pub name: String,
    /// Operations per second.
    pub ops_per_s: f64,
}

impl Ceiling {
    /// Creates a ceiling.
    #[must_use]
    pub fn new(label: Label, ops_per_s: f64) -> Self {
        Self {
            label,
            name: label.name().to_owned(),
            ops_per_s,
        }
    }

    /// Replaces the first `*` in the name with `text`.
    #[must_use]
    pub fn filled_with(mut self, text: impl Display) -> Self {
        self.name = self.name.replacen('*', &text.to_string(), 1);
        self
    }
}
