//! Selects the next key: each key has one request in flight, and all keys get equal parts.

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
    free: Mutex<VecDeque<usize>>,
    /// Number of accepted requests of each key.
    accepted: Box<[AtomicU64]>,
    total: u64,
}

/// A key that is reserved for one request.
#[derive(Debug)]
pub(crate) struct ReservedKey<'a> {
    schedule: &'a Schedule,
    pub(crate) key: usize,
}

/// Pause before looking again for a free key.
const POLL_INTERVAL: Duration = Duration::from_micros(200);

impl Schedule {
    /// A schedule for `total` requests. `done` has, for each key, the number that earlier processes handled.
    pub(crate) fn new(total: u64, done: Vec<u64>) -> Self {
        let schedule = Self {
            free: Mutex::default(),
            accepted: done.into_iter().map(AtomicU64::new).collect(),
            total,
        };

        let keys = 0..schedule.accepted.len();
        *schedule.free.lock() = keys.filter(|key| schedule.remaining_of(*key) > 0).collect();
        schedule
    }

    /// Number of remaining requests.
    pub(crate) fn remaining(&self) -> u64 {
        (0..self.accepted.len())
            .map(|key| self.remaining_of(key))
            .fold(0, u64::saturating_add)
    }

    /// Number of accepted requests.
    pub(crate) fn done(&self) -> u64 {
        (0..self.accepted.len()).map(|key| self.accepted(key)).sum()
    }

    fn remaining_of(&self, key: usize) -> u64 {
        let keys = self.accepted.len() as u64;
        // The first keys get one more each, so that the parts add up to `total`.
        let part = self.total / keys + u64::from((key as u64) < self.total % keys);
        part.saturating_sub(self.accepted(key))
    }

    pub(crate) fn accepted(&self, key: usize) -> u64 {
        self.accepted[key].load(Ordering::Acquire)
    }

    /// Waits for the next key.
    pub(crate) async fn next(&self) -> ReservedKey<'_> {
        loop {
            let key = self.free.lock().pop_front();
            if let Some(key) = key {
                return ReservedKey { schedule: self, key };
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl ReservedKey<'_> {
    /// The number of the request, counted from 1.
    pub(crate) fn number(&self) -> u64 {
        self.schedule.accepted(self.key) + 1
    }

    /// Notes that the request was accepted, and so will be handled.
    pub(crate) fn accept(&self) {
        self.schedule.accepted[self.key].fetch_add(1, Ordering::AcqRel);
    }
}

impl Drop for ReservedKey<'_> {
    fn drop(&mut self) {
        if self.schedule.remaining_of(self.key) > 0 {
            self.schedule.free.lock().push_back(self.key);
        }
    }
}
