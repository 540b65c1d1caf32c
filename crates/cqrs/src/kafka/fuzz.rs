//! Properties of the records of the topic that hold for any input.
//! Seeded tests check them, and so do the targets in `fuzz/`.

#![allow(
    clippy::missing_panics_doc,
    reason = "each function panics if its property is broken"
)]

use rdkafka::message::Headers;

use super::record::{headers, parse, write};
use crate::{Recorded, backend::Batch};

/// A record is refused, or gives events that are written again without a change.
///
/// `bytes` are the length of the header with the metadata in one byte, that header, and the record.
pub fn record(bytes: &[u8]) {
    let Some(batch) = read(bytes) else { return };

    // A large batch does not fit into one record.
    let (written, count) = write(&batch, 0);
    assert!(written.len() <= bytes.len());

    let headers = headers(&batch, 0, count);
    let metadata = headers.as_ref().and_then(|headers| headers.get(0).value);
    let again = parse(0, &written, metadata, None).expect("a written record is valid");

    assert_eq!(again.len(), count);
    for (event, original) in again.iter().zip(batch.iter()) {
        assert_same(&event, &original);
    }
}

fn read(bytes: &[u8]) -> Option<Batch> {
    let (header_len, rest) = bytes.split_first()?;
    let (header, record) = rest.split_at_checked(usize::from(*header_len))?;
    parse(0, record, (!header.is_empty()).then_some(header), None)
}

fn assert_same(event: &Recorded<'_>, original: &Recorded<'_>) {
    assert_eq!(event.position(), original.position());
    assert_eq!(event.stream(), original.stream());
    assert_eq!(event.version(), original.version());
    assert_eq!(event.kind(), original.kind());
    assert_eq!(event.payload(), original.payload());
    assert_eq!(event.raw_metadata(), original.raw_metadata());
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_record_is_refused_or_written_again_without_a_change() {
        let mut batch = Batch::builder(0);
        assert!(batch.push(6, "account-a", 1, ("opened", 1), b"", &[]));
        assert!(batch.push(7, "account-b", 2, ("deposited", 4), b"xyz", &[]));
        let (written, _) = write(&batch.build_partial(), 0);

        // No header, and one in which only the second event has metadata.
        let headers: [&[u8]; 2] = [b"\0", b"\x0d\0\0\0\0\x05\0\0\0\x01a\xffb\xff"];
        let samples = headers.map(|header| [header, &written].concat());

        assert!(samples.iter().all(|sample| read(sample).is_some()));
        testkit::check_mutations(&samples, record);
    }
}
