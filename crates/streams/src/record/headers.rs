//! The headers of a record as bytes, for tables.

use bytes::Bytes;

use crate::Record;

/// Encodes each header as the length of its name and the length of its value, each a big-endian `u32`,
/// followed by the name and the value.
pub(crate) fn encode(record: &Record) -> Vec<u8> {
    let mut bytes = Vec::new();
    for (name, value) in record.headers() {
        bytes.extend((name.len() as u32).to_be_bytes());
        bytes.extend((value.len() as u32).to_be_bytes());
        bytes.extend(name.as_bytes());
        bytes.extend(&value[..]);
    }

    bytes
}

/// Adds the encoded headers. A damaged one ends them.
pub(crate) fn decode(mut record: Record, headers: &Bytes) -> Record {
    let mut rest = &headers[..];
    while let Some((name, value)) = next_header(&mut rest) {
        record = record.with_header(name, headers.slice_ref(value));
    }

    record
}

/// Splits the name and the value of the first header off `bytes`; `None` at the end, or if it is damaged.
fn next_header<'a>(bytes: &mut &'a [u8]) -> Option<(&'a str, &'a [u8])> {
    let (name_length, rest) = bytes.split_first_chunk()?;
    let (value_length, rest) = rest.split_first_chunk()?;
    let (name, rest) = rest.split_at_checked(u32::from_be_bytes(*name_length) as usize)?;
    let (value, rest) = rest.split_at_checked(u32::from_be_bytes(*value_length) as usize)?;

    *bytes = rest;
    Some((str::from_utf8(name).ok()?, value))
}
