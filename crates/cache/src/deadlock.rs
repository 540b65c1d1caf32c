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

/// For each flight, the id and the key of every flight that it waits for.
type WaitGraph = HashMap<u64, Vec<(u64, String)>>;

/// Marks `load` as the load of `flight`, so that `begin_wait` knows who waits if `load` reads a cache.
pub(crate) fn run_as_load<F: Future>(flight: u64, load: F) -> TaskLocalFuture<u64, F> {
    CURRENT_FLIGHT.scope(flight, load)
}

/// Makes `work`, which will run in another task, a part of the caller's load, if the caller is one.
pub(crate) fn inherit<T: 'static>(work: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
    match CURRENT_FLIGHT.try_with(|load| *load) {
        Ok(load) => Box::pin(run_as_load(load, work)),
        Err(_) => work,
    }
}

/// Whether the caller is itself a load.
#[inline]
pub(crate) fn is_loading() -> bool {
    CURRENT_FLIGHT.try_with(|_| ()).is_ok()
}

/// Records that the load in the current task waits for `flight`, until the returned guard is dropped. Returns
/// `None` outside of a load.
///
/// Returns an error that names the keys if this would create a cycle.
pub(crate) fn begin_wait(flight: u64, key: &impl fmt::Debug) -> Result<Option<WaitGuard>, String> {
    let Ok(load) = CURRENT_FLIGHT.try_with(|load| *load) else {
        return Ok(None);
    };

    let key = format!("{key:?}");
    let mut waits = WAITS.lock();

    let waits = waits.get_or_insert_default();
    if let Some(mut keys) = find_path(waits, flight, load) {
        // `keys` leads from `flight` to this load. It is empty if the load waits for itself.
        let own_key = keys.last().unwrap_or(&key).clone();
        keys.insert(0, key);
        return Err(format!(
            "a cycle: the load of {own_key} reads {}",
            keys.join(", whose load reads ")
        ));
    }

    waits.entry(load).or_default().push((flight, key));
    Ok(Some(WaitGuard { load, flight }))
}

/// Returns the keys of the flights after `from`, up to and including `to`. Returns `None` unless `from` is
/// `to`, or waits for it directly or through others.
fn find_path(waits: &WaitGraph, from: u64, to: u64) -> Option<Vec<String>> {
    if from == to {
        return Some(Vec::new());
    }

    // A depth-first search, which notes for each flight its predecessor and its key.
    let mut reached_from: HashMap<u64, (u64, &str)> = HashMap::new();
    let mut unvisited = vec![from];
    while let Some(flight) = unvisited.pop() {
        for (next, key) in waits.get(&flight).into_iter().flatten() {
            if reached_from.contains_key(next) {
                continue;
            }

            reached_from.insert(*next, (flight, key));

            if *next == to {
                let steps =
                    std::iter::successors(reached_from.get(next), |(flight, _)| reached_from.get(flight));
                let mut keys: Vec<_> = steps.map(|(_, key)| (*key).to_owned()).collect();
                keys.reverse();
                return Some(keys);
            }

            unvisited.push(*next);
        }
    }

    None
}

/// Records that a load waits for a flight.
#[derive(Debug)]
pub(crate) struct WaitGuard {
    load: u64,
    flight: u64,
}

impl Drop for WaitGuard {
    fn drop(&mut self) {
        let mut waits = WAITS.lock();
        let Some(waits) = waits.as_mut() else { return };
        if let Some(flights) = waits.get_mut(&self.load) {
            if let Some(index) = flights.iter().position(|(flight, _)| *flight == self.flight) {
                flights.swap_remove(index);
            }
            if flights.is_empty() {
                waits.remove(&self.load);
            }
        }
    }
}
