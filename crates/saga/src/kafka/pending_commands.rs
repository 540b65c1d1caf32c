//! Matches responses to the callers that wait for them.
//!
//! A caller registers before it writes its command to the topic, and gets a number for it. The thread
//! that reads the topic applies the command, and sends the response to the caller with that number.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::sagas::Response;

#[derive(Default)]
pub(super) struct PendingCommands {
    /// The number for the next command.
    next_number: AtomicU64,
    /// By the number of the command.
    callers: Mutex<HashMap<u64, oneshot::Sender<Response>>>,
    had_waiters_at_end: AtomicBool,
}

/// The registration of a caller. Dropping it removes the registration.
pub(super) struct PendingCommand<'a> {
    pending: &'a PendingCommands,
    pub(super) number: u64,
    pub(super) response: oneshot::Receiver<Response>,
}

impl PendingCommands {
    /// Registers a caller, and gives it the number for its command.
    pub(super) fn register(&self) -> PendingCommand<'_> {
        let (sender, response) = oneshot::channel();
        let number = self.next_number.fetch_add(1, Ordering::Relaxed);
        self.callers.lock().insert(number, sender);

        PendingCommand {
            pending: self,
            number,
            response,
        }
    }

    /// Sends the response to the caller of this command, if it still waits.
    pub(super) fn respond(&self, number: u64, response: Response) {
        if let Some(caller) = self.callers.lock().remove(&number) {
            // The caller may have been dropped.
            let _ = caller.send(response);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.callers.lock().is_empty()
    }

    /// Returns whether callers were still waiting when `end` was called.
    pub(super) fn had_waiters_at_end(&self) -> bool {
        self.had_waiters_at_end.load(Ordering::Relaxed)
    }

    /// Wakes all callers without a response. The reading thread calls this when it ends.
    pub(super) fn end(&self) {
        let mut callers = self.callers.lock();
        self.had_waiters_at_end
            .store(!callers.is_empty(), Ordering::Relaxed);
        // Dropping a sender wakes its caller with an error.
        callers.clear();
    }
}

impl Drop for PendingCommand<'_> {
    fn drop(&mut self) {
        self.pending.callers.lock().remove(&self.number);
    }
}
