//! Snapshots of sagas as of a mark, in parts that fit into Kafka messages.
//!
//! Compaction writes a message called the *mark* to the topic, and then a snapshot of all sagas as they were
//! at the mark. The topic before the mark can then be deleted. A snapshot is split into *parts*, each of
//! which is one Kafka message. In the rest of this file, a *record* is an entry in the history of a saga.
//!
//! ```text
//! part: sagas, up to the end
//! saga: id, phase, epoch, lease, cancel flag, time of the last change,
//!       number of its records in earlier parts,
//!       for each record the byte 1 and the record, and then the byte 0
//! ```
//!
//! A saga with many records may continue in the next part, which repeats its head.

use std::{collections::BTreeMap, slice, sync::Arc};

use super::command::{put_lease, read_id, read_lease, read_phase};
use crate::{
    Head, SagaId,
    codec::{Reader, put_bytes, put_number},
    memory::StoredSaga,
};

/// The usual length of a part in bytes.
pub(super) const PART_BYTES: usize = 256 << 10;

const RECORD_FOLLOWS: u8 = 1;
const END_OF_SAGA: u8 = 0;

/// Encodes sagas, and yields one part after the other.
pub(super) struct SnapshotParts<'a> {
    /// The length limit. Only a part with a single record exceeds it.
    max_bytes: usize,
    sagas: slice::Iter<'a, Arc<StoredSaga>>,
    /// A saga that did not fit into the last part, and the index of its first unwritten record.
    postponed: Option<(&'a StoredSaga, usize)>,
}

impl<'a> SnapshotParts<'a> {
    pub(super) fn of(sagas: &'a [Arc<StoredSaga>], max_bytes: usize) -> Self {
        Self {
            max_bytes,
            sagas: sagas.iter(),
            postponed: None,
        }
    }

    /// The saga to write next, and the index of its first unwritten record.
    fn next_saga(&mut self) -> Option<(&'a StoredSaga, usize)> {
        if self.postponed.is_some() {
            return self.postponed.take();
        }
        let stored = self.sagas.next()?;
        Some((stored, 0))
    }

    fn fits(&self, part: &[u8], record: &[u8]) -> bool {
        part.len() + record.len() < self.max_bytes
    }
}

impl Iterator for SnapshotParts<'_> {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut part = Vec::new();

        while let Some((stored, first_index)) = self.next_saga() {
            // If not even the next record of this saga fits, the saga is left to the next part.
            let mut records = stored.records().skip(first_index).peekable();
            let has_space = records.peek().is_some_and(|record| self.fits(&part, record));
            if !part.is_empty() && !has_space {
                self.postponed = Some((stored, first_index));
                break;
            }

            put_head(&mut part, stored.head(), first_index);
            let mut next_index = first_index;
            // The first record is always written, however large, so that every part makes progress.
            while let Some(record) =
                records.next_if(|record| next_index == first_index || self.fits(&part, record))
            {
                part.push(RECORD_FOLLOWS);
                put_bytes(&mut part, record);
                next_index += 1;
            }
            part.push(END_OF_SAGA);

            if records.peek().is_some() {
                self.postponed = Some((stored, next_index));
                break;
            }
        }

        (!part.is_empty()).then_some(part)
    }
}

/// Writes the fields of a saga that precede its records. `first_index` is the number of its records in
/// earlier parts.
fn put_head(out: &mut Vec<u8>, head: &Head, first_index: usize) {
    put_bytes(out, head.saga.as_str().as_bytes());
    out.push(head.phase.number());
    put_number(out, head.epoch);
    put_lease(out, &head.lease);
    out.push(head.is_cancelled.into());
    put_number(out, head.changed);
    put_number(out, first_index as u64);
}

/// Adds the sagas of a part to those of earlier ones. Returns `None` if the part is damaged. Reading a part
/// again changes nothing.
pub(super) fn read(part: &[u8], sagas: &mut BTreeMap<SagaId, StoredSaga>) -> Option<()> {
    let reader = &mut Reader::new(part);
    while !reader.is_empty() {
        let head = Head {
            saga: read_id(reader)?,
            phase: read_phase(reader)?,
            epoch: reader.number()?,
            // `restore` counts the records as they are added below.
            length: 0,
            lease: read_lease(reader)?,
            is_cancelled: reader.byte()? != 0,
            changed: reader.number()?,
        };

        // The index of the first record that this part has of the saga.
        let mut index = reader.number()?;
        let stored = sagas
            .entry(head.saga.clone())
            .or_insert_with(|| StoredSaga::without_records(head));

        while reader.byte()? != END_OF_SAGA {
            let record = reader.bytes()?;
            let length = stored.head().length;
            // A higher index means that a part is missing. A lower one is a record that was read before.
            if index > length {
                return None;
            }

            if index == length {
                stored.restore(record);
            }
            index += 1;
        }
    }

    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        Phase,
        backend::{Append, Lease},
    };

    #[test]
    fn sagas_are_restored_from_parts_of_limited_size() {
        let lease = Lease {
            owner: "me".into(),
            until: 9,
        };

        // A saga with records of these lengths.
        let saga = |id: &str, lengths: &[usize]| {
            let mut stored = StoredSaga::begin(&id.into(), &lease, &vec![7; lengths[0]], 1);
            for (index, length) in (1..).zip(&lengths[1..]) {
                let record = vec![index as u8; *length];
                let append = Append {
                    epoch: 1,
                    index,
                    record: Some(&record),
                    phase: Phase::Parked,
                    until: None,
                    at: index,
                };

                stored.append(append).unwrap();
            }

            Arc::new(stored)
        };

        let half = PART_BYTES / 2;
        // The length of the largest record. It exceeds `PART_BYTES`, so its part does too.
        let max_bytes = 900_000;

        let sagas = [
            saga("a", &[0]),
            saga("b", &[half, half, half, 0, 0, max_bytes, 1]),
            saga("c", &[max_bytes]),
            saga("d", &[1, 2, 3]),
        ];

        let parts: Vec<_> = SnapshotParts::of(&sagas, PART_BYTES).collect();
        assert!(
            parts.iter().all(|part| part.len() < max_bytes + 100) && parts.len() < 8,
            "{}",
            parts.len()
        );

        // Each part is read twice, which must change nothing.
        let mut read_back = BTreeMap::new();
        for part in parts.iter().flat_map(|part| [part, part]) {
            read(part, &mut read_back).unwrap();
        }

        assert!(
            read_back
                .into_values()
                .eq(sagas.iter().map(|stored| StoredSaga::clone(stored)))
        );

        // A part without its last byte is damaged.
        assert_eq!(read(&parts[0][..parts[0].len() - 1], &mut BTreeMap::new()), None);

        assert_eq!(
            read(&parts[2], &mut BTreeMap::new()),
            None,
            "the beginning is missing"
        );

        assert_eq!(SnapshotParts::of(&[], PART_BYTES).next(), None);
    }
}
