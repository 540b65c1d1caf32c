//! Properties that hold for any input. Seeded tests check them, and so do the targets in `fuzz/`.

#![allow(
    clippy::missing_panics_doc,
    reason = "each function panics if its property is broken"
)]

use bytes::Bytes;

use crate::{
    Raw,
    envelope::{self, Envelope},
};

/// A stored entry has no value, or its value is all that follows the header.
pub fn entry(bytes: &[u8]) {
    let entry = envelope::read::<String, _>(Bytes::copy_from_slice(bytes), &Raw);
    if let Envelope::Content(content) = entry
        && let Some(value) = content.value
    {
        assert_eq!(value.as_bytes(), &bytes[envelope::HEADER_LEN..]);
    }
}
