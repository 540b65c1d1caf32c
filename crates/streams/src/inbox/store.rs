//! The contract of the stores of an inbox.
//!
//! A *claim* is the right of one inbox, its *owner*, to handle a message. It ends after its *lease*, unless the
//! owner renews it.

use std::{fmt, time::Duration};

use backends::{Error, ErrorKind, Result};

use super::Id;

/// The longest retention or lease: about a century. Every store can add it to its time.
pub(super) const MAX_DURATION: Duration = Duration::from_hours(36_500 * 24);

/// The storage of an [`Inbox`](super::Inbox): an exact record of which messages have been handled.
///
/// If several inboxes will use your store at the same time, also implement [`claim`](Self::claim),
/// [`complete`](Self::complete) and [`release`](Self::release). You can test such a store with the `conformance`
/// module.
pub trait InboxStore: fmt::Debug + Send + Sync + 'static {
    /// Returns whether the message has been handled. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read.
    fn contains(&self, id: Id) -> impl Future<Output = Result<bool>> + Send;

    /// Checks that [`insert`](Self::insert) would accept this id. An [`Inbox`](super::Inbox) calls this first, so
    /// that the handler does not run for a message that cannot be marked as handled. The default implementation
    /// accepts every id.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot hold the id.
    fn validate_id(&self, id: Id) -> Result<()> {
        let _ = id;
        Ok(())
    }

    /// Marks a message as handled. If your implementation writes the handler's changes in the same transaction, no
    /// message takes effect twice, no matter when the process crashes.
    ///
    /// # Errors
    ///
    /// Fails if the message id cannot be stored.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have marked the message as handled.
    fn insert(&self, id: Id) -> impl Future<Output = Result<()>> + Send;

    /// Calls `visit` with the id of every handled message. The ids come in the order in which the messages were
    /// handled, if the store records that order.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read.
    fn each(&self, visit: &mut (dyn FnMut(Id) + Send)) -> impl Future<Output = Result<()>> + Send;

    /// Atomically claims a message for `owner` for the duration of `lease`, unless it is already handled or claimed
    /// by another owner.
    ///
    /// Calling this again renews the claim. The default implementation stores no claims, and only calls
    /// [`contains`](Self::contains).
    ///
    /// If your claims expire by the time of day, store the lease with each. When you find a claim that has more time
    /// left than its lease, the clock was set back, so restart its lease.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read or written.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have stored the claim.
    fn claim(&self, id: Id, owner: u64, lease: Duration) -> impl Future<Output = Result<Claim>> + Send {
        let _ = (owner, lease);
        async move {
            let is_handled = self.contains(id).await?;
            Ok(if is_handled {
                Claim::Handled
            } else {
                Claim::Unguarded
            })
        }
    }

    /// Marks a message as handled and releases its claim, whoever holds it. If the store supports claims, this must
    /// be idempotent. The default implementation calls [`insert`](Self::insert).
    ///
    /// # Errors
    ///
    /// Fails if the message id cannot be stored.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have marked the message as handled.
    fn complete(&self, id: Id) -> impl Future<Output = Result<()>> + Send {
        self.insert(id)
    }

    /// Releases the claim on a message if `owner` holds it. The default implementation does nothing.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be written.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have released the claim.
    fn release(&self, id: Id, owner: u64) -> impl Future<Output = Result<()>> + Send {
        let _ = (id, owner);
        async { Ok(()) }
    }

    /// Sleeps for `duration`, on the same clock that this store uses to expire claims. An inbox calls this to wait
    /// between renewals of a claim, and between retries of `claim` or `complete`. The default implementation uses
    /// Tokio's timer. Cancel safe.
    fn pause(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        tokio::time::sleep(duration)
    }

    /// Checks that the store works. The default implementation tests this by looking up one message id. Cancel safe.
    ///
    /// # Errors
    ///
    /// Fails if the store cannot be read, or cannot delete expired message ids.
    fn health(&self) -> impl Future<Output = Result<()>> + Send {
        async { self.contains(Id::default()).await.map(drop) }
    }
}

/// The result of [`InboxStore::claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "another inbox may hold the claim, or have handled the message"]
pub enum Claim {
    /// The message is new, and the caller now holds its claim.
    Acquired,
    /// The message is new, but the store cannot lock it with a claim, so another inbox may handle the message at the
    /// same time.
    Unguarded,
    /// Another inbox has claimed the message.
    Busy,
    /// The message has already been handled.
    Handled,
}

impl Claim {
    /// Reads the reply of `claim.lua` or `inbox_claim1`.
    #[cfg(any(feature = "redis", feature = "postgres"))]
    pub(super) fn from_reply(reply: &str) -> Option<Self> {
        match reply {
            "acquired" => Some(Self::Acquired),
            "busy" => Some(Self::Busy),
            "handled" => Some(Self::Handled),
            _ => None,
        }
    }
}

/// Refuses a retention that would forget messages at once, and limits any other to `MAX_DURATION`.
pub(crate) fn check_retention(backend: &'static str, retention: Duration) -> Result<Duration> {
    if retention.is_zero() {
        let text = "the retention of an inbox must not be zero";
        return Err(Error::new(ErrorKind::Config, backend, "open", text));
    }
    Ok(retention.min(MAX_DURATION))
}

/// A retention or a lease in whole milliseconds, rounded up, and at least 1.
#[cfg(any(feature = "disk", feature = "redis", feature = "postgres"))]
pub(crate) fn millis(duration: Duration) -> i64 {
    let millis = duration.min(MAX_DURATION).as_nanos().div_ceil(1_000_000);
    i64::try_from(millis).unwrap_or(i64::MAX).max(1)
}
