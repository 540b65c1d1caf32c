//! Reads and writes a [`Report`], and computes the members that follow from others.
//!
//! The code for both directions is derived. With `remote = "Self"`, it becomes two plain functions, so that
//! the members that a stored report lacks can be filled in after reading.

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::{Completed, Report, Unit};

impl Serialize for Report {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Report {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut report = Self::deserialize(deserializer)?;

        // A stored report may count only operations, or only the work of its calls.
        if report.work.batch == 0 {
            report = report.with_unit(Unit::OPERATIONS);
        } else if report.completed == Completed::default() {
            let unit = Unit::OPERATIONS.in_batches_of(report.work.batch as usize);
            report.completed = Completed::of_calls(&report, unit);
        }

        report.derive_members();
        Ok(report)
    }
}

impl Report {
    /// Sets the members that follow from others. A new report and one that was read both pass through here, so
    /// they show the same.
    pub(crate) fn derive_members(&mut self) {
        for ceiling in &mut self.ceilings {
            ceiling.per_s = ceiling.ops_per_s * self.work.batch as f64;
        }
        if self.subject.backend.is_none() {
            self.subject.backend = self.config.get("backend").cloned();
        }

        let checks = self.invariants.iter_mut().map(|it| (&mut it.label, &it.name));
        let facts = self.facts.iter_mut().map(|it| (&mut it.label, &it.name));
        let ceilings = self.ceilings.iter_mut().map(|it| (&mut it.label, &it.name));
        let classes = self.classes.iter_mut().map(|it| (&mut it.label, &it.name));
        for (label, name) in checks.chain(facts).chain(ceilings).chain(classes) {
            if label.is_empty() {
                label.clone_from(name);
            }
        }
    }
}
