//! The write side: executes commands on aggregates of one type.
//!
//! To execute a command, you replay the aggregate's events, run its rules, and append the new events, as
//! `examples/textbook_account.rs` does. This module also caches the state between commands.
//!
//! [`Aggregates::execute`] takes one of two paths. If the store does no I/O, `immediate.rs` runs the command on the
//! caller's thread. Otherwise, `task.rs` runs one task per aggregate, which batches its commands. Both use optimistic
//! concurrency: an append only succeeds if the stream still has the version and the last event that the command was
//! checked against.

use std::{
    any::{TypeId, type_name},
    fmt,
    panic::resume_unwind,
    sync::Arc,
};

use backends::{Error, ErrorKind, Result, Retry};
use tokio::{task::coop::consume_budget, time::sleep};

use crate::{
    Aggregate, CommandError, CommandId, CommandResult, Current, EventStore, Memory, Metadata, Snapshot,
    StreamId,
    backend::{Batch, CheckpointStore},
    stamp::random_stamp,
    telemetry,
};

mod immediate;
mod loaded;
mod snapshots;
mod state_cache;
mod task;

use loaded::LoadedState;
use snapshots::Snapshots;
use state_cache::StateCache;

/// How many events are requested at a time while a state is loaded.
const EVENTS_PER_READ: usize = 1_024;

/// Executes commands on the aggregates of one type, each identified by a key. Clones share the cached states.
///
/// Each aggregate's state is cached in memory with its version, so the cost of a command does not depend on the length
/// of the stream. If another writer has appended in the meantime, the append fails, and the command is retried on the
/// new state.
///
/// ```
/// # use cqrs::*;
/// # struct Added;
/// # impl Event for Added {
/// #     fn kind(&self) -> Kind { Kind::new("added", 1) }
/// #     fn encode(&self, _: &mut Vec<u8>) -> Result<(), EventError> { Ok(()) }
/// #     fn decode(_: &str, _: u32, _: &[u8]) -> Result<Self, EventError> { Ok(Self) }
/// # }
/// #[derive(Clone, Default)]
/// struct Counter(u32);
///
/// impl Aggregate for Counter {
///     const CATEGORY: &'static str = "counter";
///     type Command = ();
///     type Event = Added;
///     type Error = &'static str;
///
///     fn handle(&self, _: &()) -> Result<Vec<Added>, &'static str> { Ok(vec![Added]) }
///     fn apply(&mut self, _: &Added) { self.0 += 1 }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<()> {
/// let counters = Aggregates::<Counter>::new(&Memory::new());
/// assert_eq!(counters.execute("visits", ()).await?.version, 1);
/// assert_eq!(counters.current("visits").await?.state.0, 1);
/// # Ok(())
/// # }
/// ```
///
/// If the store has lost events, an aggregate is reloaded before a command takes effect, even if it was
/// cached or came from a snapshot.
///
/// To use less memory, lower `AggregatesBuilder::capacity`.
///
/// # Limits
///
/// A process that sends an aggregate a command in every round trip starves other processes, so send a busy
/// aggregate's commands to one process.
pub struct Aggregates<A: Aggregate, S = Memory> {
    inner: Arc<Inner<A, S>>,
    /// The encoded metadata to store with new events.
    metadata: Option<Arc<[u8]>>,
}

struct Inner<A: Aggregate, S> {
    store: S,
    backend: &'static str,
    /// Whether the store's futures complete on their first poll.
    is_immediate: bool,
    /// Whether the store saves a random stamp with each append, and can check that a stream's last event is unchanged.
    has_stamps: bool,
    /// The stamp of all appends to a store that does no I/O. Such a store is in this process, where a stamp for each
    /// append is not worth its memory.
    immediate_stamp: u64,
    /// Whether appends record and check the fingerprint of the last event, which detects lost events. A plain
    /// [`Memory`] cannot lose events, so it only needs this if a snapshot can outlive it.
    needs_fingerprints: bool,
    /// How many times a command is retried after a conflict.
    retries: u32,
    snapshots: Option<Snapshots<A>>,
    states: StateCache<A>,
}

/// The response to a command.
type Response<A> = Result<CommandResult<<A as Aggregate>::Event>, CommandError<<A as Aggregate>::Error>>;

/// A builder for [`Aggregates`], returned by [`Aggregates::builder`].
///
/// ```
/// use cqrs::{Aggregates, Memory, Snapshot};
///
/// fn with_snapshots<A: Snapshot>(store: &Memory) -> Aggregates<A> {
///     Aggregates::builder(store).capacity(10_000).snapshots(store, 100).build()
/// }
/// ```
pub struct AggregatesBuilder<A: Aggregate, S> {
    store: S,
    capacity: usize,
    retries: u32,
    snapshots: Option<Snapshots<A>>,
}

impl<A: Aggregate, S: EventStore + Clone + 'static> Aggregates<A, S> {
    /// Creates a handle with default settings for the aggregates in `store`.
    #[must_use]
    pub fn new(store: &S) -> Self {
        Self::builder(store).build()
    }

    /// Returns a builder that lets you change the settings.
    #[must_use]
    pub fn builder(store: &S) -> AggregatesBuilder<A, S> {
        AggregatesBuilder {
            store: store.clone(),
            capacity: 1 << 20,
            retries: 32,
            snapshots: None,
        }
    }

    /// Returns a handle to the same aggregates that stores `metadata` with every event it appends. This replaces any
    /// metadata set on the current handle. The call is cheap, so you can make it for each request.
    ///
    /// A duplicate command keeps the metadata from its first execution. Commands fail with
    /// [`Invalid`](crate::ErrorKind::Invalid) if the metadata is larger than [`Metadata::MAX_BYTES`].
    ///
    /// ```
    /// use cqrs::{Aggregate, Aggregates, Metadata};
    ///
    /// async fn handle<A: Aggregate>(accounts: &Aggregates<A>, user: &str, command: A::Command) -> bool {
    ///     let metadata = Metadata::new().with("user", user);
    ///     accounts.with_metadata(&metadata).execute("alice", command).await.is_ok()
    /// }
    /// ```
    #[must_use]
    pub fn with_metadata(&self, metadata: &Metadata) -> Self {
        let metadata = (!metadata.is_empty()).then(|| metadata.encode().into());
        Self {
            inner: Arc::clone(&self.inner),
            metadata,
        }
    }

    /// Executes a command on the aggregate with this key. You do not need to create the aggregate first, because a new
    /// one starts in its default state.
    ///
    /// # Errors
    ///
    /// See [`CommandError`].
    ///
    /// # Panics
    ///
    /// Panics if [`Aggregate::handle`] panics, or if [`Aggregate::apply`] panics on the new events. In that case,
    /// nothing is stored.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the command may or may not be executed, possibly later. Use `execute_once` if you need
    /// to retry it safely.
    pub async fn execute(&self, key: &str, command: A::Command) -> Response<A> {
        self.send(key, command, None).await
    }

    /// Executes a command only once, no matter how often you send it with this id.
    ///
    /// Later calls with the same id return the result of the first call, including its events. The aggregate may
    /// have changed since then, so call [`current`](Self::current) if you need its latest state. If the first call
    /// was rejected or caused no events, its id is not stored, so a later call runs the command again.
    ///
    /// # Errors
    ///
    /// See [`CommandError`].
    ///
    /// # Panics
    ///
    /// Panics if [`Aggregate::handle`] panics, or if [`Aggregate::apply`] panics on the new events. In that case,
    /// nothing is stored.
    ///
    /// # Cancel safety
    ///
    /// If you drop the future, the command may or may not be executed, possibly later. It is safe to retry with the
    /// same id.
    pub async fn execute_once(&self, id: CommandId, key: &str, command: A::Command) -> Response<A> {
        self.send(key, command, Some(id)).await
    }

    async fn send(&self, key: &str, command: A::Command, id: Option<CommandId>) -> Response<A> {
        // A future that is always ready would starve the other tasks of its thread.
        consume_budget().await;
        let inner = &self.inner;

        let mut response = if inner.is_immediate {
            let metadata = self.metadata.as_deref().unwrap_or_default();
            let response = inner.execute_immediately(key, &command, id, metadata);
            telemetry::command(inner.backend, &response);
            response
        } else {
            let receiver = match inner.enqueue(key, command, id, self.metadata.clone()) {
                Ok(receiver) => receiver,
                Err(error) => return inner.fail(error),
            };
            match receiver.await {
                Ok(Ok(response)) => response,
                // The aggregate panicked in its task. Resume the panic here, in the caller that sent the command.
                Ok(Err(panic)) => resume_unwind(panic),
                Err(_) => inner.fail(inner.task_has_ended()),
            }
        };

        // For a duplicate command, the store only returns its last version and position, so read its events here.
        if let (Ok(result), Some(id)) = (&mut response, id)
            && result.repeated
        {
            result.events = inner.read_command_with_retries(key, id, result.version).await?;
        }

        response
    }

    /// Returns the state of an aggregate, including all events that were acknowledged before this call. An aggregate
    /// that does not exist has the default state, at version 0.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`Corrupt`](crate::ErrorKind::Corrupt) if an event cannot be read, or any error from the store.
    pub async fn current(&self, key: &str) -> Result<Current<A>> {
        let inner = &*self.inner;
        let stream = StreamId::new(A::CATEGORY, key)?;
        // The cached state may be missing events from other writers, so bring a copy of it up to date.
        let mut loaded = inner.states.copy(&stream).unwrap_or_default();
        inner.load(&stream, &mut loaded).await?;

        let LoadedState {
            state, last_event, ..
        } = loaded;
        Ok(Current {
            state,
            version: last_event.version,
            position: last_event.position,
        })
    }
}

impl<A: Aggregate, S: EventStore> Inner<A, S> {
    /// Records a failed command in the metrics. Use this for failures that the aggregate's task has not counted.
    fn fail(&self, error: Error) -> Response<A> {
        let response = Err(error.into());
        telemetry::command(self.backend, &response);
        response
    }

    fn task_has_ended(&self) -> Error {
        let text = "the task that executes this aggregate's commands has stopped";
        Error::new(ErrorKind::Closed, self.backend, "execute", text).with_retry(Retry::Ambiguous)
    }

    /// Returns the events of a command that was already executed. `last` is the version of its last event. Failed
    /// reads are retried with the same backoff as an append whose outcome is unknown.
    async fn read_command_with_retries(&self, key: &str, id: CommandId, last: u64) -> Result<Vec<A::Event>> {
        let mut backoff = task::BACKOFF;
        for _ in 0..task::MAX_RETRIES_IN_DOUBT {
            match self.read_command(key, id, last).await {
                Err(error) if error.retry() != Retry::Never => sleep(backoff.pause()).await,
                read => return read,
            }
        }

        self.read_command(key, id, last).await
    }

    /// Makes one attempt to read the events of the command `id`. `last` is the version of its last event.
    async fn read_command(&self, key: &str, id: CommandId, last: u64) -> Result<Vec<A::Event>> {
        let stream = StreamId::new(A::CATEGORY, key)?;
        // If a command has several events, the first is stored under a second id, derived from the command's id. If
        // that id is not found, the command has a single event, at `last`.
        let first = self
            .store
            .find(&stream, id.of_first_event())
            .await?
            .map_or(last, |first| first.version);

        let mut events = Vec::new();
        // `read` returns the events after a version.
        let mut after_version = first.saturating_sub(1);
        while after_version < last {
            let batch = self
                .store
                .read(&stream, after_version, (last - after_version) as usize)
                .await?;
            // A read may return fewer events than requested. An empty one means that the store has no more.
            let Some(end) = batch.last().map(|event| event.version()) else {
                break;
            };

            for event in batch.iter() {
                events.push(event.decode().map_err(|error| {
                    Error::new(ErrorKind::Corrupt, "event", "read", format!("{event:?}: {error}"))
                })?);
            }

            after_version = end;
        }

        Ok(events)
    }

    /// Brings `loaded` up to date with the store, and returns whether it changed. If the store has lost events that
    /// were applied to the state, rebuilds the state from the remaining events.
    async fn load(&self, stream: &StreamId, loaded: &mut LoadedState<A>) -> Result<bool> {
        let (last_event, fingerprint) = (loaded.last_event, loaded.fingerprint);
        if loaded.last_event.version == 0
            && let Some(snapshots) = &self.snapshots
        {
            // If there is no usable snapshot, the version stays 0, and all events are read below.
            snapshots.load(stream, loaded).await;
        }

        let mut is_end = loaded.last_event.version > 0 && self.confirm_state(stream, loaded).await?;
        while !is_end {
            let after = loaded.last_event.version;
            let batch = self.store.read(stream, after, EVENTS_PER_READ).await?;
            loaded.apply_batch(&batch)?;
            is_end = batch.is_end() || batch.is_empty();
        }

        Ok(loaded.last_event != last_event || !loaded.fingerprint.agrees_with(fingerprint))
    }

    /// Checks that the store still has the last event that was applied to `loaded`. If so, applies the next batch of
    /// events, and otherwise resets the state. Returns whether the state is now up to date.
    async fn confirm_state(&self, stream: &StreamId, loaded: &mut LoadedState<A>) -> Result<bool> {
        let before_last = loaded.last_event.version - 1;
        let batch = match self.store.read(stream, before_last, EVENTS_PER_READ).await {
            // Some stores return `Corrupt` if the stream is shorter than the requested version.
            Err(error) if error.kind() == ErrorKind::Corrupt => Batch::default(),
            read => read?,
        };

        if !batch.get(0).is_some_and(|first| loaded.ends_with(&first)) {
            telemetry::state_discarded(self.backend, stream, loaded.last_event.version);
            loaded.clear();
            return Ok(false);
        }

        loaded.apply_batch(&batch)?;
        Ok(batch.is_end())
    }
}

impl<A: Aggregate, S: EventStore + 'static> AggregatesBuilder<A, S> {
    /// Sets how many aggregate states are cached in memory. The default is 2^20 (about a million). A state that is not
    /// cached is loaded from the store when it is needed.
    #[must_use]
    pub fn capacity(self, capacity: usize) -> Self {
        Self { capacity, ..self }
    }

    /// Sets how many times a command is retried after a conflict. The default is 32.
    #[must_use]
    pub fn retries(self, retries: u32) -> Self {
        Self { retries, ..self }
    }

    /// Enables snapshots, which speed up loading long streams. An aggregate's state is saved to `checkpoints` once per
    /// `every` events. Snapshots are only a cache, so if one is missing or invalid, the state is rebuilt from the
    /// events.
    #[must_use]
    pub fn snapshots(self, checkpoints: &(impl CheckpointStore + Clone + 'static), every: u64) -> Self
    where
        A: Snapshot,
    {
        Self {
            snapshots: Some(Snapshots::new(Arc::new(checkpoints.clone()), every)),
            ..self
        }
    }

    /// Creates an [`Aggregates`] handle with these settings.
    #[must_use]
    pub fn build(self) -> Aggregates<A, S> {
        let Self {
            store,
            capacity,
            retries,
            snapshots,
        } = self;

        let capability = store.capability();
        telemetry::register_aggregates(capability.backend);

        let inner = Arc::new(Inner {
            backend: capability.backend,
            is_immediate: capability.immediate,
            has_stamps: capability.stamps,
            immediate_stamp: random_stamp(),
            // Check the type rather than the capability, because a wrapper around `Memory` may report the same
            // capability and still lose events.
            needs_fingerprints: TypeId::of::<S>() != TypeId::of::<Memory>() || snapshots.is_some(),
            store,
            retries,
            snapshots,
            states: StateCache::new(capacity),
        });

        Aggregates {
            inner,
            metadata: None,
        }
    }
}

impl<A: Aggregate, S> Clone for Aggregates<A, S> {
    fn clone(&self) -> Self {
        Self {
            inner: Arc::clone(&self.inner),
            metadata: self.metadata.clone(),
        }
    }
}

impl<A: Aggregate, S> fmt::Debug for Aggregates<A, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let category = A::CATEGORY;
        let backend = self.inner.backend;
        f.debug_struct("Aggregates")
            .field("category", &category)
            .field("backend", &backend)
            .finish_non_exhaustive()
    }
}

impl<A: Aggregate, S: fmt::Debug> fmt::Debug for AggregatesBuilder<A, S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            store,
            capacity,
            retries,
            ..
        } = self;

        f.debug_struct("AggregatesBuilder")
            .field("aggregate", &type_name::<A>())
            .field("store", store)
            .field("capacity", capacity)
            .field("retries", retries)
            .finish_non_exhaustive()
    }
}
