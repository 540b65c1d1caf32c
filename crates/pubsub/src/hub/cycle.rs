//! Decides whether a wait for capacity is part of a deadlock: a pure function of who waits for whom.
//!
//! A wait is *stuck* if only other stuck waits could end it.

use std::collections::{HashMap, HashSet};

/// The number of a wait.
pub(super) type WaitId = u64;

/// The waits that keep the queue of one wait full.
#[derive(Clone, Debug)]
pub(super) struct Blockers {
    /// For each reader of the queue, the waits of its task. Empty if the task of any reader is unknown.
    pub(super) readers: Vec<Vec<WaitId>>,
    /// The waits that have reserved capacity in the queue, and need another queue as well.
    pub(super) reservers: Vec<WaitId>,
    pub(super) capacity: usize,
}

impl Blockers {
    fn all(&self) -> impl Iterator<Item = WaitId> {
        self.readers.iter().flatten().chain(&self.reservers).copied()
    }

    /// Whether the queue stays full for as long as the waits in `stuck` last.
    fn keep_full(&self, stuck: &HashMap<WaitId, Self>) -> bool {
        let is_stuck = |wait: &WaitId| stuck.contains_key(wait);
        let nobody_reads =
            !self.readers.is_empty() && self.readers.iter().all(|waits| waits.iter().any(is_stuck));
        let reserved = self.reservers.iter().filter(|wait| is_stuck(wait)).count();

        nobody_reads || reserved >= self.capacity
    }
}

/// What a cycle of stuck waits consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cycle {
    /// Each task waits for the next one to read. One of the waits has to fail.
    OfTasks,
    /// The cycle ends if reservations are released.
    ThroughReservations,
}

/// Returns the cycle that `start` is a part of.
pub(super) fn find(start: WaitId, mut waits: HashMap<WaitId, Blockers>) -> Option<Cycle> {
    if !is_in_cycle(start, waits.clone()) {
        return None;
    }

    for blockers in waits.values_mut() {
        blockers.reservers.clear();
    }
    Some(if is_in_cycle(start, waits) {
        Cycle::OfTasks
    } else {
        Cycle::ThroughReservations
    })
}

/// Whether `start` is stuck, and waits for itself. A wait that is merely behind a cycle ends once that is broken.
fn is_in_cycle(start: WaitId, waits: HashMap<WaitId, Blockers>) -> bool {
    let stuck = keep_stuck(waits);

    let mut seen = HashSet::new();
    let mut unvisited = vec![start];
    while let Some(wait) = unvisited.pop() {
        for blocker in stuck.get(&wait).into_iter().flat_map(Blockers::all) {
            if blocker == start {
                return true;
            }
            if seen.insert(blocker) {
                unvisited.push(blocker);
            }
        }
    }

    false
}

/// Removes each wait that can end, then those that can end after these, and so on.
fn keep_stuck(mut waits: HashMap<WaitId, Blockers>) -> HashMap<WaitId, Blockers> {
    loop {
        let can_end = waits.iter().filter(|(_, blockers)| !blockers.keep_full(&waits));
        let can_end: Vec<WaitId> = can_end.map(|(wait, _)| *wait).collect();
        if can_end.is_empty() {
            return waits;
        }

        for wait in can_end {
            waits.remove(&wait);
        }
    }
}
