//! The payload of an entry: the id of its publisher and its number among the entries of that publisher, as
//! two big-endian `u32`, and then filler. The receiver checks the order by them.

use streams::Record;

/// The length of the header.
pub(crate) const HEADER_BYTES: usize = 8;

/// A record of `length` bytes whose key is the publisher. `number` counts from 1.
pub(crate) fn write(publisher: u32, number: u32, length: usize) -> Record {
    let mut payload = vec![b'.'; length];
    payload[..4].copy_from_slice(&publisher.to_be_bytes());
    payload[4..HEADER_BYTES].copy_from_slice(&number.to_be_bytes());
    Record::new(payload).with_key(publisher.to_be_bytes().to_vec())
}

/// Returns the publisher and the number.
pub(crate) fn read(payload: &[u8]) -> Option<(usize, u32)> {
    let (publisher, rest) = payload.split_first_chunk()?;
    Some((
        u32::from_be_bytes(*publisher) as usize,
        u32::from_be_bytes(*rest.first_chunk()?),
    ))
}
