//! The journal of a [`DeliveryQueue`]: the changes that a durable queue has to store.

use std::mem;

use clock::Time;

use super::{DeliveryQueue, Entry, Progress};
use crate::notification::Channel;

/// A change to store. `id` is that of a notification.
#[cfg_attr(
    not(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres")),
    allow(dead_code, reason = "only durable queues read it")
)]
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// The queue has created or rewritten a whole notification by itself.
    Stored(Box<Entry>),
    /// The notification has made progress.
    Updated { id: u64, progress: Progress },
    /// The notification has ended, and its status is remembered.
    Completed { id: u64, progress: Progress },
    /// The status of an ended notification is no longer remembered.
    Forgotten { id: u64 },
    /// The notification has ended, and its status is not remembered.
    Removed { id: u64 },
    /// A message was given up at this time, for this reason.
    DeadLetterAdded {
        id: u64,
        channel: Channel,
        at: Time,
        reason: Box<str>,
    },
    /// A dead letter is sent again, or was discarded.
    DeadLetterRemoved { id: u64, channel: Channel },
}

impl DeliveryQueue {
    /// Returns the changes since the last call, in the order in which they happened.
    pub(crate) fn take_changes(&mut self) -> Vec<Change> {
        self.journal.as_mut().map(mem::take).unwrap_or_default()
    }

    /// Adds a change. It is only built if the queue has a journal.
    pub(super) fn journal_change(&mut self, change: impl FnOnce() -> Change) {
        if let Some(journal) = &mut self.journal {
            journal.push(change());
        }
    }

    /// Adds the progress of the entry in `slot`, as its next version. The version keeps a late write from
    /// undoing a newer one.
    pub(super) fn journal_progress(&mut self, slot: u32) {
        if let Some(journal) = &mut self.journal {
            let entry = &mut self.entries[slot as usize];
            entry.version += 1;
            journal.push(Change::Updated {
                id: entry.id,
                progress: entry.progress(),
            });
        }
    }

    /// Adds the whole entry in `slot`, as its next version.
    pub(super) fn journal_entry(&mut self, slot: u32) {
        if let Some(journal) = &mut self.journal {
            let entry = &mut self.entries[slot as usize];
            entry.version += 1;
            journal.push(Change::Stored(Box::new(entry.clone())));
        }
    }
}
