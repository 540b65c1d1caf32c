//! The contract of a backend: [`Stream`] for the stream, and [`Member`] for each consumer.

use std::{fmt, pin::Pin, sync::Arc, time::Duration};

use backends::{Error, ErrorKind, Result};
use clock::{Clock as _, Time, WallClock};

use crate::{Attempts, Group, Place, Record, groups::unsupported};

/// A boxed future, as the methods of object-safe traits return it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

backends::contract! {
    /// A stream: records that are kept until all consumer groups have handled them.
    ///
    /// # Contract
    ///
    /// Each record is delivered to every group, including groups that join later, and kept until they have
    /// handled it. A stream is divided into partitions. One member of a group owns a partition at a time.
    /// Records of one key are in one partition, in the order in which they were appended. Implementors run
    /// the cases of `streams::conformance` (feature `conformance`).
    pub trait Stream: fmt::Debug + Send + Sync {
        /// Properties that differ between backends.
        fn capability(&self) -> Capability;

        /// Its name on the backend.
        fn name(&self) -> &str;

        /// Appends records in their order, and returns the receipt of each once the backend has stored them.
        ///
        /// # Errors
        ///
        /// For each record: `Closed` after [`close`](Self::close), `Overloaded` if there is no room,
        /// otherwise the errors of the connection. After an [`Ambiguous`](crate::Retry::Ambiguous) error the
        /// record may have been appended. If you append it again, use an [`Inbox`](crate::Inbox) where it is
        /// handled.
        ///
        /// # Cancel safety
        ///
        /// A dropped call may have appended any number of the records.
        fn append(&self, records: Vec<Record>) -> impl Future<Output = Vec<Result<Place>>> + Send;

        /// Appends one record, and returns its place once the backend has stored it.
        ///
        /// # Errors
        ///
        /// The errors of [`append`](Self::append).
        ///
        /// # Cancel safety
        ///
        /// A dropped call may have appended the record.
        fn append_one(&self, record: Record) -> impl Future<Output = Result<Place>> + Send {
            async move { only(self.append(vec![record]).await, self.capability().backend) }
        }

        /// Adds a member to a group. A new group is created, and starts with the oldest record. A
        /// [`Consumer`](crate::Consumer) calls this.
        ///
        /// # Errors
        ///
        /// `Closed` after [`close`](Self::close), otherwise the errors of the connection.
        ///
        /// # Cancel safety
        ///
        /// A dropped call may leave a member, which is removed when its lease ends.
        fn join(&self, group: &str, lease: Duration) -> impl Future<Output = Result<Box<dyn Member>>> + Send;

        /// How many records the group has not handled, including those that its members hold. Cancel safe.
        ///
        /// # Errors
        ///
        /// The errors of [`health`](Self::health).
        fn waiting(&self, group: &str) -> impl Future<Output = Result<u64>> + Send;

        /// All groups, sorted by name. Cancel safe.
        ///
        /// A group keeps the records that it has not handled, even if it has no consumers. The default
        /// implementation returns `Unsupported`.
        ///
        /// # Errors
        ///
        /// The errors of [`health`](Self::health).
        fn groups(&self) -> impl Future<Output = Result<Vec<Group>>> + Send {
            async { Err(unsupported(self.capability().backend, "groups")) }
        }

        /// Removes a group, with the records that were kept for it alone, and returns whether it existed. The
        /// default implementation returns `Unsupported`.
        ///
        /// # Errors
        ///
        /// `Conflict` while it has consumers, otherwise the errors of the connection.
        ///
        /// # Cancel safety
        ///
        /// A dropped call may have removed the group, or a part of it. Call it again.
        fn remove_group(&self, name: &str) -> impl Future<Output = Result<bool>> + Send {
            let _ = name;
            async { Err(unsupported(self.capability().backend, "remove_group")) }
        }

        /// Checks whether the backend can serve requests. Cancel safe.
        ///
        /// # Errors
        ///
        /// If it cannot, or soon will not: `Overloaded` names a group without consumers for which too many
        /// records are kept.
        fn health(&self) -> impl Future<Output = Result<()>> + Send;

        /// Closes the stream: later calls return `Closed`, also those of its members. Closing twice is not an
        /// error. Cancel safe.
        ///
        /// # Errors
        ///
        /// If calls in progress could not be completed.
        fn close(&self) -> impl Future<Output = Result<()>> + Send;
    }
}

/// The object-safe twin of [`Stream`], for a backend that is chosen at run time. Every `Stream` implements
/// it, and an `Arc<dyn DynStream>` is a `Stream` again.
///
/// Both have the same methods, and importing both makes calls ambiguous. Import `Stream` alone and write
/// `Arc<dyn streams::DynStream>`.
pub trait DynStream: fmt::Debug + Send + Sync {
    Stream!(declared);
}

impl<S: Stream> DynStream for S {
    Stream!(boxed);
}

impl Stream for Arc<dyn DynStream + '_> {
    Stream!(forwarded);
}

/// A member of a group on its backend. A single task calls it. All calls are cancel safe unless stated
/// otherwise.
pub trait Member: fmt::Debug + Send + 'static {
    /// Renews the lease, and gives up the partitions `given_up`, of which the member holds no entries any
    /// more. Returns the partitions that it owns now. Must be called several times within a lease.
    fn beat<'a>(&'a mut self, given_up: &'a [u32]) -> BoxFuture<'a, Result<Hold>>;

    /// Stores acknowledgements and fetches the next entries. Of a new partition, entries that its previous
    /// owner has left come first. After an error, the same call is repeated.
    ///
    /// Not cancel safe: fetched entries would be lost until the member ends.
    fn exchange<'a>(&'a mut self, ask: &'a Ask) -> BoxFuture<'a, Result<Fetched>>;

    /// Returns when there may be new entries since the last exchange began.
    fn wait(&mut self) -> BoxFuture<'_, ()>;

    /// Ends the membership. Entries that are not acknowledged go to the other members. As after giving up a
    /// partition, those without saved attempts count as never delivered.
    fn leave(&mut self) -> BoxFuture<'_, Result<()>>;

    /// Replaces the attempts of entries, which are kept until the entries are acknowledged. The next exchange
    /// stores them, or the call that gives up their partition. Entries of partitions that the member does not
    /// own are ignored.
    ///
    /// The default implementation stores nothing. The next owner then knows only [`Entry::tries`], and keeps
    /// no pause.
    fn save_attempts(&mut self, attempts: &[(Place, Attempts)]) {
        let _ = attempts;
    }

    /// The saved attempts of an entry that the last exchange returned. Only entries whose
    /// [`tries`](Entry::tries) are not 0 are looked up.
    fn attempts(&self, place: Place) -> Option<Attempts> {
        let _ = place;
        None
    }

    /// The time by a clock that all members of the group share. By default it is the time of day.
    fn now(&self) -> Time {
        WallClock.now()
    }
}

/// The partitions of a member.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Hold {
    /// All partitions that it owns.
    pub partitions: Vec<u32>,
    /// Those among them that other members should have. They are to be given up once the member holds no
    /// entries of them.
    pub leaving: Vec<u32>,
}

/// A request of a member to its backend.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ask {
    /// Entries that were handled.
    pub done: Vec<Place>,
    /// Entries that are about to be delivered again, each with the number of the attempt.
    pub again: Vec<(Place, u32)>,
    /// Maximum number of entries to return.
    pub room: usize,
    /// Partitions of which no entries may be returned.
    pub leaving: Vec<u32>,
    /// Acknowledgements must be stored when the call returns, even if that costs extra.
    pub flush: bool,
}

/// The answer to an [`Ask`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Fetched {
    /// The entries. Those of a partition are in order.
    pub entries: Vec<Entry>,
    /// Unhandled entries that were deleted.
    pub lost: u64,
    /// Handled entries whose acknowledgement could not be stored. They belong into the next [`Ask`].
    pub unsettled: Vec<Place>,
}

/// A record in a stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Its place in the stream.
    pub place: Place,
    /// The record that was appended.
    pub record: Record,
    /// How often it may have been delivered before, and at least 1 if it has [saved
    /// attempts](Member::attempts).
    pub tries: u32,
}

backends::capability! {
    /// Properties that differ between backends.
    pub struct Capability {
        /// The name of the backend, as used in errors and metrics.
        pub backend: &'static str,
        /// Other processes can use the same stream and groups.
        pub shared: bool = false,
        /// Records survive a restart.
        pub durable: bool = false,
        /// A dead member is removed when its lease ends. Otherwise the servers determine the time.
        pub leases: bool = false,
        /// Number of partitions, which limits how many members of a group can work at the same time.
        pub partitions: u32,
    }
}

/// The error of all calls after [`close`](Stream::close).
#[cold]
pub(crate) fn closed(backend: &'static str, op: &'static str) -> Error {
    Error::new(ErrorKind::Closed, backend, op, "the stream was closed")
}

/// The result of an append whose `count` records have all failed with `error`.
#[cfg(any(feature = "disk", feature = "redis", feature = "postgres"))]
pub(crate) fn fail_all(error: &Error, count: usize) -> Vec<Result<Place>> {
    (0..count).map(|_| Err(error.for_another())).collect()
}

/// The result of the only record.
fn only(mut appended: Vec<Result<Place>>, backend: &'static str) -> Result<Place> {
    appended
        .pop()
        .unwrap_or_else(|| Err(Error::unlike(backend, "append")))
}
