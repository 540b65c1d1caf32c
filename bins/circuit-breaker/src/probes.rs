//! The *probes* in flight: the calls that test whether an outage is over.
//!
//! All callers share them. If a probe stayed with a caller that waits for a CPU, the circuit could not close,
//! while the other callers played the rest of the script.

use std::{
    collections::{BTreeMap, BinaryHeap},
    sync::atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;

use crate::running_call::RunningCall;

#[derive(Debug, Default)]
pub(crate) struct Probes {
    in_flight: Mutex<InFlight>,
    /// No probe ends before this time, so most calls do not need the lock.
    first_end: AtomicU64,
}

#[derive(Debug, Default)]
struct InFlight {
    calls: BinaryHeap<RunningCall>,
    /// The circuit begins a new epoch and admits new probes when earlier ones outlast their lease.
    count_by_epoch: BTreeMap<u64, u32>,
    max_count: u32,
}

impl Probes {
    pub(crate) fn add(&self, probe: RunningCall) {
        let in_flight = &mut *self.in_flight.lock();
        let count = in_flight.count_by_epoch.entry(probe.permit.epoch()).or_default();
        *count += 1;
        in_flight.max_count = in_flight.max_count.max(*count);

        self.first_end.fetch_min(probe.ends_at, Ordering::Relaxed);
        in_flight.calls.push(probe);
    }

    /// Removes a probe that has ended by `now`.
    pub(crate) fn take_ended(&self, now: u64) -> Option<RunningCall> {
        if now < self.first_end.load(Ordering::Relaxed) {
            return None;
        }

        let mut in_flight = self.in_flight.lock();
        let first_end = in_flight.calls.peek().map_or(u64::MAX, |probe| probe.ends_at);
        if now < first_end {
            self.first_end.store(first_end, Ordering::Relaxed);
            return None;
        }

        let probe = in_flight.calls.pop()?;
        if let Some(count) = in_flight.count_by_epoch.get_mut(&probe.permit.epoch()) {
            *count -= 1;
        }
        Some(probe)
    }

    /// The most probes of one epoch that were in flight at once.
    pub(crate) fn max_in_flight(&self) -> u32 {
        self.in_flight.lock().max_count
    }
}
