//! The part of a ring that publishers use: the newest messages, and the readers that wait for one.

use std::task::Waker;

use crate::Message;

/// With its lock, this fits into one cache line.
#[derive(Debug, Default)]
pub(super) struct Inbox {
    /// The messages that no reader has collected yet, oldest first.
    pub(super) messages: Vec<Message>,
    /// Whether new messages are refused.
    pub(super) is_closed: bool,
    /// The number and the waker of each waiting reader.
    waiting: Vec<(usize, Waker)>,
    /// Counts how often `waiting` was emptied. It may wrap around.
    generation: u32,
}

/// A reader's note of when it last registered a waker. If all readers were woken since, its waker is gone
/// from the list, which saves the search for it.
#[derive(Debug, Default)]
pub(super) struct Registration {
    generation: Option<u32>,
}

impl Inbox {
    /// Registers the waker of a reader, or replaces its earlier one.
    pub(super) fn register(&mut self, reader: usize, waker: &Waker, registration: &mut Registration) {
        if self.may_hold(registration)
            && let Some((_, earlier)) = self.waiting.iter_mut().find(|(number, _)| *number == reader)
        {
            earlier.clone_from(waker);
            return;
        }

        self.waiting.push((reader, waker.clone()));
        registration.generation = Some(self.generation);
    }

    /// Removes the waker of a reader, if it has one.
    pub(super) fn unregister(&mut self, reader: usize, registration: &Registration) {
        if self.may_hold(registration) {
            self.waiting.retain(|(number, _)| *number != reader);
        }
    }

    /// Moves the wakers of all waiting readers to `wakers`.
    #[inline]
    pub(super) fn take_wakers(&mut self, wakers: &mut Vec<Waker>) {
        if !self.waiting.is_empty() {
            wakers.extend(self.waiting.drain(..).map(|(_, waker)| waker));
            self.generation = self.generation.wrapping_add(1);
        }
    }

    /// Whether the waker of this registration may still be in `waiting`.
    fn may_hold(&self, registration: &Registration) -> bool {
        registration.generation == Some(self.generation)
    }
}
