//! Records that are received together.

use std::sync::Arc;

use bytes::Bytes;

use super::{Body, Record};

/// Copies records into a single allocation, which is cheaper than one for each. The memory is freed once none
/// of them is left.
#[derive(Debug, Default)]
pub(crate) struct RecordBatch {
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
const FULL: usize = 16 * 1_024;
const MOST: usize = 256;

impl RecordBatch {
    pub(crate) fn add<'a>(
        &mut self,
        key: &[u8],
        payload: &[u8],
        headers: impl Iterator<Item = (&'a [u8], &'a [u8])>,
    ) {
        self.bytes.extend_from_slice(key);
        self.bytes.extend_from_slice(payload);
        let headers = headers.map(|(name, value)| {
            self.bytes.extend_from_slice(value);
            (String::from_utf8_lossy(name).into_owned(), value.len())
        });
        let headers = headers.collect();

        self.parts.push(RecordParts {
            key: key.len(),
            payload: payload.len(),
            headers,
        });
    }

    pub(crate) fn is_full(&self) -> bool {
        self.bytes.len() >= FULL || self.parts.len() >= MOST
    }

    /// Returns the records in their order, and starts a new batch.
    pub(crate) fn finish(&mut self) -> impl Iterator<Item = Record> {
        let all = Bytes::copy_from_slice(&self.bytes);
        let mut at = 0;
        self.bytes.clear();

        // One large record must not keep its memory reserved for all later batches.
        self.bytes.shrink_to(2 * FULL);

        let mut next = |length| {
            let part = all.slice(at..at + length);
            at += length;
            part
        };

        let body = |RecordParts {
                        key,
                        payload,
                        headers,
                    }| {
            let mut body = Body {
                key: next(key),
                payload: next(payload),
                headers: Vec::new(),
            };

            headers
                .into_iter()
                .for_each(|(name, length)| body.set(&name, next(length)));
            body
        };

        let batch: Arc<[Body]> = self.parts.drain(..).map(body).collect();
        (0..batch.len()).map(move |at| Record {
            batch: Arc::clone(&batch),
            at: at as u32,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::iter;

    use super::*;

    #[test]
    fn records_of_a_batch_are_what_was_added_and_change_alone() {
        let mut batch = RecordBatch::default();
        batch.add(
            b"order-7",
            b"paid",
            [(&b"type"[..], &b"text"[..]), (b"to", b""), (b"type", b"json")].into_iter(),
        );

        batch.add(b"", b"sent", iter::empty());
        let mut records: Vec<Record> = batch.finish().collect();
        let paid = Record::new("paid")
            .with_key("order-7")
            .with_header("type", "json")
            .with_header("to", Bytes::new());

        assert_eq!(records, [paid.clone(), Record::new("sent")]);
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
