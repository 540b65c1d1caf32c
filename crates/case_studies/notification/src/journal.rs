//! The contract of a *journal*, which stores the changes of a durable queue on disk or on a server.

use std::{future::pending, time::Duration};

use backends::{Error, Result};
use clock::Time;

use crate::{
    delivery_queue::{Change, Delivery, Entry},
    notification::Channel,
    provider::BoxFuture,
    queue::{Receipt, Settings},
};

/// The pause before a failed write is tried again.
pub(crate) const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Stores the changes of a queue.
///
/// `op` is the name of the operation, for errors.
///
/// `store` and `replace` begin at once, under the lock of the queue. So a journal that writes in the order
/// of the calls writes in the order in which things happened. The future completes when the changes are
/// stored.
pub(crate) trait Journal: Send + Sync + 'static {
    fn backend(&self) -> &'static str;

    /// Stores new notifications, except those whose keys are known. Returns all of them with their receipts.
    fn insert(&self, entries: Vec<NewEntry>, now: Time, settings: &Settings) -> PendingWrite<Inserted>;

    /// See [`Queue::fingerprints`](crate::Queue::fingerprints).
    fn fingerprints<'a>(
        &'a self,
        keys: &'a [Box<str>],
        now: Time,
        settings: Settings,
    ) -> BoxFuture<'a, Result<Vec<Option<u64>>>>;

    /// Stores changes. The future does not complete as long as another attempt may succeed.
    fn store(&self, op: &'static str, changes: Vec<Change>) -> PendingWrite<()>;

    /// Stores `changes`, and then `entry` instead of the one with its id.
    fn replace(&self, changes: Vec<Change>, entry: Entry) -> PendingWrite<()>;

    /// See [`Queue::get_or_insert`](crate::Queue::get_or_insert).
    fn get_or_insert<'a>(&'a self, name: &'a str, new: &'a [u8]) -> BoxFuture<'a, Result<Box<[u8]>>>;

    /// See [`Queue::set`](crate::Queue::set).
    fn set<'a>(&'a self, name: &'a str, value: &'a [u8]) -> BoxFuture<'a, Result<()>>;

    /// Fails if another process owns the queue.
    fn check_ownership(&self, _op: &'static str) -> Result<()> {
        Ok(())
    }

    /// Fails if another process owns the queue, or if nothing can be written now.
    fn check_writable(&self, _op: &'static str) -> Result<()> {
        Ok(())
    }

    /// Completes when nothing can be written, which may be temporary.
    fn failure(&self, _op: &'static str) -> BoxFuture<'_, Error> {
        Box::pin(pending())
    }

    /// Whether the lease of this process is certain to be valid, so that no other one can own the queue.
    fn has_valid_lease(&self) -> bool {
        true
    }
}

/// Completes when something is stored.
pub(crate) type PendingWrite<T> = BoxFuture<'static, Result<T>>;

/// New entries, and the receipt of each.
pub(crate) struct Inserted {
    pub(crate) entries: Vec<NewEntry>,
    pub(crate) receipts: Vec<Receipt>,
}

/// A notification that is about to be stored.
#[derive(Debug)]
pub(crate) struct NewEntry {
    pub(crate) entry: Entry,
    pub(crate) idempotency_key: Option<Box<str>>,
    pub(crate) fingerprint: Option<u64>,
}

#[derive(Debug)]
pub(crate) struct StoredDeadLetter {
    pub(crate) id: u64,
    pub(crate) channel: Channel,
    pub(crate) at: Time,
    pub(crate) reason: Box<str>,
}

/// What earlier processes have stored.
#[derive(Debug, Default)]
pub(crate) struct StoredQueue {
    /// The last id that was assigned.
    pub(crate) last_id: u64,
    /// The notifications that were in progress, ordered by when they are due.
    pub(crate) entries: Vec<Entry>,
    pub(crate) dead_letters: Vec<StoredDeadLetter>,
    /// The last states of notifications that have ended, the oldest first.
    ///
    /// Each has its id, and a `Delivery` for each channel.
    pub(crate) ended: Vec<(u64, [Delivery; 3])>,
}
