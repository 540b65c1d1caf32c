//! A call that the circuit has admitted, and that has not ended yet.

use std::cmp::Ordering;

use circuit_breaker::{Outcome, Permit};

use crate::timeline::Timeline;

#[derive(Debug)]
pub(crate) struct RunningCall {
    /// When the dependency responds, in microseconds of the script.
    pub(crate) ends_at: u64,
    pub(crate) outcome: Outcome,
    pub(crate) permit: Permit<'static, Timeline>,
}

/// Reversed, so that a `BinaryHeap` has the call that ends first on top.
impl Ord for RunningCall {
    fn cmp(&self, other: &Self) -> Ordering {
        other.ends_at.cmp(&self.ends_at)
    }
}

impl PartialOrd for RunningCall {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl PartialEq for RunningCall {
    fn eq(&self, other: &Self) -> bool {
        self.ends_at == other.ends_at
    }
}

impl Eq for RunningCall {}
