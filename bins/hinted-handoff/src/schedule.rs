//! Selects the key of the next request. Each key has at most one request in flight, and all keys get equal
//! shares of the requests. A request is *accepted* once it is delivered, or stored for a later delivery.

use std::{
    collections::VecDeque,
    sync::atomic::{AtomicU64, Ordering},
    time::Duration,
};

use parking_lot::Mutex;
use tokio::time::sleep;

#[derive(Debug)]
pub(crate) struct Schedule {
    /// Keys with remaining requests, and none in flight.
    free_keys: Mutex<VecDeque<usize>>,
    /// Number of accepted requests of each key.
    accepted: Box<[AtomicU64]>,
    /// Number of requests in the run, over all keys.
    total: u64,
}

/// A key that is reserved for one request. It is free again when this is dropped.
#[derive(Debug)]
pub(crate) struct ReservedKey<'a> {
    schedule: &'a Schedule,
    pub(crate) key: usize,
}

/// Pause before looking again for a free key.
const POLL_INTERVAL: Duration = Duration::from_micros(200);

impl Schedule {
    /// A schedule for `total` requests. `handled_by_key` has, for each key, the number that earlier processes
    /// handled.
    pub(crate) fn new(total: u64, handled_by_key: Vec<u64>) -> Self {
        let schedule = Self {
            free_keys: Mutex::default(),
            accepted: handled_by_key.into_iter().map(AtomicU64::new).collect(),
            total,
        };

        let keys = 0..schedule.accepted.len();
        *schedule.free_keys.lock() = keys.filter(|key| schedule.remaining(*key) > 0).collect();
        schedule
    }

    /// Number of remaining requests.
    pub(crate) fn total_remaining(&self) -> u64 {
        (0..self.accepted.len())
            .map(|key| self.remaining(key))
            .fold(0, u64::saturating_add)
    }

    /// Number of accepted requests.
    pub(crate) fn total_accepted(&self) -> u64 {
        (0..self.accepted.len()).map(|key| self.accepted(key)).sum()
    }

    fn remaining(&self, key: usize) -> u64 {
        let keys = self.accepted.len() as u64;
        // The first keys get one more each, so that the shares add up to `total`.
        let gets_one_more = (key as u64) < self.total % keys;
        let share = self.total / keys + u64::from(gets_one_more);
        share.saturating_sub(self.accepted(key))
    }

    pub(crate) fn accepted(&self, key: usize) -> u64 {
        self.accepted[key].load(Ordering::Acquire)
    }

    /// Waits for a free key, and reserves it.
    pub(crate) async fn reserve_key(&self) -> ReservedKey<'_> {
        loop {
            let key = self.free_keys.lock().pop_front();
            if let Some(key) = key {
                return ReservedKey { schedule: self, key };
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl ReservedKey<'_> {
    /// The sequence number of the request, counted from 1.
    pub(crate) fn sequence(&self) -> u64 {
        self.schedule.accepted(self.key) + 1
    }

    /// Notes that the request was accepted, and so will be handled.
    pub(crate) fn accept(&self) {
        self.schedule.accepted[self.key].fetch_add(1, Ordering::AcqRel);
    }
}

impl Drop for ReservedKey<'_> {
    fn drop(&mut self) {
        // Without `accept`, the count is unchanged, so the next request of the key has the same sequence
        // number.
        if self.schedule.remaining(self.key) > 0 {
            self.schedule.free_keys.lock().push_back(self.key);
        }
    }
}
