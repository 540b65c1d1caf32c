//! The arguments and results of an append.

use std::{
    error, fmt,
    hash::{BuildHasher, RandomState},
    ops::Range,
    sync::{
        LazyLock,
        atomic::{AtomicU64, Ordering},
    },
};

use backends::{__private::excerpt, Error, ErrorKind, Result, RetryClass};
use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

use crate::{
    Event, Kind, Metadata, Position, Recorded,
    stamp::{Base, Fingerprint, random_stamp},
};

/// An idempotency key for a command. A command with an id takes effect only once, no matter how often you send it.
///
/// ```
/// use cqrs::CommandId;
///
/// // A client that retries a request sends the same key, so its command gets the same id.
/// assert_eq!(CommandId::from_text("order-17"), CommandId::from_text("order-17"));
/// assert_ne!(CommandId::unique(), CommandId::unique());
/// ```
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct CommandId(pub u128);

impl CommandId {
    /// Derives an id from a string that a client chose, such as the value of the `Idempotency-Key` header.
    #[must_use]
    pub fn from_text(text: &str) -> Self {
        Self(xxh3_128(text.as_bytes()))
    }

    /// Generates a new, unique id.
    #[must_use]
    pub fn unique() -> Self {
        // The high half is a random number for this process, and the low half counts its calls.
        static PROCESS: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(0));
        static COUNT: AtomicU64 = AtomicU64::new(0);
        let count = COUNT.fetch_add(1, Ordering::Relaxed);
        Self(u128::from(*PROCESS) << 64 | u128::from(count))
    }

    /// Derives an id for a command that you send in response to the event at `position`. `source` is the name of the
    /// sender, and `index` distinguishes several commands for the same event. The same arguments always give the same
    /// id.
    ///
    /// If the store is restored from a backup, a new event can reuse the position of a lost event. This function then
    /// returns the same ids for both events. In a reactor, use [`CommandIds`](crate::CommandIds) instead, which
    /// avoids this problem.
    #[must_use]
    pub fn following(source: &str, position: Position, index: u16) -> Self {
        // The position and the index are stored unhashed, so ids of the same source cannot collide.
        // From the highest bit: hash of the source (32 bits), index (16), shard (16), number (64).
        let source = u128::from(xxh3_128(source.as_bytes()) as u32);
        let event = u128::from(position.shard & 0xffff) << 64 | u128::from(position.number);
        Self(source << 96 | u128::from(index) << 80 | event)
    }

    /// The id for an event with this stamp, which differs from the id for any other event at its position.
    pub(crate) fn with_stamp(self, stamp: u32) -> Self {
        Self(xxh3_128_with_seed(&self.0.to_le_bytes(), stamp.into()))
    }

    /// A second id, derived from this one, under which the first event of a command with several events is
    /// stored. The id itself leads to the last event.
    pub(crate) fn of_first_event(self) -> Self {
        Self(xxh3_128(&self.0.to_be_bytes()))
    }
}

/// A list of events to append atomically to one stream. The events can come from one or more commands.
///
/// ```
/// # #[derive(Debug, PartialEq)] struct Added;
/// # impl cqrs::Event for Added {
/// #     fn kind(&self) -> cqrs::Kind { cqrs::Kind::new("added", 1) }
/// #     fn encode(&self, _: &mut Vec<u8>) -> Result<(), cqrs::EventError> { Ok(()) }
/// #     fn decode(_: &str, _: u32, _: &[u8]) -> Result<Self, cqrs::EventError> { Ok(Self) }
/// # }
/// use cqrs::{CommandId, NewEvents};
///
/// let mut events = NewEvents::new();
/// events.add(&[Added, Added], Some(CommandId::from_text("request-17")))?;
/// assert_eq!(events.len(), 2);
/// # Ok::<(), cqrs::Error>(())
/// ```
#[derive(Clone, Debug, Default)]
pub struct NewEvents {
    events: Vec<EventBounds>,
    /// The payloads of all events, one after the other.
    payload: Vec<u8>,
    /// The stored metadata, once for each command.
    metadata: Vec<u8>,
    /// Commands with an id, each with the number of events up to its last one.
    commands: Vec<(CommandId, usize)>,
    /// The stamp of the append, if its writer has to know it.
    pub(crate) stamp: Option<u64>,
    pub(crate) base: Option<Base>,
}

#[derive(Clone, Debug)]
struct EventBounds {
    kind: Kind,
    /// The end of the payload of this event.
    end: usize,
    metadata: Range<usize>,
}

impl NewEvents {
    /// The maximum size of an encoded event, in bytes.
    pub const MAX_BYTES: usize = 1 << 20;

    /// Creates an empty list.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Encodes the events of one command and adds them to the list. If you pass an id as `command`, the store uses it
    /// to detect duplicates.
    ///
    /// # Errors
    ///
    /// Returns [`Invalid`](crate::ErrorKind::Invalid) if an event cannot be encoded or is larger than
    /// [`MAX_BYTES`](Self::MAX_BYTES), or if the list already contains this command id. In that case, nothing is
    /// added.
    pub fn add<E: Event>(&mut self, events: &[E], command: Option<CommandId>) -> Result<()> {
        self.add_encoded(events, command, &[])
    }

    /// Like [`add`](Self::add), but also attaches `metadata` to each event.
    ///
    /// # Errors
    ///
    /// Returns [`Invalid`](crate::ErrorKind::Invalid) if the metadata is larger than [`Metadata::MAX_BYTES`], and in
    /// the same cases as [`add`](Self::add).
    pub fn add_with_metadata<E: Event>(
        &mut self,
        events: &[E],
        command: Option<CommandId>,
        metadata: &Metadata,
    ) -> Result<()> {
        self.add_encoded(events, command, &metadata.encode())
    }

    fn add_encoded<E: Event>(
        &mut self,
        events: &[E],
        command: Option<CommandId>,
        metadata: &[u8],
    ) -> Result<()> {
        if metadata.len() > Metadata::MAX_BYTES {
            let text = format!(
                "the metadata has {} bytes, but the limit is {}",
                metadata.len(),
                Metadata::MAX_BYTES
            );
            return Err(Error::new(ErrorKind::Invalid, "event", "append", text));
        }

        let events_before = self.events.len();
        let payload_before = self.payload.len();
        let metadata_range = self.metadata.len()..self.metadata.len() + metadata.len();

        // After an error, the events that were added before it are removed again.
        if let Err(reason) = self.encode_events(events, command, &metadata_range) {
            self.events.truncate(events_before);
            self.payload.truncate(payload_before);
            return Err(Error::new(ErrorKind::Invalid, "event", "append", reason));
        }

        self.metadata.extend_from_slice(metadata);

        // The id of a command without events is not stored.
        if let Some(command) = command
            && !events.is_empty()
        {
            self.commands.push((command, self.events.len()));
        }

        Ok(())
    }

    /// Checks and encodes events. `metadata_range` is where their metadata will be.
    fn encode_events<E: Event>(
        &mut self,
        events: &[E],
        command: Option<CommandId>,
        metadata_range: &Range<usize>,
    ) -> Result<(), String> {
        if command.is_some_and(|command| self.has(command)) {
            return Err("this list of events already contains a command with the same id".to_owned());
        }

        for event in events {
            let start = self.payload.len();
            event
                .encode(&mut self.payload)
                .map_err(|error| error.to_string())?;

            let end = self.payload.len();
            let kind = event.kind();

            if end - start > Self::MAX_BYTES {
                let max = Self::MAX_BYTES;
                return Err(format!(
                    "the event `{}` has {} bytes, but the limit is {max}",
                    excerpt(kind.name()),
                    end - start
                ));
            }

            if kind.name().len() > usize::from(u8::MAX) {
                return Err("the event name is longer than 255 bytes".to_owned());
            }

            self.events.push(EventBounds {
                kind,
                end,
                metadata: metadata_range.clone(),
            });
        }

        Ok(())
    }

    /// Adds the events of a command so that a repetition can find all of them: if there are several, the
    /// first one gets an id, too.
    pub(crate) fn add_command<E: Event>(
        &mut self,
        events: &[E],
        command: Option<CommandId>,
        metadata: &[u8],
    ) -> Result<()> {
        self.add_encoded(events, command, metadata)?;

        if let Some(command) = command
            && events.len() > 1
        {
            // Stores check the ids in order. This one comes second, so a repetition is reported under the id
            // of the command itself.
            let up_to_first_event = self.events.len() - events.len() + 1;
            self.commands.push((command.of_first_event(), up_to_first_event));
        }

        Ok(())
    }

    /// Makes the append fail with a conflict unless `last` is still the stream's last event. Checking the version
    /// is not enough after the store was restored from a backup, because the stream may have reached the same
    /// version with different events. [`Aggregates`](crate::Aggregates) makes this check for every command.
    ///
    /// This has no effect if the store does not support [stamps](crate::backend::Capability::stamps).
    pub fn build_on(&mut self, last: &Recorded<'_>) {
        let number = last.position().number;
        self.base = last.stamp().map(|stamp| Base { number, stamp });
    }

    /// Returns the event that must be the stream's last for the append to succeed, or `None` if there is no such
    /// condition. See [`build_on`](Self::build_on). You only need this to implement a backend.
    #[must_use]
    pub const fn base(&self) -> Option<Base> {
        self.base
    }

    /// Returns a stamp, a random number below 2^63 that identifies this append.
    ///
    /// If you implement a backend, call this once per append and store the result with the events. When you read the
    /// events back, pass the stamp to [`BatchBuilder::set_stamp`](crate::backend::BatchBuilder::set_stamp) for each
    /// event.
    #[must_use]
    pub fn stamp(&self) -> u64 {
        self.stamp.unwrap_or_else(random_stamp)
    }

    /// The fingerprint that the last event has once it is stored.
    pub(crate) fn last_fingerprint(&self) -> Fingerprint {
        self.iter()
            .last()
            .map(|(kind, payload)| Fingerprint::new(self.stamp, kind, payload))
            .unwrap_or_default()
    }

    /// Returns whether the list contains a command with this id.
    #[must_use]
    pub fn has(&self, command: CommandId) -> bool {
        self.commands.iter().any(|(id, _)| *id == command)
    }

    /// Returns the number of events in the list.
    #[must_use]
    pub const fn len(&self) -> usize {
        self.events.len()
    }

    /// Returns whether there are no events.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// Returns an iterator over the kind and serialized payload of each event, in order.
    pub fn iter(&self) -> impl Iterator<Item = (&Kind, &[u8])> {
        let mut start = 0;
        self.events.iter().map(move |EventBounds { kind, end, .. }| {
            let payload = &self.payload[start..*end];
            start = *end;
            (kind, payload)
        })
    }

    /// Returns an iterator over the encoded metadata of each event, in order. The slice is empty for an event without
    /// metadata. A backend stores these bytes, and passes them unchanged to
    /// [`BatchBuilder::push`](crate::backend::BatchBuilder::push) when it reads the event.
    pub fn raw_metadata(&self) -> impl Iterator<Item = &[u8]> {
        self.events
            .iter()
            .map(|event| &self.metadata[event.metadata.clone()])
    }

    /// Returns whether any event has metadata.
    #[must_use]
    pub fn has_metadata(&self) -> bool {
        self.raw_metadata().any(|metadata| !metadata.is_empty())
    }

    /// Returns an iterator over the commands that have an id. Each item is `(id, end)`, where `end` is the index in
    /// this list just past the command's last event.
    pub fn commands(&self) -> impl Iterator<Item = (CommandId, usize)> {
        self.commands.iter().copied()
    }

    /// The approximate size of the events when they are stored together, in bytes.
    #[cfg(feature = "scylla")]
    pub(crate) fn stored_bytes(&self) -> usize {
        // The sizes are those of `scylla/stored_append.rs`.
        const EVENT_HEADER: usize = 9;
        const METADATA_MARKER: usize = 9;
        const METADATA_LENGTH: usize = 4;
        const COMMAND: usize = 20;
        const STAMP: usize = 17;

        let mut bytes = STAMP + self.payload.len() + COMMAND * self.commands.len();
        for event in &self.events {
            bytes += EVENT_HEADER + event.kind.name().len() + event.metadata.len();
        }
        if self.has_metadata() {
            bytes += METADATA_MARKER + METADATA_LENGTH * self.events.len();
        }

        bytes
    }

    pub(crate) fn clear(&mut self) {
        self.events.clear();
        self.payload.clear();
        self.metadata.clear();
        self.commands.clear();
        self.stamp = None;
        self.base = None;
    }

    /// Returns an id by which the whole append can be found. Gives the last command an id if it has none.
    pub(crate) fn ensure_id(&mut self) -> CommandId {
        let event_count = self.events.len();
        let last_command = self.commands.iter().rfind(|(_, end)| *end == event_count);
        if let Some((command, _)) = last_command {
            return *command;
        }

        let command = CommandId::unique();
        self.commands.push((command, event_count));
        command
    }
}

/// The version and position of the last event that an append or a command stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Appended {
    /// The version of the stream after the last event.
    pub version: u64,
    /// The position of the last event in the log of its shard.
    pub position: Position,
}

/// The error returned when an append fails.
///
/// If a handler returns it, a conflict is [transient](RetryClass::Transient), and a failure has the class of its
/// [`Error`]. A duplicate is [permanent](RetryClass::Permanent) and no refusal, because the first append has had its
/// effect. Most handlers should treat a duplicate as a success instead.
#[derive(Debug)]
#[non_exhaustive]
pub enum AppendError {
    /// The stream is not at the expected version, or its last event is not the one passed to [`NewEvents::build_on`].
    Conflict {
        /// The stream's current version.
        version: u64,
    },
    /// One of the commands was already appended to this stream, so this call appended nothing.
    Repeated {
        /// The id of the duplicate command.
        command: CommandId,
        /// The result of the original append: the version and position of the command's last event.
        first: Appended,
    },
    /// The store failed. After an [`Ambiguous`](crate::Retry::Ambiguous) error, the events may or may not have been
    /// appended. It is safe to retry if the commands have ids, because each id is stored only once.
    Failed(Error),
}

impl From<Error> for AppendError {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl fmt::Display for AppendError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Conflict { version } => write!(f, "append conflict: the stream is at version {version}"),
            Self::Repeated { first, .. } => {
                write!(f, "the command was already appended at version {}", first.version)
            }
            Self::Failed(error) => error.fmt(f),
        }
    }
}

impl error::Error for AppendError {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        match self {
            Self::Failed(error) => error.source(),
            Self::Repeated { .. } => Some(&RetryClass::Permanent),
            Self::Conflict { .. } => None,
        }
    }
}
