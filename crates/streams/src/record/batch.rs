//! Records that are received together.

use std::sync::Arc;

use bytes::Bytes;

use super::{Body, Record};

/// Copies records into a single allocation, which is cheaper than one for each. The memory is freed once none
/// of them is left.
#[derive(Debug, Default)]
pub(crate) struct RecordBatch {
    /// The key, the payload and the values of the headers of each record, one after the other.
    bytes: Vec<u8>,
    parts: Vec<RecordParts>,
}

/// The lengths of the parts of a record.
#[derive(Debug)]
struct RecordParts {
    key: usize,
    payload: usize,
    headers: Vec<(String, usize)>,
}

/// Limits after which a batch accepts no more records, in bytes and records.
const MAX_BYTES: usize = 16 * 1_024;
const MAX_RECORDS: usize = 256;

impl RecordParts {
    /// Splits the bytes of this record off the front of `bytes`, without copying them.
    fn split_from(self, bytes: &mut Bytes) -> Body {
        let mut body = Body {
            key: bytes.split_to(self.key),
            payload: bytes.split_to(self.payload),
            headers: Vec::new(),
        };
        for (name, length) in self.headers {
            body.set_header(&name, bytes.split_to(length));
        }

        body
    }
}

impl RecordBatch {
    pub(crate) fn add<'a>(
        &mut self,
        key: &[u8],
        payload: &[u8],
        headers: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) {
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(payload);

        let mut header_lengths = Vec::with_capacity(headers.size_hint().0);
        for (name, value) in headers {
            self.bytes.extend_from_slice(value);
            header_lengths.push((String::from_utf8_lossy(name).into_owned(), value.len()));
        }

        self.parts.push(RecordParts {
            key: key.len(),
            payload: payload.len(),
            headers: header_lengths,
        });
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes.len() >= MAX_BYTES || self.parts.len() >= MAX_RECORDS
    }

    /// Returns the records in their order, and starts a new batch.
    pub(crate) fn finish(&mut self) -> impl Iterator<Item = Record> {
        // The bytes are copied, so that the buffer can be reused for the next batch.
        let mut shared_bytes = Bytes::copy_from_slice(&self.bytes);

        self.bytes.clear();

        // One large record must not keep its memory reserved for all later batches.
        self.bytes.shrink_to(2 * MAX_BYTES);

        let batch: Arc<[Body]> = self
            .parts
            .drain(..)
            .map(|parts| parts.split_from(&mut shared_bytes))
            .collect();

        (0..batch.len()).map(move |index| Record {
            batch: Arc::clone(&batch),
            index: index as u32,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    #[test]
    fn records_keep_their_content_and_changing_one_leaves_the_others() {
        let mut batch = RecordBatch::default();
        batch.add(
            b"order-7",
            b"paid",
            [(&b"type"[..], &b"text"[..]), (b"to", b""), (b"type", b"json")].into_iter(),
        );

        batch.add(b"", b"sent", iter::empty());
        let mut records: Vec<Record> = batch.finish().collect();
        // Of the two headers `type`, the last one counts.
        let paid = Record::new("paid")
            .with_key("order-7")
            .with_header("type", "json")
            .with_header("to", Bytes::new());

        assert_eq!(records, [paid.clone(), Record::new("sent")]);
        // An empty key is no key, and `finish` has emptied the batch.
        assert_eq!((records[1].key(), batch.finish().count()), (None, 0));

        let changed = records.remove(1).with_key("order-8");
        assert_eq!(
            (&changed, &records[0]),
            (&Record::new("sent").with_key("order-8"), &paid)
        );
    }

    #[test]
    fn a_batch_is_full_by_its_bytes_and_by_its_records() {
        let mut batch = RecordBatch::default();
        (0..16).for_each(|_| batch.add(b"", &[0; 1_000], iter::empty()));
        assert!(!batch.is_full());
        batch.add(b"", &[0; 1_000], iter::empty());
        assert!(batch.is_full());
        assert_eq!(batch.finish().count(), 17);
        assert!(!batch.is_full());
        (0..256).for_each(|_| batch.add(b"", b"", iter::empty()));
        assert!(batch.is_full());
    }
}
