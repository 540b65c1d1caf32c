//! JSON encoding for events and snapshots. Requires the `json` feature.

use std::fmt::Display;

use backends::__private::excerpt;
use serde::{Serialize, de::DeserializeOwned};

use crate::EventError;

pub(crate) mod rename;

/// Serializes `value` as JSON and appends it to `payload`.
///
/// # Errors
///
/// Returns an error if JSON cannot represent the value, for example NaN, infinity, or a map whose keys are structs.
pub fn encode<T: Serialize>(value: &T, payload: &mut Vec<u8>) -> Result<(), EventError> {
    backends::__private::json::write(payload, value).map_err(json_error)
}

/// Deserializes a value from JSON that was written by [`encode`].
///
/// # Errors
///
/// Returns an error if the payload is not valid JSON for a `T`.
pub fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, EventError> {
    backends::__private::json::from_slice(payload).map_err(json_error)
}

/// Shortens an error of serde, which may repeat a part of the payload.
pub(crate) fn json_error(error: impl Display) -> EventError {
    EventError::new(excerpt(error))
}

/// Implements [`Event`](crate::Event) for an enum that implements serde's `Serialize` and `Deserialize`, and stores it
/// as JSON.
///
/// You give each variant the name and schema version that it is stored under. To read older versions, add upcasts.
/// When you add an event, deploy the code that reads it before the code that writes it, because a reader that meets an
/// unknown event parks that event's stream.
///
/// You can rename a variant in Rust, because events are matched to variants by their stored name and version. To
/// rename a field, use `#[serde(alias)]` or an upcast. An event that could not be read back, such as one that contains
/// NaN, is rejected before it is stored. A `Some` whose content serializes to `null` is read back as `None`.
///
/// ```
/// use cqrs::{EventError, Upcast};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Serialize, Deserialize)]
/// enum AccountEvent {
///     Opened { owner: String },
///     Deposited { cents: u64 },
/// }
///
/// cqrs::json_event!(AccountEvent { Opened = "opened" 1, Deposited = "deposited" 2 } upcasts &[Upcast {
///     from: ("deposited", 1),
///     to: ("deposited", 2),
///     change: in_cents,
/// }]);
///
/// /// Version 1 had whole units.
/// fn in_cents(payload: &[u8]) -> Result<Vec<u8>, EventError> {
///     let old = std::str::from_utf8(payload).map_err(EventError::new)?;
///     let units: u64 = old.trim_matches(|c: char| !c.is_ascii_digit()).parse().map_err(EventError::new)?;
///     Ok(format!(r#"{{"Deposited":{{"cents":{}}}}}"#, units * 100).into_bytes())
/// }
///
/// let read = cqrs::read_event::<AccountEvent>("deposited", 1, br#"{"Deposited":{"units":5}}"#);
/// assert!(matches!(read, Ok(AccountEvent::Deposited { cents: 500 })));
/// ```
#[macro_export]
macro_rules! json_event {
    ($event:ty { $($variant:ident = $name:literal $version:literal),+ $(,)? } $(upcasts $upcasts:expr)?) => {
        impl $crate::Event for $event {
            $(const UPCASTS: &'static [$crate::Upcast] = $upcasts;)?

            fn kind(&self) -> $crate::Kind {
                match self {
                    $(Self::$variant { .. } => $crate::Kind::new($name, $version),)+
                }
            }

            fn encode(&self, payload: &mut ::std::vec::Vec<u8>) -> ::std::result::Result<(), $crate::EventError> {
                $crate::__private::encode_event(self, payload)
            }

            // Several variants may have one kind.
            #[allow(unreachable_patterns)]
            fn decode(
                name: &str,
                version: u32,
                payload: &[u8],
            ) -> ::std::result::Result<Self, $crate::EventError> {
                let variant = match (name, version) {
                    $(($name, $version) => ::std::stringify!($variant),)+
                    _ => return ::std::result::Result::Err($crate::EventError::unknown(name, version)),
                };
                $crate::__private::decode_event(name, version, variant, payload)
            }
        }
    };
}
