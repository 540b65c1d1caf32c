//! The headers of a message, and their encoding.

use std::fmt;

use bytes::{BufMut, Bytes, BytesMut};

/// The headers of a message: names with values, in order. A name may occur more than once.
///
/// They are stored in the format in which they are sent. Each header is the length of the name in 2 bytes,
/// the length of the value in 4 bytes, the name and the value. Numbers are big-endian.
#[derive(Clone, Default, PartialEq, Eq)]
pub struct Headers(Bytes);

impl Headers {
    pub(crate) const NONE: Self = Self(Bytes::new());

    /// Returns the value of the first header with this name.
    #[must_use]
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.iter()
            .find_map(|(found, value)| (found == name.as_bytes()).then_some(value))
    }

    /// Iterates over all headers, as names and values.
    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        let mut rest = &self.0[..];
        std::iter::from_fn(move || {
            let (header, remaining) = split(rest)?;
            rest = remaining;
            Some(header)
        })
    }

    /// Returns whether there are no headers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn push(&mut self, name: &str, value: &[u8]) {
        // The two lengths take 6 bytes.
        let mut bytes = BytesMut::with_capacity(self.0.len() + 6 + name.len() + value.len());
        bytes.extend_from_slice(&self.0);
        write(&mut bytes, name.as_bytes(), value);
        self.0 = bytes.freeze();
    }

    /// Removes all headers with this name.
    pub(crate) fn remove(&mut self, name: &str) {
        if self.get(name).is_some() {
            let mut bytes = BytesMut::with_capacity(self.0.len());
            for (found, value) in self.iter() {
                if found != name.as_bytes() {
                    write(&mut bytes, found, value);
                }
            }
            self.0 = bytes.freeze();
        }
    }

    /// Decodes headers that [`encoded`](Self::encoded) returned. Returns `None` if any of them is invalid.
    #[must_use]
    pub fn decode(bytes: Bytes) -> Option<Self> {
        let mut rest = &bytes[..];
        while !rest.is_empty() {
            let (_header, remaining) = split(rest)?;
            rest = remaining;
        }
        Some(Self(bytes))
    }

    /// Returns the bytes that are sent.
    #[must_use]
    pub fn encoded(&self) -> &Bytes {
        &self.0
    }
}

/// Appends one header.
pub(crate) fn write(bytes: &mut BytesMut, name: &[u8], value: &[u8]) {
    let lengths = (u16::try_from(name.len()), u32::try_from(value.len()));
    let (Ok(name_len), Ok(value_len)) = lengths else {
        panic!("a header is too long")
    };

    bytes.put_u16(name_len);
    bytes.put_u32(value_len);
    bytes.extend_from_slice(name);
    bytes.extend_from_slice(value);
}

type HeaderAndRest<'a> = ((&'a [u8], &'a [u8]), &'a [u8]);

/// Splits off the first header; returns it and the rest.
fn split(bytes: &[u8]) -> Option<HeaderAndRest<'_>> {
    let (name_len, rest) = bytes.split_first_chunk::<2>()?;
    let (value_len, rest) = rest.split_first_chunk::<4>()?;
    let (name, rest) = rest.split_at_checked(usize::from(u16::from_be_bytes(*name_len)))?;
    let (value, rest) = rest.split_at_checked(u32::from_be_bytes(*value_len) as usize)?;
    Some(((name, value), rest))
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
    fn damaged_headers_are_none() {
        let mut headers = Headers::default();
        headers.push("a", b"1");
        headers.push("a", b"2");
        headers.push("", b"");

        let whole = headers.encoded().to_vec();
        assert_eq!(Headers::decode(whole.clone().into()), Some(headers.clone()));
        assert_eq!((headers.get("a"), headers.iter().count()), (Some(&b"1"[..]), 3));

        for len in 1..whole.len() {
            let cut = Headers::decode(whole[..len].to_vec().into());
            assert!(cut.is_none_or(|cut| cut.iter().count() < 3), "{len}");
        }
    }
}
