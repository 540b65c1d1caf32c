//! How the changes of a step in a group reach the value of the saga.

use std::ops::Range;

/// Moves the part that a step may change from its copy into the value of the saga.
pub(crate) trait MergeChanges<T>: Send + Sync {
    fn merge(&self, value: &mut T, copy: &mut T);

    /// The addresses of the part, to find overlaps.
    fn address_range(&self, value: &mut T) -> Range<usize>;
}
