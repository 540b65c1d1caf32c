//! The changes that queues store if they outlive their process.

use std::mem;

use clock::Time;

use super::{Delivery, DeliveryQueue, Entry};
use crate::notice::Channel;

/// A change to store. Changes are stored in the order in which they happened.
#[cfg_attr(
    not(any(feature = "disk", feature = "redis", feature = "kafka", feature = "postgres")),
    expect(dead_code, reason = "only queues that outlive the process read it")
)]
#[derive(Clone, Debug)]
pub(crate) enum Change {
    /// A notice that the queue has made or rewritten by itself, whole.
    Stored(Box<Entry>),
    Updated {
        id: u64,
        version: u32,
        at: Time,
        expires: Time,
        deliveries: [Delivery; 3],
    },
    /// Nothing is left to do for the notice, and its status is remembered.
    Completed {
        id: u64,
        version: u32,
        at: Time,
        expires: Time,
        deliveries: [Delivery; 3],
    },
    /// The status of an ended notice is no longer remembered.
    Forgotten {
        id: u64,
    },
    /// Nothing is left to do for the notice, and its status is not remembered.
    Removed {
        id: u64,
    },
    Died {
        id: u64,
        channel: Channel,
        at: Time,
        why: Box<str>,
    },
    Revived {
        id: u64,
        channel: Channel,
    },
}

impl DeliveryQueue {
    /// Returns the changes since the last call.
    pub(crate) fn changes(&mut self) -> Vec<Change> {
        self.journal.as_mut().map(mem::take).unwrap_or_default()
    }

    /// Adds a change, if they are stored.
    pub(super) fn record(&mut self, change: impl FnOnce() -> Change) {
        if let Some(journal) = &mut self.journal {
            journal.push(change());
        }
    }

    /// Adds the current state of a notice.
    pub(super) fn note(&mut self, slot: u32) {
        if let Some(journal) = &mut self.journal {
            let entry = &mut self.entries[slot as usize];
            entry.version += 1;

            let Entry {
                id,
                version,
                at,
                expires,
                deliveries,
                ..
            } = *entry;

            journal.push(Change::Updated {
                id,
                version,
                at,
                expires,
                deliveries,
            });
        }
    }
}
