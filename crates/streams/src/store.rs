//! The contract of a backend: [`Stream`], and its object-safe twin [`DynStream`].
//!
//! The macro `backends::contract!` declares the trait, and also a macro `Stream!`. That one repeats the
//! methods of the trait with boxed futures, so that the twin cannot differ from it.

use std::{fmt, pin::Pin, sync::Arc, time::Duration};

use backends::{Error, ErrorKind, Result};

use crate::{BlockedKey, EntryId, Group, Record, backend::Member, groups::unsupported};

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
        /// For each record: [`Closed`](backends::ErrorKind::Closed) after [`close`](Self::close),
        /// [`Overloaded`](backends::ErrorKind::Overloaded) if there is no space, otherwise the errors of the
        /// connection. After an [`Ambiguous`](crate::Retry::Ambiguous) error the record may have been
        /// appended. If you append it again, use an [`Inbox`](crate::Inbox) where it is handled.
        ///
        /// A server may store a record although an earlier one of the call has failed. If the failed record
        /// is appended again, it follows the stored one, even if both have the same key.
        ///
        /// # Cancel safety
        ///
        /// A dropped call may have appended any number of the records.
        fn append(&self, records: Vec<Record>) -> impl Future<Output = Vec<Result<EntryId>>> + Send;

        /// Appends one record, and returns its id once the backend has stored it.
        ///
        /// # Errors
        ///
        /// The errors of [`append`](Self::append).
        ///
        /// # Cancel safety
        ///
        /// A dropped call may have appended the record.
        fn append_one(&self, record: Record) -> impl Future<Output = Result<EntryId>> + Send {
            async move { single_result(self.append(vec![record]).await, self.capability().backend) }
        }

        /// Adds a member to a group. A new group is created, and starts with the oldest record. A
        /// [`Consumer`](crate::Consumer) calls this.
        ///
        /// # Errors
        ///
        /// [`Closed`](backends::ErrorKind::Closed) after [`close`](Self::close), otherwise the errors of the
        /// connection.
        ///
        /// # Cancel safety
        ///
        /// A dropped call may leave a member, which is removed when its lease ends.
        fn join(&self, group: &str, lease: Duration) -> impl Future<Output = Result<Box<dyn Member>>> + Send;

        /// Creates a group that skips the records that were appended so far. A group that exists stays as it
        /// is. A consumer with [`Options::start_at_end`](crate::Options::start_at_end) calls this before it
        /// joins. The default implementation returns [`Unsupported`](backends::ErrorKind::Unsupported).
        ///
        /// # Errors
        ///
        /// The errors of [`join`](Self::join). On Kafka, [`Conflict`](backends::ErrorKind::Conflict) if a group
        /// with a custom id has members, but no offsets for this topic.
        ///
        /// # Cancel safety
        ///
        /// A dropped call may have created the group, or a part of it. Call it again.
        fn create_group_at_end(&self, group: &str) -> impl Future<Output = Result<()>> + Send {
            async move {
                let text = format!("this backend cannot start the group {group} at the end of a stream");
                Err(Error::new(ErrorKind::Unsupported, self.capability().backend, "join", text))
            }
        }

        /// How many records the group has not handled, including those that its members hold. Cancel safe.
        ///
        /// # Errors
        ///
        /// The errors of [`health`](Self::health).
        fn waiting(&self, group: &str) -> impl Future<Output = Result<u64>> + Send;

        /// All groups, sorted by name. Cancel safe.
        ///
        /// A group keeps the records that it has not handled, even if it has no consumers. The default
        /// implementation returns [`Unsupported`](backends::ErrorKind::Unsupported).
        ///
        /// # Errors
        ///
        /// The errors of [`health`](Self::health).
        fn groups(&self) -> impl Future<Output = Result<Vec<Group>>> + Send {
            async { Err(unsupported(self.capability().backend, "groups")) }
        }

        /// Removes a group, with the records that were kept for it alone, and returns whether it existed. The
        /// default implementation returns [`Unsupported`](backends::ErrorKind::Unsupported).
        ///
        /// # Errors
        ///
        /// [`Conflict`](backends::ErrorKind::Conflict) while it has consumers, otherwise the errors of the
        /// connection.
        ///
        /// # Cancel safety
        ///
        /// A dropped call may have removed the group, or a part of it. Call it again.
        fn remove_group(&self, name: &str) -> impl Future<Output = Result<bool>> + Send {
            let _ = name;
            async { Err(unsupported(self.capability().backend, "remove_group")) }
        }

        /// Up to `limit` keys whose oldest record waits for a retry in a group, or for the dead letters, sorted
        /// by the id of that record. Cancel safe.
        ///
        /// [`hurry_key`](crate::hurry_key) and [`drop_key`](crate::drop_key) let such a key go on. The default
        /// implementation returns [`Unsupported`](backends::ErrorKind::Unsupported).
        ///
        /// # Errors
        ///
        /// The errors of the connection.
        fn blocked_keys(&self, group: &str, limit: usize) -> impl Future<Output = Result<Vec<BlockedKey>>> + Send {
            let _ = (group, limit);
            async { Err(crate::keys::unsupported(self.capability().backend)) }
        }

        /// Checks whether the backend can serve requests, and the consumers of this handle make progress.
        /// Cancel safe.
        ///
        /// # Errors
        ///
        /// If it cannot, or soon will not: [`Overloaded`](backends::ErrorKind::Overloaded) names a group
        /// without consumers for which too many records are kept, or says that the backend is full. Also the
        /// errors of [`Consumer::health`](crate::Consumer::health), except that failing handlers are ignored, and
        /// records that no handler takes are reported only after five minutes.
        fn health(&self) -> impl Future<Output = Result<()>> + Send;

        /// Closes the stream: later calls return [`Closed`](backends::ErrorKind::Closed), also those of its
        /// members. Closing twice is not an error. Cancel safe.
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
    // Declares the methods of `Stream` with boxed futures.
    Stream!(declared);
}

impl<S: Stream> DynStream for S {
    // Each method calls that of `Stream`, and boxes its future.
    Stream!(boxed);
}

impl Stream for Arc<dyn DynStream + '_> {
    // Each method calls that of `DynStream`.
    Stream!(forwarded);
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
pub(crate) fn fail_all(error: &Error, count: usize) -> Vec<Result<EntryId>> {
    (0..count).map(|_| Err(error.clone_without_source())).collect()
}

/// The result of the only record.
fn single_result(mut appended: Vec<Result<EntryId>>, backend: &'static str) -> Result<EntryId> {
    appended
        .pop()
        .unwrap_or_else(|| Err(Error::unexpected_reply(backend, "append")))
}
