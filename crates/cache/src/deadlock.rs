//! Detects cycles of loads that read the cache and wait for each other.

use std::{collections::HashMap, fmt};

use backends::BoxFuture;
use parking_lot::Mutex;
use tokio::task::futures::TaskLocalFuture;

tokio::task_local! {
    /// The flight whose load runs in this task.
    static LOAD: u64;
}

/// The flights that each load waits for, with their keys. This covers all caches of the process, but only
/// loads that read a cache.
static WAITS: Mutex<Option<Graph>> = Mutex::new(None);

type Graph = HashMap<u64, Vec<(u64, String)>>;

/// Runs the load of a flight, and records its own reads.
pub(crate) fn loading<F: Future>(flight: u64, load: F) -> TaskLocalFuture<u64, F> {
    LOAD.scope(flight, load)
}

/// Makes `work`, which will run in another task, a part of the caller's load, if the caller is one.
pub(crate) fn inherit<T: 'static>(work: BoxFuture<'static, T>) -> BoxFuture<'static, T> {
    match LOAD.try_with(|load| *load) {
        Ok(load) => Box::pin(loading(load, work)),
        Err(_) => work,
    }
}

/// Whether the caller is itself a load.
#[inline]
pub(crate) fn is_loading() -> bool {
    LOAD.try_with(|_| ()).is_ok()
}

/// Records that the load in the current task waits for `flight`, until the returned guard is dropped. Returns
/// `None` outside of a load.
///
/// Returns an error that names the keys if this would create a cycle.
pub(crate) fn waits(flight: u64, key: &impl fmt::Debug) -> Result<Option<WaitGuard>, String> {
    let Ok(load) = LOAD.try_with(|load| *load) else {
        return Ok(None);
    };

    let key = format!("{key:?}");
    let mut waits = WAITS.lock();

    let waits = waits.get_or_insert_default();
    if let Some(mut names) = path(waits, flight, load) {
        let own = names.last().unwrap_or(&key).clone();
        names.insert(0, key);
        return Err(format!(
            "a cycle: the load of {own} reads {}",
            names.join(", whose load reads ")
        ));
    }

    waits.entry(load).or_default().push((flight, key));
    Ok(Some(WaitGuard { load, flight }))
}

/// Returns the keys on the path between two flights, if the first one waits for the second.
fn path(waits: &Graph, from: u64, to: u64) -> Option<Vec<String>> {
    if from == to {
        return Some(Vec::new());
    }

    // The graph has no cycle yet, so this ends. Each flight is still visited only once.
    let mut before: HashMap<u64, (u64, &str)> = HashMap::new();
    let mut open = vec![from];
    while let Some(flight) = open.pop() {
        for (next, key) in waits.get(&flight).into_iter().flatten() {
            if before.contains_key(next) {
                continue;
            }

            before.insert(*next, (flight, key));

            if *next == to {
                let steps = std::iter::successors(before.get(next), |(flight, _)| before.get(flight));
                let mut names: Vec<_> = steps.map(|(_, key)| (*key).to_owned()).collect();
                names.reverse();
                return Some(names);
            }

            open.push(*next);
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
            if let Some(at) = flights.iter().position(|(flight, _)| *flight == self.flight) {
                flights.swap_remove(at);
            }
            if flights.is_empty() {
                waits.remove(&self.load);
            }
        }
    }
}
