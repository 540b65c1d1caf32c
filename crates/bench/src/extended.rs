//! A report together with its unit of work, the ids of its entries, and the numbers of its pattern.
//!
//! The *work* is what the user counts, such as decisions. One operation may be a batch of many. The work is
//! *completed* once it has taken effect. The *entries*
//! of a report are its invariants (conditions that a correct run meets), its facts (figures of the pattern,
//! as text), and its ceilings (the throughput of one part alone). Each has a name. A `Label` adds a stable id
//! for scripts, and may add a text that is displayed instead of the name.

use std::{
    collections::BTreeMap,
    ops::{Deref, DerefMut},
};

use crate::{
    Check, ClassKind, ClassReport, Completed, Durability, ExitStatus, Fact, Highlight, Invariant, Label,
    Latency, Measurement, Report, Run, Threshold, Unit, Work,
    highlight::{Kind, Row},
    label,
    threshold::Judged,
    unit::OUTCOME_PREFIX,
};

mod json;

/// A [`Report`] with what the user counts, stable ids for its entries, and [`Measurement`]s.
///
/// This is what `--json` writes. It dereferences to the [`Report`], which can also be read from the same
/// JSON.
///
/// ```
/// # fn read(json: &str) -> serde_json::Result<()> {
/// let report: bench::ExtendedReport = serde_json::from_str(json)?;
/// let done = report.completed();
/// println!("{} {} a second; hit rate {:?}", done.per_s, done.unit, report.measure("hit_rate"));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Debug, PartialEq)]
pub struct ExtendedReport {
    report: Report,
    work: Work,
    completed: Completed,
    injected_faults: Option<String>,
    durability: Option<Durability>,
    measures: Vec<Measurement>,
    highlights: Vec<Highlight>,
    /// The ids of invariants, facts and ceilings, by their names.
    ids: BTreeMap<String, String>,
    /// The texts for people that differ from the names, by the names.
    display_texts: BTreeMap<String, String>,
}

impl ExtendedReport {
    /// Extends the `report` on `run` by the unit, the completed work and the measurements of the workload.
    #[must_use]
    pub fn new(report: Report, run: &Run) -> Self {
        let mut extended = Self::from(report).with_unit(run.unit);
        let per_operation = run.units_per_operation;
        extended.completed = match &run.completion {
            Some(completion) => Completed::of_effects(&extended.report, completion, run.drain, per_operation),
            None => extended
                .completed
                .with_units_per_operation(&extended.report, per_operation),
        };
        extended.injected_faults.clone_from(&run.injected_faults);
        extended.durability.clone_from(&run.durability);

        if let Some(bytes) = extended.summary.peak_rss_bytes {
            extended.add_measure(Measurement::bytes(
                "client_memory",
                "peak memory of the client",
                bytes,
            ));
        }

        for Check { label, .. } in &run.checks {
            extended.set_id(label.name(), label.id(), label.text());
        }

        extended.measures.extend_from_slice(&run.measures);
        extended
    }

    /// Counts the work of the run in `unit`. The operations that did not fail count as completed.
    #[must_use]
    pub fn with_unit(mut self, unit: Unit) -> Self {
        // A *class* is one outcome of operations. The unit may exclude one, and multiplies the rest by its
        // batch size.
        let count = unit.count(self.classes.iter().map(|class| class.count));
        let per_operation = count as f64 / self.summary.operations.max(1) as f64;

        self.work = Work {
            unit: unit.name().to_owned(),
            count,
            per_s: self.summary.ops_per_s * per_operation,
            batch: unit.batch(),
        };
        self.completed = Completed::of_calls(&self.report, &self.work, unit);
        self
    }

    /// Gives each entry the id and the text of the first of `labels` that matches its name.
    #[must_use]
    pub fn with_labels(mut self, labels: &[Label]) -> Self {
        let report = &self.report;
        let invariants = report.invariants.iter().map(|invariant| &invariant.name);
        let facts = report.facts.iter().map(|fact| &fact.name);
        let ceilings = report.ceilings.iter().map(|ceiling| &ceiling.name);
        let entry_names = invariants.chain(facts).chain(ceilings);

        for name in entry_names.clone() {
            if let Some(label) = label::find(labels, name) {
                self.ids.insert(name.clone(), label.id().to_owned());
            }
        }

        // Classes of outcomes have texts as well, but no ids.
        let class_names = report.classes.iter().map(|class| &class.name);
        for name in entry_names.chain(class_names) {
            if let Some(text) = label::text_of(labels, name) {
                self.display_texts.insert(name.clone(), text.to_owned());
            }
        }

        self
    }

    /// Gives `id` to the entries called exactly `name`. If there is a `text`, people see it instead of the name.
    pub fn set_id(&mut self, name: &str, id: &str, text: Option<&str>) {
        self.ids.insert(name.to_owned(), id.to_owned());
        self.display_texts
            .extend(text.map(|text| (name.to_owned(), text.to_owned())));
    }

    /// Adds a result or a warning to the top of the short report and of the HTML page. One or two results are
    /// best.
    pub fn add_highlight(&mut self, highlight: Highlight) {
        self.highlights.push(highlight);
    }

    /// Appends a number to the [`measures`](Self::measures).
    pub fn add_measure(&mut self, measure: Measurement) {
        self.measures.push(measure);
    }

    /// States what the writes of the run survive.
    pub fn set_durability(&mut self, durability: Durability) {
        self.durability = Some(durability);
    }

    /// Checks the invariants, the [`failure`](Self::failure)s and `thresholds`, and sets the verdict. Bounds
    /// apply to the [`completed`](Self::completed) work and the [`headline_latency`](Self::headline_latency).
    pub fn judge(&mut self, thresholds: &[Threshold]) -> ExitStatus {
        let judged = Judged {
            completed: &self.completed,
            has_injected_faults: self.injected_faults.is_some(),
        };
        self.report.judge_by(thresholds, judged)
    }

    /// The work that took effect, and its failures.
    #[must_use]
    pub const fn completed(&self) -> &Completed {
        &self.completed
    }

    /// The latency to the effect, which is that of the operations unless they only queue their work.
    #[must_use]
    pub fn headline_latency(&self) -> Option<&Latency> {
        self.completed.latency.as_ref().or_else(|| self.report.latency())
    }

    /// The faults that the user has asked for.
    #[must_use]
    pub fn injected_faults(&self) -> Option<&str> {
        self.injected_faults.as_deref()
    }

    /// What the writes of the run survive; `None` if the workload does not say.
    #[must_use]
    pub const fn durability(&self) -> Option<&Durability> {
        self.durability.as_ref()
    }

    /// Says why the run has failed, if more than 1 % of its calls or of its work failed, or if failed calls
    /// took more than 10 % of the time of all calls.
    ///
    /// `None` if faults were injected, or if the run kept a bound on `error_rate` that allows more than 1 %.
    /// A backlog that could not be drained is a failure in any case.
    #[must_use]
    pub fn failure(&self) -> Option<String> {
        self.report.failure_by(Judged {
            completed: &self.completed,
            has_injected_faults: self.injected_faults.is_some(),
        })
    }

    /// What the user counts, and how much of it the operations had, failed ones included.
    #[must_use]
    pub const fn work(&self) -> &Work {
        &self.work
    }

    /// The numbers of the pattern, and the memory of client and server.
    #[must_use]
    pub fn measures(&self) -> &[Measurement] {
        &self.measures
    }

    /// The value of the measurement with this id.
    #[must_use]
    pub fn measure(&self, id: &str) -> Option<f64> {
        let measure = self.measures.iter().find(|measure| measure.id == id)?;
        Some(measure.value)
    }

    /// The first fact with this id.
    #[must_use]
    pub fn fact(&self, id: &str) -> Option<&Fact> {
        self.facts.iter().find(|fact| self.id(&fact.name) == Some(id))
    }

    /// The invariant with this id.
    #[must_use]
    pub fn invariant(&self, id: &str) -> Option<&Invariant> {
        self.invariants
            .iter()
            .find(|invariant| self.id(&invariant.name) == Some(id))
    }

    /// The first ceiling with this id, in the unit of the [`work`](Self::work) a second.
    #[must_use]
    pub fn ceiling_per_s(&self, id: &str) -> Option<f64> {
        let ceiling = self
            .ceilings
            .iter()
            .find(|ceiling| self.id(&ceiling.name) == Some(id))?;
        Some(self.in_units(ceiling.ops_per_s))
    }

    /// The id of the invariant, fact or ceiling called `name`, if it has one.
    #[must_use]
    pub fn id(&self, name: &str) -> Option<&str> {
        self.ids.get(name).map(String::as_str)
    }

    /// The text that people see for the entry called `name`.
    #[must_use]
    pub fn label<'a>(&'a self, name: &'a str) -> &'a str {
        self.display_texts.get(name).map_or(name, String::as_str)
    }

    /// Returns the report without its extensions.
    #[must_use]
    pub fn into_report(self) -> Report {
        self.report
    }

    /// The highlights that are results.
    pub(crate) fn results(&self) -> impl Iterator<Item = &Row> {
        self.highlights.iter().filter_map(|highlight| match &highlight.0 {
            Kind::Result(row) => Some(row),
            Kind::Warning(_) => None,
        })
    }

    /// The highlights that are warnings.
    pub(crate) fn warnings(&self) -> impl Iterator<Item = &str> {
        self.highlights.iter().filter_map(|highlight| match &highlight.0 {
            Kind::Result(_) => None,
            Kind::Warning(text) => Some(text.as_str()),
        })
    }

    /// Converts a number of whole operations to the unit of the work.
    pub(crate) fn in_units(&self, operations: f64) -> f64 {
        operations * self.work.batch as f64
    }

    /// Converts a number of whole operations to the unit of the completed work.
    pub(crate) fn in_completed_units(&self, operations: f64) -> f64 {
        if self.completed.unit == self.work.unit {
            self.in_units(operations)
        } else {
            operations * self.completed.per_operation
        }
    }

    /// The mean work of one operation. It is below the batch size if some operations do not count.
    pub(crate) fn work_per_operation(&self) -> f64 {
        match self.summary.operations {
            0 => self.work.batch as f64,
            operations => self.work.count as f64 / operations as f64,
        }
    }

    /// Describes an operation if it is a batch: `a batch of 512 decisions`.
    pub(crate) fn batch_description(&self) -> Option<String> {
        let Work { unit, batch, .. } = &self.work;
        (*batch > 1).then(|| format!("a batch of {} {unit}", crate::format::grouped(*batch)))
    }

    /// The classes with their counts in the unit of the work; `None` unless the workload has
    /// [counted](Measurement::outcome) them.
    pub(crate) fn outcomes_of_work(&self) -> Option<Vec<ClassReport>> {
        let counts = self.measures.iter();
        let counts: Vec<_> = counts
            .filter(|count| count.id.starts_with(OUTCOME_PREFIX))
            .collect();

        let outcomes = self.classes.iter().filter_map(|class| {
            let count = match counts
                .iter()
                .find(|count| self.label(&count.name) == self.label(&class.name))
            {
                Some(count) => count.value as u64,
                None if class.kind == ClassKind::Error => class.count.saturating_mul(self.work.batch),
                None => return None,
            };
            Some(ClassReport {
                count,
                ..class.clone()
            })
        });
        (!counts.is_empty()).then(|| outcomes.collect())
    }

    /// The outcomes to show, and their total: those of the work if they are known, or else of the operations.
    pub(crate) fn shown_outcomes(&self) -> (Vec<ClassReport>, u64) {
        match self.outcomes_of_work() {
            Some(outcomes) => {
                let total = outcomes
                    .iter()
                    .map(|class| class.count)
                    .fold(0, u64::saturating_add);
                (outcomes, total)
            }
            None => (self.classes.clone(), self.summary.operations),
        }
    }

    /// A copy whose entries have their texts for people as their names.
    pub(crate) fn for_display(&self) -> Self {
        let mut copy = self.clone();
        let report = &mut copy.report;
        let invariants = report.invariants.iter_mut().map(|invariant| &mut invariant.name);
        let facts = report.facts.iter_mut().map(|fact| &mut fact.name);
        let ceilings = report.ceilings.iter_mut().map(|ceiling| &mut ceiling.name);
        let classes = report.classes.iter_mut().map(|class| &mut class.name);

        for name in invariants.chain(facts).chain(ceilings).chain(classes) {
            if let Some(text) = self.display_texts.get(name) {
                name.clone_from(text);
            }
        }

        copy
    }
}

/// Counts operations, and has neither ids nor measurements.
impl From<Report> for ExtendedReport {
    fn from(report: Report) -> Self {
        let work = Work {
            unit: Unit::OPERATIONS.name().to_owned(),
            count: report.summary.operations,
            per_s: report.summary.ops_per_s,
            batch: 1,
        };

        Self {
            completed: Completed::of_calls(&report, &work, Unit::OPERATIONS),
            report,
            work,
            injected_faults: None,
            durability: None,
            measures: Vec::new(),
            highlights: Vec::new(),
            ids: BTreeMap::new(),
            display_texts: BTreeMap::new(),
        }
    }
}

impl Deref for ExtendedReport {
    type Target = Report;

    fn deref(&self) -> &Report {
        &self.report
    }
}

impl DerefMut for ExtendedReport {
    fn deref_mut(&mut self) -> &mut Report {
        &mut self.report
    }
}
