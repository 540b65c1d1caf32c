//! Tells tasks apart, for the search for deadlocks in `waits.rs`.

use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::atomic::{AtomicUsize, Ordering},
    task::Waker,
    thread::{self, ThreadId},
};

/// The number of counters in [`RunnerCounts`].
const SLOTS: usize = 256;

/// What polls a future: a task of Tokio, or else a thread, as in `block_on`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Runner {
    Task(tokio::task::Id),
    Thread(ThreadId),
}

impl Runner {
    pub(super) fn current() -> Self {
        tokio::task::try_id().map_or_else(|| Self::Thread(thread::current().id()), Self::Task)
    }

    pub(super) fn slot(self) -> Slot {
        let hash = BuildHasherDefault::<DefaultHasher>::default().hash_one(self);
        Slot(hash as usize % SLOTS)
    }
}

/// Code that is woken as a whole. A runner can have several, such as the futures in a `FuturesUnordered`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Task {
    pub(super) runner: Runner,
    /// The address of the waker, which a call such as `try_next` does not have.
    waker: Option<usize>,
}

impl Task {
    pub(super) fn current(waker: Option<&Waker>) -> Self {
        Self {
            runner: Runner::current(),
            waker: waker.map(|waker| waker.data().addr()),
        }
    }

    pub(super) fn is_same(self, other: Self) -> bool {
        let have_other_wakers = self.waker.zip(other.waker).is_some_and(|(a, b)| a != b);
        self.runner == other.runner && !have_other_wakers
    }
}

/// The position of a runner in [`RunnerCounts`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Slot(usize);

/// A count for each runner, which is read without a lock. Runners can share a counter, so only zero is exact.
#[derive(Debug)]
pub(super) struct RunnerCounts([AtomicUsize; SLOTS]);

// A runner asks only for what it has counted itself, so no ordering is needed.
impl RunnerCounts {
    pub(super) const fn new() -> Self {
        Self([const { AtomicUsize::new(0) }; SLOTS])
    }

    pub(super) fn increment(&self, slot: Slot) {
        self.0[slot.0].fetch_add(1, Ordering::Relaxed);
    }

    pub(super) fn decrement(&self, slot: Slot) {
        self.0[slot.0].fetch_sub(1, Ordering::Relaxed);
    }

    pub(super) fn is_zero(&self, slot: Slot) -> bool {
        self.0[slot.0].load(Ordering::Relaxed) == 0
    }
}
