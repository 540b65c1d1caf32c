//! Callers that wait for the answers to their commands.

use std::{
    collections::HashMap,
    sync::atomic::{AtomicBool, AtomicU64, Ordering},
};

use parking_lot::Mutex;
use tokio::sync::oneshot;

use super::sagas::Answer;

#[derive(Default)]
pub(super) struct PendingCommands {
    last: AtomicU64,
    /// By the number of the command.
    callers: Mutex<HashMap<u64, oneshot::Sender<Answer>>>,
    was_cut: AtomicBool,
}

/// A caller that waits until it is dropped.
pub(super) struct PendingCommand<'a> {
    waiting: &'a PendingCommands,
    pub(super) number: u64,
    pub(super) answer: oneshot::Receiver<Answer>,
}

impl PendingCommands {
    pub(super) fn enter(&self) -> PendingCommand<'_> {
        let (sender, answer) = oneshot::channel();
        let number = self.last.fetch_add(1, Ordering::Relaxed);
        self.callers.lock().insert(number, sender);

        PendingCommand {
            waiting: self,
            number,
            answer,
        }
    }

    pub(super) fn answer(&self, number: u64, answer: Answer) {
        if let Some(caller) = self.callers.lock().remove(&number) {
            // The caller may have been dropped.
            let _ = caller.send(answer);
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.callers.lock().is_empty()
    }

    /// Returns whether callers were still waiting at the end.
    pub(super) fn was_cut(&self) -> bool {
        self.was_cut.load(Ordering::Relaxed)
    }

    /// Wakes all callers without an answer.
    pub(super) fn end(&self) {
        let mut callers = self.callers.lock();
        self.was_cut.store(!callers.is_empty(), Ordering::Relaxed);
        callers.clear();
    }
}

impl Drop for PendingCommand<'_> {
    fn drop(&mut self) {
        self.waiting.callers.lock().remove(&self.number);
    }
}
