//! Metadata of events, and its stored form.
//!
//! The stored form is empty if there are no entries. Otherwise it is the version of the format, 1 byte, and
//! then each name and each value, followed by the byte 255, which UTF-8 never contains. Backends store it
//! apart from the payload, where releases without metadata do not look.

use std::collections::BTreeMap;

use crate::EventError;

const FORMAT: u8 = 1;
const TERMINATOR: u8 = 0xff;

/// Key-value strings that are stored with an event, such as the user or the request that caused it. Metadata is not
/// part of the event itself, so [`Aggregate::apply`](crate::Aggregate::apply) does not see it.
///
/// Attach it with [`Aggregates::with_metadata`](crate::Aggregates::with_metadata), and read it with
/// [`Recorded::metadata`](crate::Recorded::metadata).
///
/// ```
/// let metadata = cqrs::Metadata::new().with("user", "ann").with("correlation_id", "request-17");
/// assert_eq!(metadata.get("user"), Some("ann"));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata(BTreeMap<String, String>);

impl Metadata {
    /// The maximum size of an event's metadata, in bytes. Besides the names and values, this includes an overhead of
    /// 2 bytes per entry and a 1-byte header.
    pub const MAX_BYTES: usize = 8 << 10;

    /// Creates empty metadata.
    #[must_use]
    pub const fn new() -> Self {
        Self(BTreeMap::new())
    }

    /// Adds an entry, replacing any existing entry with the same name.
    #[must_use]
    pub fn with(mut self, name: impl Into<String>, value: impl Into<String>) -> Self {
        self.0.insert(name.into(), value.into());
        self
    }

    /// Returns the value for `name`, or `None` if there is no such entry.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&str> {
        self.0.get(name).map(String::as_str)
    }

    /// Returns an iterator over the names and values, sorted by name.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &str)> {
        self.0.iter().map(|(name, value)| (name.as_str(), value.as_str()))
    }

    /// Returns whether there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        if self.is_empty() {
            return Vec::new();
        }

        let mut bytes = vec![FORMAT];
        for text in self.iter().flat_map(<[&str; 2]>::from) {
            bytes.extend(text.as_bytes());
            bytes.push(TERMINATOR);
        }

        bytes
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, EventError> {
        match bytes {
            [] => Ok(Self::new()),
            [FORMAT, entries @ ..] => {
                Self::decode_entries(entries).ok_or_else(|| EventError::new("the metadata is corrupt"))
            }
            [format, ..] => Err(EventError::new(format_args!(
                "the metadata has an unknown format version: {format}"
            ))),
        }
    }

    fn decode_entries(entries: &[u8]) -> Option<Self> {
        let mut texts = entries
            .strip_suffix(&[TERMINATOR])?
            .split(|byte| *byte == TERMINATOR);

        let mut metadata = Self::new();
        while let Some(name) = texts.next() {
            let value = texts.next()?;
            metadata = metadata.with(str::from_utf8(name).ok()?, str::from_utf8(value).ok()?);
        }

        Some(metadata)
    }
}

impl<N: Into<String>, V: Into<String>> FromIterator<(N, V)> for Metadata {
    fn from_iter<I: IntoIterator<Item = (N, V)>>(entries: I) -> Self {
        Self(
            entries
                .into_iter()
                .map(|(name, value)| (name.into(), value.into()))
                .collect(),
        )
    }
}

/// The stored metadata of consecutive events, each after its length: 4 bytes, little-endian. If none of the
/// events has metadata, there is no list.
#[cfg(any(feature = "scylla", feature = "kafka"))]
pub(crate) mod list {
    use crate::parts::take;

    pub(crate) fn push(list: &mut Vec<u8>, metadata: &[u8]) {
        list.extend((metadata.len() as u32).to_le_bytes());
        list.extend(metadata);
    }

    /// Takes the metadata of the next event, which is empty if there is no list. Returns `None` if the list
    /// ends too early.
    pub(crate) fn next<'a>(list: &mut Option<&'a [u8]>) -> Option<&'a [u8]> {
        let Some(rest) = list else { return Some(&[]) };
        let length = u32::from_le_bytes(take(rest)?);
        rest.split_off(..length as usize)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// Stored metadata must be readable in every later release.
    #[test]
    fn metadata_always_has_the_same_bytes() {
        assert_eq!(Metadata::new().encode(), b"");
        assert_eq!(
            Metadata::new().with("user", "ann").with("a", "").encode(),
            b"\x01a\xff\xffuser\xffann\xff"
        );
    }

    #[test]
    fn other_bytes_are_an_error() {
        for bytes in [
            // In this order: an unknown format, a format without entries, a name without a value, a value
            // without its terminator, and invalid UTF-8.
            &b"\x02a\xffb\xff"[..],
            b"\x01",
            b"\x01a\xff",
            b"\x01a\xffb",
            b"\x01a\xff\xc3\xff",
        ] {
            assert!(Metadata::decode(bytes).is_err(), "{bytes:?}");
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig {
            rng_seed: prop::test_runner::RngSeed::Fixed(1),
            ..ProptestConfig::default()
        })]

        #[test]
        fn any_entries_are_read_back(entries in prop::collection::vec(any::<(String, String)>(), 0..4)) {
            let metadata: Metadata = entries.into_iter().collect();
            prop_assert_eq!(Metadata::decode(&metadata.encode()), Ok(metadata));
        }
    }
}
