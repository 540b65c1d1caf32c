//! An entry as a handler receives it, with the ticket by which its consumer finds it again.

use std::{ops::Deref, sync::Arc};

use crate::{EntryId, Record};

/// An entry for a consumer to handle. It dereferences to its [`Record`]. Acknowledge it, or report its
/// failure, to the [`Consumer`](crate::Consumer) that returned it.
#[derive(Clone, Debug)]
#[must_use = "a delivery that is not acknowledged is repeated"]
pub struct Delivery {
    pub(crate) record: Record,
    pub(crate) id: EntryId,
    pub(crate) attempt: u32,
    pub(crate) postponements: u32,
    pub(crate) ticket: Ticket,
    /// Shared by the deliveries of a batch. When all of them are dropped, no outcome can come any more.
    pub(crate) _liveness: Arc<()>,
}

/// Identifies a delivery: a slot in the consumer's table of entries in flight, and how often that slot was
/// used. So the ticket of a delivery that has timed out does not match a later one in its slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Ticket {
    pub(crate) slot: u32,
    pub(crate) generation: u32,
}

impl Delivery {
    /// The record that was appended.
    #[must_use]
    pub fn record(&self) -> &Record {
        &self.record
    }

    /// Its id in the stream, the same for each delivery.
    #[must_use]
    pub fn id(&self) -> EntryId {
        self.id
    }

    /// The number of this attempt, from 1. It continues across restarts. A consumer that crashed after it had
    /// fetched the entry counts as an attempt, and a [postponed](crate::Consumer::retry_after) attempt does
    /// not. After an [orderly stop](crate::Consumer::close) has interrupted its handler, it is at least 2, but
    /// further stops do not raise it.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.attempt
    }

    /// How often this consumer has [postponed](crate::Consumer::retry_after) the entry, so that a handler can
    /// give up. The count is kept in memory, and restarts at 0 in another consumer. For a limit that survives
    /// restarts, use [`Record::with_max_age`].
    #[must_use]
    pub fn postponements(&self) -> u32 {
        self.postponements
    }
}

impl Deref for Delivery {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.record
    }
}
