//! Aggregates, and the results of their commands.

use std::{error, fmt};

use backends::{Error, RetryClass};

use crate::{Appended, Event, EventError, Position};

#[cfg(feature = "http")]
mod response;

/// The business rules of an entity such as an account or an order. An aggregate either rejects a command or turns it
/// into events.
///
/// Both methods must depend only on their arguments, because they run again after a conflict and whenever the state
/// is loaded.
///
/// ```
/// # #[derive(Debug, PartialEq)] struct SeatSold;
/// # impl cqrs::Event for SeatSold {
/// #     fn kind(&self) -> cqrs::Kind { cqrs::Kind::new("seat_sold", 1) }
/// #     fn encode(&self, _: &mut Vec<u8>) -> Result<(), cqrs::EventError> { Ok(()) }
/// #     fn decode(_: &str, _: u32, _: &[u8]) -> Result<Self, cqrs::EventError> { Ok(Self) }
/// # }
/// struct SellSeat;
///
/// #[derive(Clone, Default)]
/// struct Show {
///     sold: u32,
/// }
///
/// impl cqrs::Aggregate for Show {
///     const CATEGORY: &'static str = "show";
///     type Command = SellSeat;
///     type Event = SeatSold;
///     type Error = &'static str;
///
///     fn handle(&self, _: &SellSeat) -> Result<Vec<SeatSold>, &'static str> {
///         if self.sold < 100 { Ok(vec![SeatSold]) } else { Err("sold out") }
///     }
///
///     fn apply(&mut self, _: &SeatSold) {
///         self.sold += 1;
///     }
/// }
/// ```
///
/// # Coming from cqrs-es
///
/// | `cqrs-es` | here |
/// |---|---|
/// | `Aggregate::handle`, async and with services | `Aggregate::handle`, a pure function. Call services first, and put their responses in the command |
/// | `DomainEvent` | `json_event!`, or `Event` for another format |
/// | `CqrsFramework::execute` | `Aggregates::execute`, which retries after a conflict. It returns **before** views are updated, so query with `read_after` |
/// | `execute_with_metadata`, `EventEnvelope::metadata` | `with_metadata(&metadata).execute(..)`, `Recorded::metadata` |
/// | `Query`, `View` | a `Projection` in a `View`, or a `Reactor`. Both also get past events, and a reactor may get an event twice |
/// | `TestFramework` | `Scenario` |
pub trait Aggregate: Clone + Default + Send + Sync + 'static {
    /// The prefix of this aggregate's stream names, such as `account` in `account-alice`. It must not be empty or
    /// contain a `-`.
    const CATEGORY: &'static str;
    /// The commands that this aggregate handles, usually an enum.
    type Command: Send + Sync + 'static;
    /// The events that this aggregate produces, usually an enum.
    type Event: Event;
    /// The reason for rejecting a command.
    type Error: Send + 'static;

    /// Checks a command against the current state, and returns the events that it causes. Return an empty list if
    /// there is nothing to do.
    ///
    /// # Errors
    ///
    /// Returns an error if your rules reject the command.
    fn handle(&self, command: &Self::Command) -> Result<Vec<Self::Event>, Self::Error>;

    /// Applies an event to the state. This cannot fail, because the event has already happened. If it panics on an
    /// event of a new command, none of that command's events are stored.
    fn apply(&mut self, event: &Self::Event);
}

/// An aggregate whose state can be saved as a snapshot, so that loading it does not have to replay its whole stream.
///
/// ```
/// # #[derive(Debug, PartialEq)] struct Added;
/// # impl cqrs::Event for Added {
/// #     fn kind(&self) -> cqrs::Kind { cqrs::Kind::new("added", 1) }
/// #     fn encode(&self, _: &mut Vec<u8>) -> Result<(), cqrs::EventError> { Ok(()) }
/// #     fn decode(_: &str, _: u32, _: &[u8]) -> Result<Self, cqrs::EventError> { Ok(Self) }
/// # }
/// # #[derive(Clone, Default)] struct Counter(u32);
/// # impl cqrs::Aggregate for Counter {
/// #     const CATEGORY: &'static str = "counter"; type Command = (); type Event = Added; type Error = ();
/// #     fn handle(&self, _: &()) -> Result<Vec<Added>, ()> { Ok(vec![Added]) }
/// #     fn apply(&mut self, _: &Added) { self.0 += 1 }
/// # }
/// use cqrs::{EventError, Snapshot};
///
/// impl Snapshot for Counter {
///     const SCHEMA: u32 = 1;
///
///     fn encode_state(&self, bytes: &mut Vec<u8>) -> Result<(), EventError> {
///         bytes.extend(self.0.to_le_bytes());
///         Ok(())
///     }
///
///     fn decode_state(bytes: &[u8]) -> Result<Self, EventError> {
///         Ok(Self(u32::from_le_bytes(bytes.try_into().map_err(EventError::new)?)))
///     }
/// }
/// ```
pub trait Snapshot: Aggregate {
    /// The version of the snapshot format. Increase it when you change the format or the behavior of
    /// [`apply`](Aggregate::apply). Snapshots of other versions are ignored.
    const SCHEMA: u32;

    /// Serializes the state and appends it to `bytes`.
    ///
    /// # Errors
    ///
    /// Returns an error if the state cannot be encoded. In that case, or if [`decode_state`](Self::decode_state)
    /// rejects the result, no snapshot is stored, and the failure is reported in logs and metrics.
    fn encode_state(&self, bytes: &mut Vec<u8>) -> Result<(), EventError>;

    /// Deserializes a state that [`encode_state`](Self::encode_state) wrote.
    ///
    /// # Errors
    ///
    /// Returns an error if the bytes are invalid. The state is then rebuilt from the events.
    fn decode_state(bytes: &[u8]) -> Result<Self, EventError>;
}

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct CommandResult<E> {
    /// The events that the command caused, or an empty list if there was nothing to do. For a duplicate command,
    /// these are the events from its first execution. If a version of this crate before 0.1.0 stored those events,
    /// the list contains only the last one.
    pub events: Vec<E>,
    /// The version of the aggregate after the command.
    pub version: u64,
    /// The position of this write. Pass it to [`View::read_after`](crate::View::read_after) to read your own write.
    pub position: Position,
    /// Whether a command with this id was already executed. If so, `version` and `position` describe the first
    /// execution.
    pub repeated: bool,
}

impl<E> CommandResult<E> {
    /// The result of a command whose events were appended up to `at`.
    pub(crate) const fn new(events: Vec<E>, at: Appended) -> Self {
        Self {
            events,
            version: at.version,
            position: at.position,
            repeated: false,
        }
    }

    /// The result of a command that was done before, up to `first`. It does not have the events yet.
    pub(crate) const fn repeated(first: Appended) -> Self {
        Self {
            events: Vec::new(),
            version: first.version,
            position: first.position,
            repeated: true,
        }
    }
}

/// The state of an aggregate at a certain version.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Current<A> {
    /// The state of the aggregate.
    pub state: A,
    /// The number of events that were applied to the state, or 0 if the aggregate does not exist.
    pub version: u64,
    /// The position of the last event that was applied to the state.
    pub position: Position,
}

/// The error returned when a command is rejected or fails.
///
/// If a handler returns it, a rejection is a [refusal](RetryClass::Refused), and a failure has the class of its
/// [`Error`].
#[derive(Debug)]
#[non_exhaustive]
pub enum CommandError<E> {
    /// The aggregate rejected the command.
    Refused(E),
    /// The store failed, or every attempt conflicted with another writer
    /// ([`Conflict`](backends::ErrorKind::Conflict)). After an [`Ambiguous`](crate::Retry::Ambiguous) error, the
    /// command may have been executed, so retry it with the same id.
    Failed(Error),
}

impl<E> From<Error> for CommandError<E> {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

impl<E: fmt::Display> fmt::Display for CommandError<E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Refused(error) => error.fmt(f),
            Self::Failed(error) => error.fmt(f),
        }
    }
}

/// The reason for a rejection does not have to be an error type. For example, it can be a string.
impl<E: fmt::Debug + fmt::Display> error::Error for CommandError<E> {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        match self {
            Self::Refused(_) => Some(&RetryClass::Refused),
            Self::Failed(error) => error.source(),
        }
    }
}

/// Converts a rejected command into an [`Invalid`](backends::ErrorKind::Invalid) error, which is not retried. Store
/// errors are passed through unchanged.
impl<E: fmt::Display> From<CommandError<E>> for Error {
    fn from(error: CommandError<E>) -> Self {
        match error {
            CommandError::Refused(why) => Self::permanent(why),
            CommandError::Failed(error) => error,
        }
    }
}
