//! The contracts of a backend.
//!
//! - [`EventStore`] appends to *streams*, the events of one aggregate each, and reads them.
//! - [`Feed`] reads the same events as *logs*, one for each shard, which read models follow.
//! - [`CheckpointStore`] keeps *registers*: small named values for progress and snapshots.
//!
//! The macro `contract!` also defines a macro of the name of each trait, which repeats its methods for the
//! object-safe twin: `declared` declares them with boxed futures, `boxed` implements those by the trait, and
//! `forwarded` implements the trait by calling through an `Arc`.

use std::{fmt, pin::Pin, sync::Arc};

use backends::Result;

use crate::{AppendError, Appended, Batch, Checkpoint, CommandId, NewEvents, StreamId};

/// A boxed future, as the methods of object-safe traits return it.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

backends::contract! {
    /// The logs of a store, as read models follow them.
    ///
    /// # Contract
    ///
    /// - Each shard has one log. Its events are in the order in which they became visible. So a reader that
    ///   has read a position has read every event that will ever precede it, however long an append takes.
    /// - All events of a stream are in the same shard, in order.
    pub trait Feed: fmt::Debug + Send + Sync {
        /// How this backend differs from the others.
        fn capability(&self) -> Capability;

        /// Reads at most `limit` events of a shard after the number `after`. Returns fewer if they are large.
        /// Cancel safe.
        ///
        /// # Errors
        ///
        /// [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close); the errors of the connection.
        fn read_shard(&self, shard: u32, after: u64, limit: usize) -> impl Future<Output = Result<Batch>> + Send;

        /// Waits for new events: returns as soon as there are any that `seen` does not cover. Cancel safe.
        ///
        /// # Errors
        ///
        /// The errors of [`read_shard`](Self::read_shard).
        #[doc(alias = "wait_for_events")]
        fn news(&self, seen: &Checkpoint) -> impl Future<Output = Result<()>> + Send;

        /// Returns the number of the last event that can be read in a shard, if the feed always knows it
        /// without a request. With the default, `None`, readers find it by reading single events.
        fn known_end(&self, _shard: u32) -> Option<u64> {
            None
        }

        /// Checks that the backend responds. Cancel safe.
        ///
        /// # Errors
        ///
        /// If the backend cannot serve requests now.
        fn health(&self) -> impl Future<Output = Result<()>> + Send;

        /// Closes this handle and its clones: later calls return [`Closed`](crate::ErrorKind::Closed), and so
        /// do calls that wait. Closing it again is not an error. Cancel safe.
        ///
        /// # Errors
        ///
        /// If operations in progress could not be finished.
        fn close(&self) -> impl Future<Output = Result<()>> + Send;
    }
}

/// The object-safe twin of [`Feed`], for a backend that is chosen at run time. Every `Feed` implements it.
pub trait DynFeed: fmt::Debug + Send + Sync {
    Feed!(declared);
}

impl<T: Feed> DynFeed for T {
    Feed!(boxed);
}

impl Feed for Arc<dyn DynStore + '_> {
    Feed!(forwarded);
}

impl<S: EventStore> Feed for Arc<S> {
    Feed!(forwarded);
}

backends::contract! {
    /// Streams of events: aggregates are written to them, and loaded from them.
    ///
    /// # Contract
    ///
    /// An acknowledged event is permanent, and is in the log of its shard at the returned position.
    /// Implementors run the cases of `cqrs::conformance` (feature `conformance`).
    pub trait EventStore: Feed {
        /// Appends `events` to a stream if the stream is at version `expected`, which is 0 for a stream
        /// without events. Either all events are appended or none. They are adjacent in the log. Without
        /// events, the call changes nothing.
        ///
        /// Commands with an id are checked before the version. Each is stored only once, for ever.
        ///
        /// A store with [`Capability::stamps`] also reports a conflict if `events` has a
        /// [base](NewEvents::base), and the stream ends with another event.
        ///
        /// # Errors
        ///
        /// See [`AppendError`].
        ///
        /// # Cancel safety
        ///
        /// If the future is dropped, all events were appended or none.
        fn append(
            &self,
            stream: &StreamId,
            expected: u64,
            events: &NewEvents,
        ) -> impl Future<Output = Result<Appended, AppendError>> + Send;

        /// Reads at most `limit` events of a stream after the version `after`. Returns fewer if they are
        /// large. Cancel safe.
        ///
        /// # Errors
        ///
        /// [`Closed`](crate::ErrorKind::Closed) after [`close`](Feed::close); the errors of the connection.
        fn read(&self, stream: &StreamId, after: u64, limit: usize)
        -> impl Future<Output = Result<Batch>> + Send;

        /// Returns where the events of a command end, or `None` if the stream does not contain the command.
        /// Cancel safe.
        ///
        /// # Errors
        ///
        /// The errors of [`read`](Self::read).
        fn find(
            &self,
            stream: &StreamId,
            command: CommandId,
        ) -> impl Future<Output = Result<Option<Appended>>> + Send;

        /// Returns the [`CheckpointStore`] of this store, for a store that is chosen at run time. `None` by
        /// default, for a store that has none.
        fn registers(&self) -> Option<Arc<dyn DynCheckpointStore>> {
            None
        }
    }
}

/// The object-safe twin of [`EventStore`]. Every `EventStore` implements it, and an `Arc<dyn DynStore>` is an
/// `EventStore`.
pub trait DynStore: fmt::Debug + Send + Sync + DynFeed {
    EventStore!(declared);
}

impl<T: EventStore> DynStore for T {
    EventStore!(boxed);
}

impl EventStore for Arc<dyn DynStore + '_> {
    EventStore!(forwarded);
}

impl<S: EventStore> EventStore for Arc<S> {
    EventStore!(forwarded);
}

backends::contract! {
    /// Small values by name, for progress and snapshots. A write names the revision that it replaces.
    pub trait CheckpointStore: fmt::Debug + Send + Sync {
        /// Reads a register. Cancel safe.
        ///
        /// # Errors
        ///
        /// The errors of the connection.
        fn load(&self, name: &str) -> impl Future<Output = Result<Option<Register>>> + Send;

        /// Writes a register that is at `revision`, and returns the new revision. A register that does not
        /// exist is at revision 0.
        ///
        /// # Errors
        ///
        /// [`Conflict`](crate::ErrorKind::Conflict) if the register is at another revision; the errors of the
        /// connection.
        ///
        /// # Cancel safety
        ///
        /// If the future is dropped, the value was written or not.
        fn save(&self, name: &str, revision: u64, value: Vec<u8>) -> impl Future<Output = Result<u64>> + Send;
    }
}

/// The object-safe twin of [`CheckpointStore`]. Every implementation of `CheckpointStore` implements it.
pub trait DynCheckpointStore: fmt::Debug + Send + Sync {
    CheckpointStore!(declared);
}

impl<T: CheckpointStore> DynCheckpointStore for T {
    CheckpointStore!(boxed);
}

/// The content of a register.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Register {
    /// The number of writes.
    pub revision: u64,
    /// The last value.
    pub value: Arc<[u8]>,
}

backends::capability! {
    /// The differences between backends, as data.
    pub struct Capability {
        /// The name of the backend in errors and metrics.
        pub backend: &'static str,
        /// The number of shards. With a single one, all events have one order.
        pub shards: u32,
        /// Whether every call returns without waiting.
        pub immediate: bool = false,
        /// Whether acknowledged events survive the process.
        pub durable: bool = false,
        /// Whether other processes write to the same streams.
        pub shared: bool = false,
        /// Whether the [`Metadata`](crate::Metadata) of events is stored, and returned with them.
        pub metadata: bool = false,
        /// Whether the [stamps](NewEvents::stamp) of appends are stored and returned with their events, and
        /// the [base](NewEvents::base) of an append is checked. This reveals events that were lost in a
        /// restore or a failover, also if others have taken their places.
        pub stamps: bool = false,
    }
}
