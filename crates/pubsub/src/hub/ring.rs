//! A ring of messages shared by many readers. Each reader has its own position; new messages replace the
//! oldest.
//!
//! The ring has two parts with a lock each, so that publishers do not wait while readers clone and free
//! messages. Publishers add to the [`Inbox`], and readers read from the [`Backlog`]. Whoever needs the
//! backlog to be up to date first *collects* the inbox into it. The lock of the backlog is always taken
//! first.

use std::{mem, task::Waker};

use parking_lot::Mutex;

use super::{Read, wake_all};
use crate::{Cause, Event, Message};

mod backlog;
mod inbox;

use backlog::Backlog;
use inbox::Inbox;

/// The publisher collects the inbox itself once that holds this many messages. A stalled reader therefore
/// slows down only one call in so many.
const MAX_INBOX_LEN: usize = 256;

#[derive(Debug)]
pub(super) struct Ring {
    inbox: CacheAligned<Mutex<Inbox>>,
    backlog: Mutex<Backlog>,
}

/// Keeps a value in cache lines of its own, so that threads that write to its neighbours do not slow down its
/// users.
#[derive(Debug)]
#[repr(align(64))]
struct CacheAligned<T>(T);

impl Ring {
    pub(super) fn new(capacity: usize) -> Self {
        Self {
            inbox: CacheAligned(Mutex::default()),
            backlog: Mutex::new(Backlog::new(capacity)),
        }
    }

    /// Adds a message, and moves the wakers of the waiting readers to `wakers`.
    pub(super) fn push(&self, message: Message, wakers: &mut Vec<Waker>) {
        // A message that needs an acknowledgement is collected at once. It may replace an unread one, which
        // the backlog then acknowledges, and that must not wait for the next read.
        let needs_ack = message.needs_ack();

        let mut inbox = self.inbox().lock();
        if inbox.is_closed {
            return;
        }

        inbox.messages.push(message);
        inbox.take_wakers(wakers);
        let is_full = inbox.messages.len() >= MAX_INBOX_LEN;
        drop(inbox);

        if is_full || needs_ack {
            // Only the collecting is needed.
            self.with_collected(|_| {});
        }
    }

    /// Puts the next events of `reader` into `events`, in reverse order, so that the caller can pop them. If
    /// there are none, registers the waker.
    pub(super) fn read(&self, reader: usize, events: &mut Vec<Event>, waker: Option<&Waker>) -> Read {
        let mut backlog = self.backlog.lock();

        // Leave the inbox to the publishers if it cannot change the result: the reader gets a full batch
        // anyway, and the messages in the inbox would replace none in the backlog.
        let could_overflow = backlog.free_capacity() < MAX_INBOX_LEN;
        if !could_overflow && backlog.has_full_batch(reader) {
            return Read::Events(backlog.read(reader, events));
        }

        let mut inbox = self.inbox().lock();
        if inbox.messages.is_empty() && !backlog.has_events(reader) {
            if inbox.is_closed {
                return Read::End;
            }

            if let Some(waker) = waker {
                inbox.register(reader, waker, backlog.registration(reader));
            }
            return Read::Nothing;
        }

        // Collecting has two steps, so that the inbox is locked only for the swap.
        backlog.swap_in(&mut inbox.messages);
        drop(inbox);
        // `replaced` has the old messages that the new ones have pushed out of the backlog.
        let replaced = backlog.append_swapped();
        let stats = backlog.read(reader, events);

        // Free the replaced messages without the lock.
        drop(backlog);
        drop(replaced);
        Read::Events(stats)
    }

    /// Reports that messages may be missing at this point.
    pub(super) fn gap(&self, cause: Cause) {
        self.with_collected(|backlog| backlog.add_gap(cause));
        self.wake_readers();
    }

    /// Ends the readers, after they have received the queued messages.
    pub(super) fn close(&self) {
        self.inbox().lock().is_closed = true;
        self.wake_readers();
    }

    /// Adds a reader, which starts with the next message, and returns its number.
    pub(super) fn add_reader(&self) -> usize {
        // Collecting first puts all earlier messages before the position of the new reader.
        self.with_collected(Backlog::add_reader)
    }

    /// Removes a reader and returns how many are left.
    pub(super) fn remove_reader(&self, reader: usize) -> usize {
        self.with_collected(|backlog| {
            let remaining = backlog.remove_reader(reader);

            let mut inbox = self.inbox().lock();
            inbox.unregister(reader, backlog.registration(reader));
            // Without readers, `push` discards further messages.
            inbox.is_closed |= remaining == 0;
            remaining
        })
    }

    /// Frees all messages. There must be no readers left.
    pub(super) fn clear(&self) {
        let backlog = mem::take(&mut *self.backlog.lock());
        let messages = mem::take(&mut self.inbox().lock().messages);
        // Free the messages without the locks.
        drop((backlog, messages));
    }

    /// Collects the inbox, and calls `action` with the backlog, which is now up to date.
    #[inline(never)]
    fn with_collected<T>(&self, action: impl FnOnce(&mut Backlog) -> T) -> T {
        let mut backlog = self.backlog.lock();
        backlog.swap_in(&mut self.inbox().lock().messages);
        let replaced = backlog.append_swapped();
        let result = action(&mut backlog);

        // Free the replaced messages without the lock.
        drop(backlog);
        drop(replaced);
        result
    }

    fn wake_readers(&self) {
        let mut wakers = Vec::new();
        self.inbox().lock().take_wakers(&mut wakers);
        wake_all(wakers);
    }

    fn inbox(&self) -> &Mutex<Inbox> {
        &self.inbox.0
    }
}
