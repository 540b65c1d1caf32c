//! Converts between the operations that the runner times and the *work* that the user counts, such as
//! decisions. One operation may be a batch of many. The work is *completed* once it has taken effect.

use crate::{ClassKind, ClassReport, Completed, Report, Unit, Work, format::grouped, unit::OUTCOME_PREFIX};

impl Report {
    /// Counts the [`work`](Self::work) in `unit`. The operations that did not fail count as completed.
    #[must_use]
    pub fn with_unit(mut self, unit: Unit) -> Self {
        let count = unit.count(self.classes.iter().map(|class| class.count));
        let per_operation = count as f64 / self.summary.operations.max(1) as f64;

        self.work = Work {
            unit: unit.name().to_owned(),
            count,
            per_s: self.summary.ops_per_s * per_operation,
            batch: unit.batch(),
        };
        self.completed = Completed::of_calls(&self, unit);
        self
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
        (*batch > 1).then(|| format!("a batch of {} {unit}", grouped(*batch)))
    }

    /// The classes with their counts in the unit of the work; `None` unless the workload has
    /// [counted](crate::Measurement::outcome) them.
    pub(crate) fn outcomes_of_work(&self) -> Option<Vec<ClassReport>> {
        let measures = self.measures.iter();
        let counts: Vec<_> = measures.filter(|it| it.id.starts_with(OUTCOME_PREFIX)).collect();

        let outcomes = self.classes.iter().filter_map(|class| {
            let names = [&class.name, &class.label];
            let count = match counts.iter().find(|count| names.contains(&&count.name)) {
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
        let Some(outcomes) = self.outcomes_of_work() else {
            return (self.classes.clone(), self.summary.operations);
        };

        let counts = outcomes.iter().map(|class| class.count);
        let total = counts.fold(0, u64::saturating_add);
        (outcomes, total)
    }
}
