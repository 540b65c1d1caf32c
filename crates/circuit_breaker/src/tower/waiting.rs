//! Wakes the callers that wait for a service when its circuit opens.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicU64, Ordering},
    task::Waker,
};

use parking_lot::Mutex;

/// Callers that wait for a service to become ready, and have to be woken when its circuit opens. Each has one
/// entry.
#[derive(Debug, Default)]
pub(crate) struct ReadinessWaiters {
    wakers: Mutex<HashMap<u64, Waker>>,
}

impl ReadinessWaiters {
    /// A unique id for a caller.
    pub(super) fn new_id() -> u64 {
        static NEXT: AtomicU64 = AtomicU64::new(0);
        NEXT.fetch_add(1, Ordering::Relaxed)
    }

    pub(super) fn register(&self, waiter_id: u64, waker: &Waker) {
        self.wakers.lock().insert(waiter_id, waker.clone());
    }

    pub(super) fn unregister(&self, waiter_id: u64) {
        self.wakers.lock().remove(&waiter_id);
    }

    /// Wakes all callers, because the circuit has opened.
    pub(crate) fn wake_all(&self) {
        // Called without the lock, because a waker may run the woken task.
        let wakers = std::mem::take(&mut *self.wakers.lock());
        for waker in wakers.into_values() {
            waker.wake();
        }
    }
}
