//! Decides whether a wait for capacity is part of a deadlock: a pure function of who waits for whom.
//!
//! A queue is *stuck* if only waits for stuck queues keep it full. All waits for one queue share their fate, so the
//! graph has a node for each queue, and its size is linear in the number of waits.

use std::collections::{HashMap, HashSet};

/// The number of a wait.
pub(super) type WaitId = u64;

/// Identifies a queue among those of all buses, by its address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) struct QueueId(pub(super) usize);

pub(super) type Graph = HashMap<QueueId, Blockers>;

/// A wait, and the queue that it waits for.
#[derive(Clone, Copy, Debug)]
pub(super) struct Edge {
    pub(super) wait: WaitId,
    pub(super) queue: QueueId,
}

/// The waits that keep one queue full.
#[derive(Clone, Debug)]
pub(super) struct Blockers {
    /// Empty if the task of any reader is unknown.
    pub(super) readers: Vec<Reader>,
    /// The waits that have reserved capacity in the queue, and need another queue as well.
    pub(super) reservers: Vec<Edge>,
    pub(super) capacity: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Reader {
    /// The waits that hold it up.
    pub(super) waits: Vec<Edge>,
    /// Whether its task has several branches, so that the waits may belong to another one.
    pub(super) is_concurrent: bool,
}

impl Blockers {
    fn all(&self) -> impl Iterator<Item = &Edge> {
        let of_readers = self.readers.iter().flat_map(|reader| &reader.waits);
        of_readers.chain(&self.reservers)
    }

    /// Whether the queue stays full for as long as the queues in `stuck` do.
    fn keep_full(&self, stuck: &Graph) -> bool {
        let is_stuck = |edge: &Edge| stuck.contains_key(&edge.queue);
        let is_held_up = |reader: &Reader| reader.waits.iter().any(is_stuck);

        let nobody_reads = !self.readers.is_empty() && self.readers.iter().all(is_held_up);
        let reserved = self.reservers.iter().filter(|edge| is_stuck(edge)).count();
        nobody_reads || reserved >= self.capacity
    }
}

/// What a cycle of stuck waits consists of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Cycle {
    /// Each task waits for the next one to read. One of the waits has to fail.
    OfTasks,
    /// The same, but only if the waits of a concurrent reader's task are in that reader's branch. The bus cannot see
    /// that, so a wait may not fail. It exceeds the capacity instead.
    OfBranches,
    /// The cycle ends if reservations are released.
    ThroughReservations,
}

/// Returns the cycle that `start` is a part of.
pub(super) fn find(start: Edge, mut graph: Graph) -> Option<Cycle> {
    if !is_in_cycle(start, graph.clone()) {
        return None;
    }

    for blockers in graph.values_mut() {
        blockers.reservers.clear();
    }
    if !is_in_cycle(start, graph.clone()) {
        return Some(Cycle::ThroughReservations);
    }

    graph.retain(|_, blockers| blockers.readers.iter().all(|reader| !reader.is_concurrent));
    Some(if is_in_cycle(start, graph) {
        Cycle::OfTasks
    } else {
        Cycle::OfBranches
    })
}

/// Whether `start` is stuck, and waits for itself. A wait that is merely behind a cycle ends once that is broken.
fn is_in_cycle(start: Edge, graph: Graph) -> bool {
    let stuck = keep_stuck(graph);

    let mut seen = HashSet::from([start.queue]);
    let mut unvisited = vec![start.queue];
    while let Some(queue) = unvisited.pop() {
        for edge in stuck.get(&queue).into_iter().flat_map(Blockers::all) {
            if edge.wait == start.wait {
                return true;
            }
            if seen.insert(edge.queue) {
                unvisited.push(edge.queue);
            }
        }
    }

    false
}

/// Removes each queue that can drain, then those that can drain after these, and so on.
fn keep_stuck(mut graph: Graph) -> Graph {
    loop {
        let can_drain = graph.iter().filter(|(_, blockers)| !blockers.keep_full(&graph));
        let can_drain: Vec<QueueId> = can_drain.map(|(queue, _)| *queue).collect();
        if can_drain.is_empty() {
            return graph;
        }

        for queue in can_drain {
            graph.remove(&queue);
        }
    }
}
