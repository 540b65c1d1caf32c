//! The JSON form of an [`ExtendedReport`]: that of a [`Report`], with more members.
//!
//! The top level gains `work`, `completed`, `injected_faults`, `durability` and `measures`. Invariants, facts
//! and ceilings gain `id` and `label`. Ceilings also gain `per_s`, and classes gain only `label`. Reports that
//! lack any of these are still read.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};
use serde_json::Value;

use super::ExtendedReport;
use crate::{
    Ceiling, ClassReport, Completed, Durability, Fact, Harness, Invariant, Latency, Machine, Measurement,
    Origin, Report, Sample, Script, Series, StageReport, Summary, ThresholdResult, Unit, Verdict, Work,
};

/// All members, in the order in which they are written.
#[derive(Serialize)]
struct Document<'a> {
    schema: u32,
    benchmark: &'a str,
    version: &'a str,
    origin: &'a Option<Origin>,
    config: &'a BTreeMap<String, String>,
    machine: &'a Machine,
    completed: &'a Completed,
    injected_faults: Option<&'a str>,
    durability: Option<&'a Durability>,
    work: &'a Work,
    measures: &'a [Measurement],
    summary: &'a Summary,
    service: &'a Option<Latency>,
    response: &'a Option<Latency>,
    classes: Vec<LabelledClass<'a>>,
    stages: &'a [StageReport],
    script: &'a Option<Script>,
    timeline: &'a [Sample],
    series: &'a Series,
    harness: &'a Harness,
    ceilings: Vec<Labelled<'a, CeilingInUnits<'a>>>,
    facts: Vec<Labelled<'a, &'a Fact>>,
    invariants: Vec<Labelled<'a, &'a Invariant>>,
    thresholds: &'a [ThresholdResult],
    verdict: &'a Verdict,
}

/// An entry of the report, with its stable id and the text that is displayed for it.
#[derive(Serialize)]
struct Labelled<'a, T> {
    id: Option<&'a str>,
    label: &'a str,
    #[serde(flatten)]
    entry: T,
}

#[derive(Serialize)]
struct LabelledClass<'a> {
    label: &'a str,
    #[serde(flatten)]
    class: &'a ClassReport,
}

/// A ceiling, which is the throughput of one part alone, with its rate in the unit of the work.
#[derive(Serialize)]
struct CeilingInUnits<'a> {
    #[serde(flatten)]
    ceiling: &'a Ceiling,
    per_s: f64,
}

impl ExtendedReport {
    fn labelled<'a, T>(&'a self, name: &'a str, entry: T) -> Labelled<'a, T> {
        Labelled {
            id: self.id(name),
            label: self.label(name),
            entry,
        }
    }

    fn labelled_class<'a>(&'a self, class: &'a ClassReport) -> LabelledClass<'a> {
        LabelledClass {
            label: self.label(&class.name),
            class,
        }
    }

    fn labelled_ceiling<'a>(&'a self, ceiling: &'a Ceiling) -> Labelled<'a, CeilingInUnits<'a>> {
        let per_s = self.in_units(ceiling.ops_per_s);
        self.labelled(&ceiling.name, CeilingInUnits { ceiling, per_s })
    }
}

impl Serialize for ExtendedReport {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let document = Document {
            schema: self.schema,
            benchmark: &self.benchmark,
            version: &self.version,
            origin: &self.origin,
            config: &self.config,
            machine: &self.machine,
            completed: &self.completed,
            injected_faults: self.injected_faults(),
            durability: self.durability(),
            work: &self.work,
            measures: &self.measures,
            summary: &self.summary,
            service: &self.service,
            response: &self.response,
            classes: self
                .classes
                .iter()
                .map(|class| self.labelled_class(class))
                .collect(),
            stages: &self.stages,
            script: &self.script,
            timeline: &self.timeline,
            series: &self.series,
            harness: &self.harness,
            ceilings: self
                .ceilings
                .iter()
                .map(|ceiling| self.labelled_ceiling(ceiling))
                .collect(),
            facts: self
                .facts
                .iter()
                .map(|fact| self.labelled(&fact.name, fact))
                .collect(),
            invariants: self
                .invariants
                .iter()
                .map(|invariant| self.labelled(&invariant.name, invariant))
                .collect(),
            thresholds: &self.thresholds,
            verdict: &self.verdict,
        };

        document.serialize(serializer)
    }
}

/// The members that a [`Report`] ignores.
#[derive(Deserialize)]
struct Extensions {
    work: Option<Work>,
    completed: Option<Completed>,
    injected_faults: Option<String>,
    durability: Option<Durability>,
    #[serde(default)]
    measures: Vec<Measurement>,
    classes: Vec<EntryNames>,
    ceilings: Vec<EntryNames>,
    facts: Vec<EntryNames>,
    invariants: Vec<EntryNames>,
}

#[derive(Deserialize)]
struct EntryNames {
    name: String,
    id: Option<String>,
    label: Option<String>,
}

impl<'de> Deserialize<'de> for ExtendedReport {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // The same document is read twice: as a plain report, and for the additional members.
        let value = Value::deserialize(deserializer)?;
        let report = Report::deserialize(&value).map_err(D::Error::custom)?;
        let extensions = Extensions::deserialize(&value).map_err(D::Error::custom)?;

        let mut extended = Self::from(report);
        extended.measures = extensions.measures;
        extended.injected_faults = extensions.injected_faults;
        extended.durability = extensions.durability;
        if let Some(work) = extensions.work {
            let unit = Unit::OPERATIONS.in_batches_of(work.batch as usize);
            extended.completed = Completed::of_calls(&extended.report, &work, unit);
            extended.work = work;
        }
        if let Some(completed) = extensions.completed {
            extended.completed = completed;
        }

        let lists = [
            extensions.classes,
            extensions.ceilings,
            extensions.facts,
            extensions.invariants,
        ];
        for EntryNames { name, id, label } in lists.into_iter().flatten() {
            // An entry without a text of its own was written with its name as the label.
            if let Some(text) = label.filter(|text| *text != name) {
                extended.display_texts.insert(name.clone(), text);
            }
            if let Some(id) = id {
                extended.ids.insert(name, id);
            }
        }

        Ok(extended)
    }
}
