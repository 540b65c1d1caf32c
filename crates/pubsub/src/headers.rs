//! The headers of a message, and their encoding.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

/// The size in bytes of the two lengths before each header.
const LENGTHS_SIZE: usize = 2 + 4;

/// The headers of a message: an ordered list of name-value pairs. A name may occur more than once.
///
/// Headers are stored in their wire format. Each one consists of the name's length (2 bytes), the value's length (4
/// bytes), the name and the value. Numbers are big-endian.
///
/// ```
/// use pubsub::Message;
///
/// # fn main() -> pubsub::Result<()> {
/// let message = Message::new(&"orders.created".parse()?, "7").with_header("region", "eu");
/// assert_eq!(message.headers().get("region"), Some("eu".as_bytes()));
/// # Ok(())
/// # }
/// ```
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Headers(Bytes);

impl Headers {
    pub(crate) const NONE: Self = Self(Bytes::new());

    /// Returns the value of the first header with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        let (_, value) = self.iter().find(|(candidate, _)| *candidate == name.as_bytes())?;
        Some(value)
    }

    /// Iterates over all headers, as names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut remaining = &self.0[..];
        std::iter::from_fn(move || read(&mut remaining))
    }

    /// Returns whether there are no headers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Adds a header, unless it is too long for the format. Returns whether it did.
    pub(crate) fn push(&mut self, name: &str, value: &[u8]) -> bool {
        let mut bytes = BytesMut::with_capacity(self.0.len() + LENGTHS_SIZE + name.len() + value.len());
        bytes.extend_from_slice(&self.0);
        let is_added = write(&mut bytes, name.as_bytes(), value);
        self.0 = bytes.freeze();
        is_added
    }

    /// Removes all headers with this name.
    pub(crate) fn remove(&mut self, name: &str) {
        if self.get(name).is_some() {
            let mut bytes = BytesMut::with_capacity(self.0.len());
            for (candidate, value) in self.iter() {
                if candidate != name.as_bytes() {
                    write(&mut bytes, candidate, value);
                }
            }
            self.0 = bytes.freeze();
        }
    }

    /// Parses headers from the wire format that [`encoded`](Self::encoded) returns. Returns `None` if any header is
    /// invalid.
    #[must_use]
    pub fn decode(bytes: Bytes) -> Option<Self> {
        let mut remaining = &bytes[..];
        while !remaining.is_empty() {
            read(&mut remaining)?;
        }
        Some(Self(bytes))
    }

    /// Returns the headers in their wire format.
    #[must_use]
    pub fn encoded(&self) -> &Bytes {
        &self.0
    }
}

/// Appends one header, unless it is too long for the format. Returns whether it did.
pub(crate) fn write(bytes: &mut BytesMut, name: &[u8], value: &[u8]) -> bool {
    let lengths = (u16::try_from(name.len()), u32::try_from(value.len()));
    let (Ok(name_len), Ok(value_len)) = lengths else {
        return false;
    };

    bytes.put_u16(name_len);
    bytes.put_u32(value_len);
    bytes.extend_from_slice(name);
    bytes.extend_from_slice(value);
    true
}

/// Returns the name and the value of the first header, and advances `bytes` past it. Returns `None` if there
/// is no complete header.
fn read<'a>(bytes: &mut &'a [u8]) -> Option<(&'a [u8], &'a [u8])> {
    let (name_len, remaining) = bytes.split_first_chunk::<2>()?;
    let (value_len, remaining) = remaining.split_first_chunk::<4>()?;
    let name_len = usize::from(u16::from_be_bytes(*name_len));
    let value_len = u32::from_be_bytes(*value_len) as usize;

    let (name, remaining) = remaining.split_at_checked(name_len)?;
    let (value, remaining) = remaining.split_at_checked(value_len)?;
    *bytes = remaining;
    Some((name, value))
}

impl fmt::Debug for Headers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let text = |bytes| String::from_utf8_lossy(bytes);
        f.debug_map()
            .entries(self.iter().map(|(name, value)| (text(name), text(value))))
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn truncated_headers_are_refused_or_fewer() {
        let mut headers = Headers::default();
        headers.push("a", b"1");
        headers.push("a", b"2");
        headers.push("", b"");

        let encoded = headers.encoded().to_vec();
        assert_eq!(Headers::decode(encoded.clone().into()), Some(headers.clone()));
        assert_eq!((headers.get("a"), headers.iter().count()), (Some(&b"1"[..]), 3));

        // A cut between two headers leaves valid ones, but fewer. Any other cut is refused.
        for len in 1..encoded.len() {
            let cut = Headers::decode(encoded[..len].to_vec().into());
            assert!(cut.is_none_or(|cut| cut.iter().count() < 3), "{len}");
        }
    }
}
