//! Detects cycles of loads that read the cache and wait for each other.
//!
//! A *flight* is the load of one key, which concurrent callers share; here it is a numeric id. If a load
//! reads a cache and waits for another flight, that is an edge in a wait-for graph. A wait that would close a
//! cycle is refused.

use std::{
    collections::{BTreeMap, HashMap},
    fmt,
};

use backends::BoxFuture;
use parking_lot::Mutex;
use tokio::task::futures::TaskLocalFuture;

tokio::task_local! {
    /// The flight whose load runs in this task.
    static CURRENT_FLIGHT: u64;
}

/// The flights that each load waits for, with their keys. This covers all caches of the process, but only
/// loads that read a cache.
static WAITS: Mutex<WaitGraph> = Mutex::new(BTreeMap::new());

/// Has an edge for each wait, from the waiting flight to the awaited one, with the key that the latter loads. A load
/// may wait for one flight several times, so each edge also has a unique number.
type WaitGraph = BTreeMap<(u64, u64, u64), String>;

/// Marks `load` as the load of `flight`, so that `begin_wait` knows who waits if `load` reads a cache.
pub(crate) fn run_as_load<F: Future>(flight: u64, load: F) -> TaskLocalFuture<u64, F> {
    CURRENT_FLIGHT.scope(flight, load)
}

/// Like [`run_as_load`], for a load that blocks.
#[inline]
pub(crate) fn call_as_load<T>(flight: u64, load: impl FnOnce() -> T) -> T {
    CURRENT_FLIGHT.sync_scope(flight, load)
}

/// Makes `work`, which will run in another task, a part of the caller's load, if the caller is one.
pub(crate) fn inherit<T: 'static>(work: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
    match current_flight() {
        Some(flight) => Box::pin(run_as_load(flight, work)),
        None => work,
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
    let Some(waiter) = current_flight() else {
        return Ok(None);
    };

    let key = backends::__private::excerpt(format_args!("{key:?}"));
    let mut graph = WAITS.lock();

    // The new wait closes a cycle if `awaited` already waits for `waiter`.
    if let Some(mut keys) = find_path(&graph, awaited, waiter) {
        // The path ends with the key of the waiter. It is empty if the load waits for itself.
        let waiter_key = keys.last().unwrap_or(&key).clone();
        keys.insert(0, key);
        let chain = keys.join(", whose load reads ");
        return Err(format!(
            "loads would deadlock in a cycle: the load of {waiter_key} reads {chain}"
        ));
    }

    let edge = (waiter, awaited, crate::flights::next_id());
    graph.insert(edge, key);
    Ok(Some(WaitGuard(edge)))
}

/// Returns the keys of the flights after `from`, up to and including `to`. Returns `None` unless `from` is
/// `to`, or waits for it directly or through others.
fn find_path(graph: &WaitGraph, from: u64, to: u64) -> Option<Vec<String>> {
    // A depth-first search, which records the predecessor and the key of each flight that it reaches.
    let mut visits = HashMap::new();
    let mut stack = vec![from];
    while let Some(flight) = stack.pop().filter(|_| !visits.contains_key(&to)) {
        for (&(_, awaited, _), key) in graph.range((flight, 0, 0)..(flight + 1, 0, 0)) {
            visits.entry(awaited).or_insert_with(|| {
                stack.push(awaited);
                (flight, key)
            });
        }
    }

    // The graph has no cycle, so the predecessors lead back to `from`, which has no visit.
    let path = std::iter::successors(visits.get(&to), |(predecessor, _)| visits.get(predecessor));
    let mut keys: Vec<_> = path.map(|(_, key)| String::clone(key)).collect();
    keys.reverse();
    (from == to || !keys.is_empty()).then_some(keys)
}

/// The wait of a load for a flight. Dropping it removes that edge from the graph.
#[derive(Debug)]
pub(crate) struct WaitGuard((u64, u64, u64));

impl Drop for WaitGuard {
    fn drop(&mut self) {
        WAITS.lock().remove(&self.0);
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
        let is_in_graph = || WAITS.lock().keys().any(|edge| edge.0 == waiter);

        let [first, second] = [wait(), wait()];
        drop(first);
        assert!(is_in_graph());
        drop(second);
        assert!(!is_in_graph());
    }
}
