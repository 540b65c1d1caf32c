//! Events and snapshots as JSON. Feature `json`.

use serde::{Serialize, de::DeserializeOwned};

use crate::EventError;

/// Appends `value` as JSON to `payload`.
///
/// # Errors
///
/// If the value has no JSON form, such as a map whose keys are not strings.
pub fn encode<T: Serialize>(value: &T, payload: &mut Vec<u8>) -> Result<(), EventError> {
    serde_json::to_writer(payload, value).map_err(EventError::new)
}

/// Decodes what [`encode`] wrote.
///
/// # Errors
///
/// If the payload is not such a value.
pub fn decode<T: DeserializeOwned>(payload: &[u8]) -> Result<T, EventError> {
    serde_json::from_slice(payload).map_err(EventError::new)
}

/// Implements [`Event`](crate::Event) for an enum that supports serde. Each variant has the name and the
/// version of its stored form. Upcasts convert older forms. Deploy a release that reads a
/// new event before one that writes it: a reader that does not know an event parks its stream.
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
                $crate::json::encode(self, payload)
            }

            #[allow(clippy::unnested_or_patterns)]
            fn decode(
                name: &str,
                version: u32,
                payload: &[u8],
            ) -> ::std::result::Result<Self, $crate::EventError> {
                match (name, version) {
                    $(($name, $version))|+ => $crate::json::decode(payload),
                    _ => ::std::result::Result::Err($crate::EventError::unknown(name, version)),
                }
            }
        }
    };
}
