//! Detects cycles of loads that read the cache and wait for each other.
//!
//! A *flight* is the load of one key, which concurrent callers share; here it is a numeric id. If a load
//! reads a cache and waits for another flight, that is an edge in a wait-for graph. A wait that would close a
//! cycle is refused.

use std::{collections::HashMap, fmt};

use backends::BoxFuture;
use parking_lot::Mutex;
use tokio::task::futures::TaskLocalFuture;

tokio::task_local! {
    /// The flight whose load runs in this task.
    static CURRENT_FLIGHT: u64;
}

/// The flights that each load waits for, with their keys. This covers all caches of the process, but only
/// loads that read a cache.
static WAITS: Mutex<Option<WaitGraph>> = Mutex::new(None);

/// For each flight, the flights that it waits for.
type WaitGraph = HashMap<u64, Vec<Edge>>;

/// A flight that is waited for, and the key that it loads.
struct Edge {
    flight: u64,
    key: String,
}

/// Marks `load` as the load of `flight`, so that `begin_wait` knows who waits if `load` reads a cache.
pub(crate) fn run_as_load<F: Future>(flight: u64, load: F) -> TaskLocalFuture<u64, F> {
    CURRENT_FLIGHT.scope(flight, load)
}

/// Makes `work`, which will run in another task, a part of the caller's load, if the caller is one.
pub(crate) fn inherit<T: 'static>(work: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
    match CURRENT_FLIGHT.try_with(|flight| *flight) {
        Ok(flight) => Box::pin(run_as_load(flight, work)),
        Err(_) => work,
    }
}

/// Returns the flight of the caller, if the caller is a load.
#[inline]
pub(crate) fn current_flight() -> Option<u64> {
    CURRENT_FLIGHT.try_with(|flight| *flight).ok()
}

/// Whether the caller is itself a load.
#[inline]
pub(crate) fn is_loading() -> bool {
    current_flight().is_some()
}

/// Records that the load in the current task waits for the flight `awaited`, until the returned guard is
/// dropped. Returns `None` outside of a load.
///
/// Returns an error that names the keys if this would create a cycle.
pub(crate) fn begin_wait(awaited: u64, key: &impl fmt::Debug) -> Result<Option<WaitGuard>, String> {
    let Ok(waiter) = CURRENT_FLIGHT.try_with(|flight| *flight) else {
        return Ok(None);
    };

    let key = backends::__private::excerpt(format_args!("{key:?}"));
    let mut waits = WAITS.lock();
    let graph = waits.get_or_insert_default();

    // The new wait closes a cycle if `awaited` already waits for `waiter`.
    if let Some(mut keys) = find_path(graph, awaited, waiter) {
        // The path ends with the key of the waiter. It is empty if the load waits for itself.
        let waiter_key = keys.last().unwrap_or(&key).clone();
        keys.insert(0, key);
        let chain = keys.join(", whose load reads ");
        return Err(format!(
            "loads would deadlock in a cycle: the load of {waiter_key} reads {chain}"
        ));
    }

    graph
        .entry(waiter)
        .or_default()
        .push(Edge { flight: awaited, key });
    Ok(Some(WaitGuard { waiter, awaited }))
}

/// Returns the keys of the flights after `from`, up to and including `to`. Returns `None` unless `from` is
/// `to`, or waits for it directly or through others.
fn find_path(graph: &WaitGraph, from: u64, to: u64) -> Option<Vec<String>> {
    if from == to {
        return Some(Vec::new());
    }

    // A depth-first search.
    let mut visits = HashMap::new();
    let mut stack = vec![from];
    while let Some(flight) = stack.pop() {
        let Some(edges) = graph.get(&flight) else {
            continue;
        };

        for edge in edges {
            if visits.contains_key(&edge.flight) {
                continue;
            }

            let visit = Visit {
                predecessor: flight,
                key: &edge.key,
            };
            visits.insert(edge.flight, visit);

            if edge.flight == to {
                return Some(keys_on_path(&visits, to));
            }
            stack.push(edge.flight);
        }
    }

    None
}

/// How the search has reached a flight, and the key of that flight.
struct Visit<'a> {
    predecessor: u64,
    key: &'a str,
}

/// Follows the predecessors of `last` back to the start of the search, which has no visit.
fn keys_on_path(visits: &HashMap<u64, Visit<'_>>, last: u64) -> Vec<String> {
    let mut keys = Vec::new();
    let mut flight = last;
    while let Some(visit) = visits.get(&flight) {
        keys.push(visit.key.to_owned());
        flight = visit.predecessor;
    }

    keys.reverse();
    keys
}

/// The wait of a load for a flight. Dropping it removes that edge from the graph.
#[derive(Debug)]
pub(crate) struct WaitGuard {
    waiter: u64,
    awaited: u64,
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        let mut waits = WAITS.lock();
        // `begin_wait` has added the edge, so these look-ups succeed.
        let Some(graph) = waits.as_mut() else { return };
        let Some(edges) = graph.get_mut(&self.waiter) else {
            return;
        };

        if let Some(index) = edges.iter().position(|edge| edge.flight == self.awaited) {
            edges.swap_remove(index);
        }
        if edges.is_empty() {
            graph.remove(&self.waiter);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::flights::next_id;

    #[test]
    fn a_load_leaves_the_graph_with_its_last_wait() {
        let waiter = next_id();
        let wait = || CURRENT_FLIGHT.sync_scope(waiter, || begin_wait(next_id(), &"key").unwrap());
        let is_in_graph = || WAITS.lock().as_ref().unwrap().contains_key(&waiter);

        let [first, second] = [wait(), wait()];
        drop(first);
        assert!(is_in_graph());
        drop(second);
        assert!(!is_in_graph());
    }
}
