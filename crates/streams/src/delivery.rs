use std::{ops::Deref, sync::Arc};

use crate::{Place, Record};

/// An entry for a consumer to handle. It dereferences to its [`Record`]. Acknowledge it, or report its
/// failure, to the [`Consumer`](crate::Consumer) that returned it.
#[derive(Clone, Debug)]
#[must_use = "a delivery that is not acknowledged is repeated"]
pub struct Delivery {
    pub(crate) record: Record,
    pub(crate) place: Place,
    pub(crate) attempt: u32,
    pub(crate) ticket: Ticket,
    /// Shared by the deliveries of a batch. When all of them are dropped, no answer can come any more.
    pub(crate) _handler: Arc<()>,
}

/// Identifies a delivery: a slot, and how often the slot was used.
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

    /// Its place in the stream, the same for each delivery.
    #[must_use]
    pub fn place(&self) -> Place {
        self.place
    }

    /// The number of this attempt, from 1. It continues across restarts. A consumer that crashed after it had
    /// fetched the entry counts as an attempt, and a [postponed](crate::Consumer::retry_after) attempt does
    /// not.
    #[must_use]
    pub fn attempt(&self) -> u32 {
        self.attempt
    }
}

impl Deref for Delivery {
    type Target = Record;

    fn deref(&self) -> &Record {
        &self.record
    }
}
