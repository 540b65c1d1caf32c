//! The payload of an entry: a [`Header`] of two big-endian `u32`, and then filler. The header lets the
//! benchmark check that the entries of each publisher stay in order.

use streams::Record;

/// The length of the header.
pub(crate) const HEADER_BYTES: usize = 8;

pub(crate) struct Header {
    pub(crate) publisher: u32,
    /// The number of the entry among those of its publisher, from 1.
    pub(crate) sequence: u32,
}

/// A record whose payload has `length` bytes, and whose key is the publisher.
pub(crate) fn record(publisher: u32, sequence: u32, length: usize) -> Record {
    let mut payload = vec![b'.'; length];
    payload[..4].copy_from_slice(&publisher.to_be_bytes());
    payload[4..HEADER_BYTES].copy_from_slice(&sequence.to_be_bytes());
    Record::new(payload).with_key(publisher.to_be_bytes().to_vec())
}

/// Reads the header; `None` if the payload is too short.
pub(crate) fn header(payload: &[u8]) -> Option<Header> {
    let (publisher, after_publisher) = payload.split_first_chunk()?;
    let sequence = after_publisher.first_chunk()?;

    Some(Header {
        publisher: u32::from_be_bytes(*publisher),
        sequence: u32::from_be_bytes(*sequence),
    })
}
