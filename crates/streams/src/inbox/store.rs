//! The contract of the stores of an inbox.
//!
//! A *claim* is the right of one inbox, its *owner*, to handle a message. It ends after its *lease*, unless the
//! owner renews it.

use std::{fmt, time::Duration};

use backends::{Error, ErrorKind, Result};

use super::Id;

/// The longest retention or lease: about a century. Every store can add it to its time.
pub(super) const MAX_DURATION: Duration = Duration::from_secs(36_500 * 86_400);

/// Remembers exactly which messages have been handled.
///
/// A store that several inboxes use at the same time also implements [`claim`](Self::claim),
/// [`complete`](Self::complete) and [`release`](Self::release). The module `conformance` checks such a store.
pub trait InboxStore: fmt::Debug + Send + Sync + 'static {
    /// Whether the message was handled. Cancel safe.
    ///
    /// # Errors
    ///
    /// If the store cannot be read.
    fn contains(&self, id: Id) -> impl Future<Output = Result<bool>> + Send;

    /// Rejects an id that [`insert`](Self::insert) would reject. An [`Inbox`](super::Inbox) calls this before the
    /// handler, so that such a message takes no effect. The default accepts every id.
    ///
    /// # Errors
    ///
    /// If the store cannot hold the id.
    fn validate_id(&self, id: Id) -> Result<()> {
        let _ = id;
        Ok(())
    }

    /// Marks a message as handled. If this writes the message's effect in the same transaction, no message takes
    /// effect twice, no matter when the process crashes.
    ///
    /// # Errors
    ///
    /// If the message cannot be stored.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have stored it.
    fn insert(&self, id: Id) -> impl Future<Output = Result<()>> + Send;

    /// Calls `visit` with every handled message, in the order of handling if it is known.
    ///
    /// # Errors
    ///
    /// If the store cannot be read.
    fn each(&self, visit: &mut (dyn FnMut(Id) + Send)) -> impl Future<Output = Result<()>> + Send;

    /// Claims a message for `owner` until `lease` has passed, in one atomic step, unless it is handled or
    /// another owner has a claim. A repeated call renews the claim. The default stores no claims, and asks
    /// [`contains`](Self::contains).
    ///
    /// # Errors
    ///
    /// If the store cannot be read or written.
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

    /// Marks a message as handled and releases its claim, whoever holds it. In a store with claims, calling this
    /// again succeeds. The default calls [`insert`](Self::insert).
    ///
    /// # Errors
    ///
    /// If the message cannot be stored.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have stored it.
    fn complete(&self, id: Id) -> impl Future<Output = Result<()>> + Send {
        self.insert(id)
    }

    /// Releases the claim on a message if `owner` holds it. The default does nothing.
    ///
    /// # Errors
    ///
    /// If the store cannot be written.
    ///
    /// # Cancel safety
    ///
    /// A dropped call may have released the claim.
    fn release(&self, id: Id, owner: u64) -> impl Future<Output = Result<()>> + Send {
        let _ = (id, owner);
        async { Ok(()) }
    }

    /// Waits for `duration` on the clock by which this store's claims expire. An inbox calls this between renewals
    /// and retries. The default uses Tokio's timer. Cancel safe.
    fn pause(&self, duration: Duration) -> impl Future<Output = ()> + Send {
        tokio::time::sleep(duration)
    }

    /// Checks that the store works. The default looks up a message. Cancel safe.
    ///
    /// # Errors
    ///
    /// If the store cannot be read, or fails to forget old messages.
    fn health(&self) -> impl Future<Output = Result<()>> + Send {
        async { self.contains(Id::default()).await.map(drop) }
    }
}

/// The result of [`InboxStore::claim`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Claim {
    /// The message is new, and the caller now holds its claim.
    Acquired,
    /// The message is new. The store has no claims, so another inbox may handle it at the same time.
    Unguarded,
    /// Another owner has the claim.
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
