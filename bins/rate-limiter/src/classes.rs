//! The classes of outcomes in the report. A workload names the class of an operation by its index in the
//! list that it gives to the runner.

use bench::Class;

const ALLOWED: u8 = 0;
const DENIED: u8 = 1;
pub(crate) const FAILED: u8 = 2;
/// A batch of decisions.
pub(crate) const BATCH: u8 = 3;

const ALL: [Class; 4] = [
    Class::success("allowed"),
    Class::rejected("denied"),
    Class::error("failed"),
    Class::success("batch"),
];
/// The classes of a run with single decisions.
pub(crate) const WITHOUT_BATCH: &[Class] = ALL.split_at(BATCH as usize).0;
/// The classes of a run whose decisions may be made in batches.
pub(crate) const WITH_BATCH: &[Class] = &ALL;

pub(crate) const fn class_of(allowed: bool) -> u8 {
    if allowed { ALLOWED } else { DENIED }
}
