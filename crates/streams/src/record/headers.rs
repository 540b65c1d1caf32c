//! The headers of a record as bytes, for tables.

use bytes::Bytes;

use crate::Record;

/// Each header is encoded as the lengths of its name and value, followed by both.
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

/// Adds the encoded headers. Damaged ones are skipped.
pub(crate) fn decode(mut record: Record, headers: &Bytes) -> Record {
    let mut at = 0;
    while let Some(lengths) = headers.get(at..at + 8) {
        let length = |bytes: &[u8]| {
            bytes
                .iter()
                .fold(0, |length, byte| length << 8 | usize::from(*byte))
        };

        let name = at + 8 + length(&lengths[..4]);
        let value = length(&lengths[4..]);
        let (Some(text), true) = (headers.get(at + 8..name), name + value <= headers.len()) else {
            break;
        };

        let Ok(text) = str::from_utf8(text) else { break };
        record = record.with_header(text, headers.slice(name..name + value));
        at = name + value;
    }

    record
}
