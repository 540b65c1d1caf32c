//! Events, and their stored form.

use std::{borrow::Cow, error, fmt};

use backends::{Error, ErrorKind};

/// An event of an aggregate. Events are kept forever, so each is stored with a name and a schema version.
///
/// With the feature `json`, the macro `json_event!` implements this for an enum that supports serde.
pub trait Event: Sized + Send + Sync + 'static {
    /// Converts events that older versions of your program have stored.
    const UPCASTS: &'static [Upcast] = &[];

    /// Returns the name and the version of the stored form.
    fn kind(&self) -> Kind;

    /// Serializes the event and appends it to `payload`.
    ///
    /// # Errors
    ///
    /// If the event cannot be encoded. Its command then fails with [`Invalid`](crate::ErrorKind::Invalid).
    fn encode(&self, payload: &mut Vec<u8>) -> Result<(), EventError>;

    /// Decodes the stored form of this name and version, after the [upcasts](Self::UPCASTS).
    ///
    /// # Errors
    ///
    /// If the name or version is unknown, as in an event of a later release, or if the payload is not valid.
    fn decode(name: &str, version: u32, payload: &[u8]) -> Result<Self, EventError>;
}

/// The name and the version of a stored event.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Kind {
    name: Cow<'static, str>,
    version: u32,
}

impl Kind {
    /// A kind of event that this program writes.
    #[must_use]
    pub const fn new(name: &'static str, version: u32) -> Self {
        Self {
            name: Cow::Borrowed(name),
            version,
        }
    }

    /// A kind of event that was read from a store.
    #[must_use]
    pub fn stored(name: &str, version: u32) -> Self {
        Self {
            name: Cow::Owned(name.to_owned()),
            version,
        }
    }

    /// The name, such as `deposited`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// The schema version. Increase it whenever you change how the event is serialized.
    #[must_use]
    pub const fn version(&self) -> u32 {
        self.version
    }
}

/// Converts a stored event from an older schema version to a newer one. The function must be pure, because it runs
/// every time such an event is read.
#[derive(Clone, Copy, Debug)]
pub struct Upcast {
    /// The name and version that the function converts.
    pub from: (&'static str, u32),
    /// The resulting name and version. Another upcast may continue from there.
    pub to: (&'static str, u32),
    /// Converts the payload.
    pub change: fn(&[u8]) -> Result<Vec<u8>, EventError>,
}

/// Reads an event of any known version: applies the upcasts of `E`, and then calls [`Event::decode`].
///
/// # Errors
///
/// The errors of the upcasts and of [`Event::decode`].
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

/// Why an event cannot be read or applied. In an [`EventHandler`](crate::EventHandler), it parks the stream
/// of the event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventError(Box<str>);

impl EventError {
    /// An error with this message.
    pub fn new(why: impl fmt::Display) -> Self {
        Self(why.to_string().into())
    }

    /// The error for a name and version that this program does not know.
    #[must_use]
    pub fn unknown(name: &str, version: u32) -> Self {
        Self::new(format_args!(
            "no event {name:?} of version {version} is known here"
        ))
    }
}

impl fmt::Display for EventError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl error::Error for EventError {}

/// [`Corrupt`](crate::ErrorKind::Corrupt), which is not retried.
impl From<EventError> for Error {
    fn from(error: EventError) -> Self {
        Self::new(ErrorKind::Corrupt, "event", "read", error.0)
    }
}
