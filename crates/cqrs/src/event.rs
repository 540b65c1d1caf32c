//! Events, and their stored form.

use std::{borrow::Cow, error, fmt};

use backends::{
    __private::{quote, without_classes},
    Error, ErrorKind, RetryClass,
};

/// An event of an aggregate. Events are kept forever, so each is stored with a name and a schema version.
///
/// With the `json` feature, the `json_event!` macro implements this trait for an enum that supports serde.
///
/// ```
/// use cqrs::{Event, EventError, Kind};
///
/// struct Deposited(u64);
///
/// impl Event for Deposited {
///     fn kind(&self) -> Kind {
///         Kind::new("deposited", 1)
///     }
///
///     fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError> {
///         payload.extend(self.0.to_le_bytes());
///         Ok(())
///     }
///
///     fn decode(name: &str, version: u32, payload: &[u8]) -> Result<Self, EventError> {
///         match (name, version) {
///             ("deposited", 1) => Ok(Self(u64::from_le_bytes(payload.try_into().map_err(EventError::new)?))),
///             _ => Err(EventError::unknown(name, version)),
///         }
///     }
/// }
/// ```
///
/// Events have no timestamp. If you need one, put it in the event or its metadata.
pub trait Event: Sized + Send + Sync + 'static {
    /// The conversions for events that were stored with an older schema version. There are none by default.
    const UPCASTS: &'static [Upcast] = &[];

    /// Returns the name and schema version that this event is stored under.
    fn kind(&self) -> Kind;

    /// Serializes the event and appends it to `payload`.
    ///
    /// # Errors
    ///
    /// Returns an error if the event cannot be encoded. The command that caused the event then fails with
    /// [`Invalid`](crate::ErrorKind::Invalid).
    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError>;

    /// Deserializes an event from its name, schema version and payload. Any [upcasts](Self::UPCASTS) have already been
    /// applied.
    ///
    /// # Errors
    ///
    /// Returns an error if the payload is invalid, or if the name or version is unknown, for example because a newer
    /// version of your program wrote the event.
    fn decode(name: &str, version: u32, payload: &[u8]) -> Result<Self, EventError>;
}

/// The name and schema version that identify a type of event in the store.
///
/// ```
/// let kind = cqrs::Kind::new("deposited", 2);
/// assert_eq!((kind.name(), kind.version()), ("deposited", 2));
/// ```
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Kind {
    name: Cow<'static, str>,
    version: u32,
}

impl Kind {
    /// Creates a kind from a static name and a schema version. Use this to implement [`Event::kind`].
    #[must_use]
    pub const fn new(name: &'static str, version: u32) -> Self {
        Self {
            name: Cow::Borrowed(name),
            version,
        }
    }

    /// Creates a kind from a name that is only known at run time, such as one read from a store. The name is copied.
    #[must_use]
    pub fn stored(name: &str, version: u32) -> Self {
        Self {
            name: Cow::Owned(name.to_owned()),
            version,
        }
    }

    /// Returns the name of the event, such as `deposited`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Returns the schema version. Increase it whenever you change how the event is serialized.
    #[must_use]
    pub const fn version(&self) -> u32 {
        self.version
    }
}

/// Converts a stored event from an older schema version to a newer one. The function must be pure, because it runs
/// every time such an event is read.
///
/// ```
/// use cqrs::{EventError, Upcast};
///
/// const UPCASTS: &[Upcast] = &[Upcast { from: ("deposited", 1), to: ("deposited", 2), change: add_currency }];
///
/// /// Version 1 had no currency, because all amounts were in euros.
/// fn add_currency(payload: &[u8]) -> Result<Vec<u8>, EventError> {
///     let mut converted = payload.to_vec();
///     converted.extend_from_slice(b" EUR");
///     Ok(converted)
/// }
/// ```
#[derive(Clone, Copy, Debug)]
pub struct Upcast {
    /// The name and schema version of the events to convert.
    pub from: (&'static str, u32),
    /// The name and schema version after the conversion. If they match the `from` of another upcast, that upcast is
    /// applied next.
    pub to: (&'static str, u32),
    /// The function that converts the old payload into the new one.
    pub change: fn(&[u8]) -> Result<Vec<u8>, EventError>,
}

/// Deserializes an event that may have an older schema version. This applies the upcasts of `E`, and then calls
/// [`Event::decode`].
///
/// # Errors
///
/// Returns any error from an upcast or from [`Event::decode`].
pub fn read_event<E: Event>(name: &str, version: u32, payload: &[u8]) -> Result<E, EventError> {
    let upcast_from = |from: (&str, u32)| E::UPCASTS.iter().find(|upcast| upcast.from == from);
    let Some(mut upcast) = upcast_from((name, version)) else {
        return E::decode(name, version, payload);
    };

    let mut payload = (upcast.change)(payload)?;
    // A chain uses each upcast at most once, and one was applied above. This limit also ends a cycle.
    for _ in 1..E::UPCASTS.len() {
        let Some(next) = upcast_from(upcast.to) else { break };
        payload = (next.change)(&payload)?;
        upcast = next;
    }

    let (name, version) = upcast.to;
    E::decode(name, version, &payload)
}

/// The error returned when an event cannot be encoded, decoded or applied.
///
/// It is [permanent](RetryClass::Permanent). If an [`EventHandler`](crate::EventHandler) returns it, the event's stream
/// is [parked](crate::Parked).
///
/// ```
/// use cqrs::EventError;
///
/// fn owner(payload: &[u8]) -> Result<&str, EventError> {
///     std::str::from_utf8(payload).map_err(EventError::new)
/// }
/// ```
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventError(Box<str>);

impl EventError {
    /// Creates an error with the given message.
    pub fn new(why: impl fmt::Display) -> Self {
        Self(without_classes(why.to_string()).into())
    }

    /// Creates the error for an unknown event name or schema version. Return it from [`Event::decode`].
    #[must_use]
    pub fn unknown(name: &str, version: u32) -> Self {
        Self::new(format_args!("unknown event {} of version {version}", quote(name)))
    }
}

impl fmt::Display for EventError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl error::Error for EventError {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        Some(&RetryClass::Permanent)
    }
}

/// Converts to a [`Corrupt`](crate::ErrorKind::Corrupt) error, which is still [permanent](RetryClass::Permanent).
impl From<EventError> for Error {
    fn from(error: EventError) -> Self {
        Self::new(ErrorKind::Corrupt, "event", "read", error.0).with_class(RetryClass::Permanent)
    }
}
