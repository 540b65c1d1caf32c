//! Stops the workers for a moment: while the gate is closed to read the board, no worker reports to it.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use leaderboard::Score;
use parking_lot::Mutex;
use tokio::sync::Notify;

/// A gate for workers. Passing it costs a worker two writes to its own memory.
pub(crate) struct Gate {
    is_closed: AtomicBool,
    opened: Notify,
    pub(crate) workers: Box<[WorkerState]>,
}

/// The state of one worker, on cache lines of its own.
#[derive(Default)]
#[repr(align(128))]
pub(crate) struct WorkerState {
    is_inside: AtomicBool,
    /// Updates that are on the board.
    pub(crate) updates: AtomicU64,
    /// Updates whose report has failed, so they may or may not be on the board.
    pub(crate) unconfirmed: Mutex<Vec<Score>>,
}

/// The worker is inside the gate until this is dropped.
pub(crate) struct GatePass<'a>(&'a WorkerState);

/// The gate stays closed, and no worker is inside, until this is dropped.
pub(crate) struct ClosedGate<'a>(&'a Gate);

impl Gate {
    pub(crate) fn new(worker_count: usize) -> Self {
        let workers = (0..worker_count).map(|_| WorkerState::default()).collect();
        Self {
            is_closed: AtomicBool::new(false),
            opened: Notify::new(),
            workers,
        }
    }

    /// Waits while the gate is closed. Cancel safe.
    #[inline]
    pub(crate) async fn enter(&self, worker: usize) -> GatePass<'_> {
        let state = &self.workers[worker];
        loop {
            // The worker sets `is_inside` and then reads `is_closed`; `close` does the reverse. So at least
            // one of them sees the flag of the other.
            state.is_inside.store(true, Ordering::SeqCst);
            let pass = GatePass(state);

            if !self.is_closed.load(Ordering::SeqCst) {
                return pass;
            }

            drop(pass);
            // Create the future before the second check, so that an opening in between is not missed.
            let opened = self.opened.notified();

            if self.is_closed.load(Ordering::SeqCst) {
                opened.await;
            }
        }
    }

    /// Closes the gate, and waits until no worker is inside. The gate opens again when the result is dropped.
    pub(crate) async fn close(&self) -> ClosedGate<'_> {
        self.is_closed.store(true, Ordering::SeqCst);
        // The guard exists before the wait, so that a dropped call opens the gate again.
        let closed = ClosedGate(self);

        while self.has_worker_inside() {
            // The workers need the CPU, and their connections need this runtime.
            std::thread::yield_now();
            tokio::task::yield_now().await;
        }

        closed
    }

    fn has_worker_inside(&self) -> bool {
        self.workers
            .iter()
            .any(|state| state.is_inside.load(Ordering::SeqCst))
    }

    /// Whether all updates are on the board.
    pub(crate) fn is_all_confirmed(&self) -> bool {
        self.workers
            .iter()
            .all(|state| state.unconfirmed.lock().is_empty())
    }

    pub(crate) fn updates(&self) -> u64 {
        self.workers
            .iter()
            .map(|state| state.updates.load(Ordering::Relaxed))
            .sum()
    }
}

impl Drop for GatePass<'_> {
    fn drop(&mut self) {
        self.0.is_inside.store(false, Ordering::SeqCst);
    }
}

impl Drop for ClosedGate<'_> {
    fn drop(&mut self) {
        self.0.is_closed.store(false, Ordering::SeqCst);
        self.0.opened.notify_waiters();
    }
}
