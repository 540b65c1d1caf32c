//! What the user of a workload counts, and the numbers that a workload measures itself.

use serde::{Deserialize, Serialize};

/// Begins the id of a [`Measurement::outcome`].
pub(crate) const OUTCOME_PREFIX: &str = "outcome_";

/// What a workload's user counts, such as decisions or updates, and how many of them one operation has.
///
/// The runner times operations. Where an operation is a batch, the headline, the progress, the thresholds and
/// the plots multiply by the size of the batch.
///
/// ```
/// let unit = bench::Unit::new("decisions").in_batches_of(512);
/// assert_eq!((unit.name(), unit.batch()), ("decisions", 512));
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Unit {
    name: &'static str,
    batch: u64,
    excluded_class: Option<u8>,
}

impl Unit {
    /// The unit of a workload that names none.
    pub const OPERATIONS: Self = Self::new("operations");

    /// Creates a unit of which each operation has one. `name` is a plural, such as `decisions`.
    #[must_use]
    pub const fn new(name: &'static str) -> Self {
        Self {
            name,
            batch: 1,
            excluded_class: None,
        }
    }

    /// Counts `batch` for each operation, and at least one.
    #[must_use]
    pub const fn in_batches_of(self, batch: usize) -> Self {
        let batch = if batch == 0 { 1 } else { batch as u64 };
        Self { batch, ..self }
    }

    /// Does not count the operations of the class with this index, such as reads among batches of updates.
    #[must_use]
    pub const fn without_class(self, class: u8) -> Self {
        Self {
            excluded_class: Some(class),
            ..self
        }
    }

    /// The name, in the plural.
    #[must_use]
    pub const fn name(&self) -> &'static str {
        self.name
    }

    /// The number in one operation.
    #[must_use]
    pub const fn batch(&self) -> u64 {
        self.batch
    }

    /// The number in all operations, given the number of operations in each class.
    pub(crate) fn count(&self, class_counts: impl Iterator<Item = u64>) -> u64 {
        let excluded = self.excluded_class.map(usize::from);
        let counted = class_counts
            .enumerate()
            .filter(|(class, _)| Some(*class) != excluded);
        let operations = counted.map(|(_, count)| count).fold(0, u64::saturating_add);

        operations.saturating_mul(self.batch)
    }
}

/// The calls of a run, in the [`Unit`] of its workload. [`Completed`](crate::Completed) counts only what took
/// effect.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Work {
    /// What is counted, in the plural: `decisions`.
    pub unit: String,
    /// The number in the operations of the measured phase, failed ones included.
    pub count: u64,
    /// The number a second.
    pub per_s: f64,
    /// The number in one operation. Above 1, the latencies of the report are those of batches.
    pub batch: u64,
}

/// A number that is specific to a pattern, such as its hit rate. Unlike a [`Fact`](crate::Fact), it is for
/// programs.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Measurement {
    /// The stable id: `hit_rate`.
    pub id: String,
    /// The name for people: `hit rate`.
    pub name: String,
    /// The number.
    pub value: f64,
    /// How to read the number.
    pub unit: MeasurementUnit,
}

/// How to read the value of a [`Measurement`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[non_exhaustive]
pub enum MeasurementUnit {
    /// From 0 to 1.
    Share,
    /// A size in bytes.
    Bytes,
    /// A whole number.
    Count,
    /// A time in seconds.
    Seconds,
    /// Any other quotient, such as a number a second.
    Ratio,
}

impl Measurement {
    /// Creates a measurement.
    #[must_use]
    pub fn new(id: &str, name: &str, value: f64, unit: MeasurementUnit) -> Self {
        Self {
            id: id.to_owned(),
            name: name.to_owned(),
            value,
            unit,
        }
    }

    /// Creates the measurement of a whole number.
    #[must_use]
    pub fn count(id: &str, name: &str, count: u64) -> Self {
        Self::new(id, name, count as f64, MeasurementUnit::Count)
    }

    /// Creates the count of the units of work that had the outcome `class`, with the id `outcome_CLASS`.
    ///
    /// A report that has such counts shows their shares in its headline, and lists them as its outcomes. Use
    /// this if the units of one batch have different outcomes, or if the throughput would mislead without
    /// them. Give one for each class of units that is no error.
    #[must_use]
    pub fn outcome(class: &str, count: u64) -> Self {
        Self::count(&format!("{OUTCOME_PREFIX}{class}"), class, count)
    }

    /// Creates the measurement of `part` as a share of `whole`; zero if both are zero.
    #[must_use]
    pub fn share(id: &str, name: &str, part: u64, whole: u64) -> Self {
        Self::new(
            id,
            name,
            part as f64 / whole.max(1) as f64,
            MeasurementUnit::Share,
        )
    }

    /// Creates the measurement of a size.
    #[must_use]
    pub fn bytes(id: &str, name: &str, bytes: u64) -> Self {
        Self::new(id, name, bytes as f64, MeasurementUnit::Bytes)
    }

    /// Creates the measurement of a time.
    #[must_use]
    pub fn time(id: &str, name: &str, time: std::time::Duration) -> Self {
        Self::new(id, name, time.as_secs_f64(), MeasurementUnit::Seconds)
    }
}
