//! The traits that a backend implements.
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

use crate::{AppendError, Appended, Checkpoint, CommandId, NewEvents, Polling, StreamId, backend::Batch};

/// What the name of a snapshot's register begins with.
pub(crate) const SNAPSHOT_PREFIX: &str = "snapshot/";

/// The boxed future that the methods of the object-safe traits return.
pub type BoxFuture<'a, T> = Pin<Box<dyn Future<Output = T> + Send + 'a>>;

backends::contract! {
    /// Read access to all events in a store, as one log per shard. Read models and reactors follow these logs.
    ///
    /// # Contract
    ///
    /// - Each shard has one log, whose events are in the order in which they became visible. Once a reader has read up
    ///   to a position, no event can appear before that position, no matter how long an append takes.
    /// - All events of a stream are in the same shard, in order.
    pub trait Feed: fmt::Debug + Send + Sync {
        /// Returns the properties of this backend, such as its number of shards and whether it is durable.
        fn capability(&self) -> Capability;

        /// Reads up to `limit` events from a shard's log, starting after the event number `after`. Pass 0 to read from
        /// the start. May return fewer events if they are large.
        ///
        /// Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns [`Closed`](crate::ErrorKind::Closed) after [`close`](Self::close), or any error from the
        /// connection.
        fn read_shard(&self, shard: u32, after: u64, limit: usize) -> impl Future<Output = Result<Batch>> + Send;

        /// Waits until there is an event after the checkpoint `seen`. Returns immediately if there already is one.
        ///
        /// A feed that has to ask its server for the events of other processes does so at the intervals of `polling`.
        /// Pass `Polling::default()`, or in a wrapper around another feed, the value that you were given.
        ///
        /// Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns the same errors as [`read_shard`](Self::read_shard).
        fn wait_for_events(&self, seen: &Checkpoint, polling: Polling) -> impl Future<Output = Result<()>> + Send;

        /// Returns the number of the last readable event in a shard, if the feed can always provide that number without
        /// a request to its server. Otherwise it returns `None`, and readers search for the end of the log by reading
        /// single events.
        fn known_end(&self, shard: u32) -> Option<u64>;

        /// Checks that the backend responds. Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns an error if the backend cannot currently serve requests.
        fn health(&self) -> impl Future<Output = Result<()>> + Send;

        /// Closes this handle and its clones. Calls that are waiting and all later calls return
        /// [`Closed`](crate::ErrorKind::Closed). Closing it again is not an error.
        ///
        /// Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns an error if operations in progress could not be completed.
        fn close(&self) -> impl Future<Output = Result<()>> + Send;
    }
}

/// An object-safe version of [`Feed`], for a backend that you choose at run time. Every `Feed` implements it.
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
    /// A store that appends and reads events. Each aggregate has its own stream of events.
    ///
    /// ```
    /// use cqrs::{AppendError, Appended, Event, EventStore, NewEvents, StreamId};
    ///
    /// async fn create(store: &impl EventStore, opened: impl Event) -> Result<Appended, AppendError> {
    ///     let mut events = NewEvents::new();
    ///     events.add(&[opened], None)?;
    ///     // Expecting version 0 makes this fail with a conflict if the stream already exists.
    ///     store.append(&StreamId::new("account", "alice")?, 0, &events).await
    /// }
    /// ```
    ///
    /// # Contract
    ///
    /// Once an append is acknowledged, its events are permanent, and appear in their shard's log at the returned
    /// position. If you implement this trait, test it with `cqrs::conformance` (feature `conformance`).
    pub trait EventStore: Feed {
        /// Appends `events` to a stream if the stream is at version `expected`. Pass 0 for a new stream. The append is
        /// atomic, and its events are adjacent in the log. If `events` is empty, nothing changes.
        ///
        /// A command with an id is stored only once, and ids never expire. Ids are checked before the version, so a
        /// duplicate command returns [`AppendError::Repeated`] rather than a conflict.
        ///
        /// A store with [`Capability::stamps`] also reports a conflict if the stream no longer ends with the event
        /// that you passed to [`NewEvents::build_on`].
        ///
        /// # Errors
        ///
        /// See [`AppendError`].
        ///
        /// # Cancel safety
        ///
        /// If you drop the future, either all of the events are appended or none of them.
        fn append(
            &self,
            stream: &StreamId,
            expected: u64,
            events: &NewEvents,
        ) -> impl Future<Output = Result<Appended, AppendError>> + Send;

        /// Reads up to `limit` events from a stream, starting after the version `after`. Pass 0 to read from the
        /// start. May return fewer events if they are large.
        ///
        /// Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns [`Closed`](crate::ErrorKind::Closed) after [`close`](Feed::close), or any error from the
        /// connection.
        fn read(&self, stream: &StreamId, after: u64, limit: usize)
        -> impl Future<Output = Result<Batch>> + Send;

        /// Looks up a command by its id, and returns the version and position of its last event. Returns `None` if the
        /// stream does not contain the command.
        ///
        /// Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns the same errors as [`read`](Self::read).
        fn find(
            &self,
            stream: &StreamId,
            command: CommandId,
        ) -> impl Future<Output = Result<Option<Appended>>> + Send;

        /// Returns this store as a [`CheckpointStore`], so that it can hold checkpoints and snapshots even when it is
        /// used as a [`SharedStore`](crate::SharedStore).
        fn registers(&self) -> Arc<dyn DynCheckpointStore>;
    }
}

/// An object-safe version of [`EventStore`], for a store that you choose at run time. Every `EventStore` implements
/// it, and you can use a [`SharedStore`](crate::SharedStore) wherever an `EventStore` is expected.
///
/// ```
/// use std::sync::Arc;
/// use cqrs::{Memory, SharedStore};
///
/// let store: SharedStore = Arc::new(Memory::new());
/// ```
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
    /// A key-value store for reader checkpoints and aggregate snapshots. Each entry is a small value, called a
    /// [`Register`], and is updated by compare-and-swap on its revision.
    pub trait CheckpointStore: fmt::Debug + Send + Sync {
        /// Returns the value stored under `name` and its revision, or `None` if there is no such value.
        ///
        /// Cancel safe.
        ///
        /// # Errors
        ///
        /// Returns any error from the connection.
        fn load(&self, name: &str) -> impl Future<Output = Result<Option<Register>>> + Send;

        /// Stores `value` under `name` if the current revision is `revision`, and returns the new revision. Pass 0 to
        /// create a value that does not exist yet.
        ///
        /// # Errors
        ///
        /// Returns [`Conflict`](crate::ErrorKind::Conflict) if the current revision is not `revision`, or any error
        /// from the connection.
        ///
        /// # Cancel safety
        ///
        /// If you drop the future, the value may or may not be written.
        fn save(&self, name: &str, revision: u64, value: Vec<u8>) -> impl Future<Output = Result<u64>> + Send;
    }
}

/// An object-safe version of [`CheckpointStore`]. Every `CheckpointStore` implements it.
pub trait DynCheckpointStore: fmt::Debug + Send + Sync {
    CheckpointStore!(declared);
}

impl<T: CheckpointStore> DynCheckpointStore for T {
    CheckpointStore!(boxed);
}

/// A value in a [`CheckpointStore`], with its revision.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Register {
    /// How many times the value has been written. Pass this to [`CheckpointStore::save`] to replace the value.
    pub revision: u64,
    /// The most recently written value.
    pub value: Arc<[u8]>,
}

backends::capability! {
    /// The properties of an event store or feed that differ between backends.
    pub struct Capability {
        /// The name of the backend, as it appears in errors and metrics.
        pub backend: &'static str,
        /// The number of shards. If there is only one, all events are totally ordered.
        pub shards: u32,
        /// Whether every call completes the first time it is polled, as in an in-memory store.
        pub immediate: bool = false,
        /// Whether acknowledged events survive a restart of this process.
        pub durable: bool = false,
        /// Whether other processes can write to the same streams.
        pub shared: bool = false,
        /// Whether the store can detect events that were lost in a restore or a failover, even if new events have
        /// reused their positions. Such a store saves each append's random [stamp](NewEvents::stamp), and returns it
        /// with the events. Before an append, it also checks that the stream still ends with the
        /// [expected event](NewEvents::base).
        pub stamps: bool = false,
    }
}
