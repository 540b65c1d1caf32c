//! What the expansion of [`json_event!`](crate::json_event) calls. None of it is public API.

use serde::{Serialize, de::DeserializeOwned};

use crate::{
    Event, EventError,
    json::{decode, json_error, rename},
};

/// Appends an event, and fails if it could not be read back.
pub fn encode_event<E>(event: &E, payload: &mut Vec<u8>) -> Result<(), EventError>
where
    E: Event + Serialize + DeserializeOwned,
{
    backends::__private::json::write_readable(payload, event).map_err(json_error)
}

/// Decodes an event of the kind `name` and `version`, whatever its variant was called when it was stored.
/// `variant` is what it is called in this program.
pub fn decode_event<E>(name: &str, version: u32, variant: &str, payload: &[u8]) -> Result<E, EventError>
where
    E: Event + DeserializeOwned,
{
    let has_kind = |event: &E| {
        let kind = event.kind();
        kind.name() == name && kind.version() == version
    };

    // The kind is also checked after a success, because the stored name may now belong to another variant.
    match decode(payload) {
        Ok(event) if has_kind(&event) => Ok(event),
        as_stored => rename::decode_renamed(payload, variant, has_kind).map_or(as_stored, Ok),
    }
}
