//! Copies of sagas as of a mark, in parts that fit into records.
//!
//! Compaction writes a *mark* record to the topic, and then a *copy*: a snapshot of all sagas as they were at
//! the mark. The topic before the mark can then be deleted. A copy is split into *parts*, each of which is
//! one Kafka message. Below, a *record* is an entry in the history of a saga.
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
    codec::{Reader, put, put_bytes},
    memory::StoredSaga,
};

/// The usual length of a part in bytes.
pub(super) const PART_BYTES: usize = 256 << 10;

const RECORD_FOLLOWS: u8 = 1;
const END_OF_SAGA: u8 = 0;

/// Encodes sagas, and yields one part after the other.
pub(super) struct CopyParts<'a> {
    /// The length limit. Only a part with a single record exceeds it.
    max_bytes: usize,
    sagas: slice::Iter<'a, Arc<StoredSaga>>,
    /// The next saga, and the number of its records that were written.
    next: Option<(&'a StoredSaga, usize)>,
}

impl<'a> CopyParts<'a> {
    pub(super) fn of(sagas: &'a [Arc<StoredSaga>], max_bytes: usize) -> Self {
        Self {
            max_bytes,
            sagas: sagas.iter(),
            next: None,
        }
    }
}

impl Iterator for CopyParts<'_> {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut part = Vec::new();
        let max_bytes = self.max_bytes;

        while let Some((stored, from)) = self.next.take().or_else(|| Some((&**self.sagas.next()?, 0))) {
            let mut records = stored.records().skip(from).peekable();
            let fits = |part: &Vec<u8>, record: &&[u8]| part.len() + record.len() < max_bytes;
            if !part.is_empty() && !records.peek().is_some_and(|record| fits(&part, record)) {
                self.next = Some((stored, from));
                break;
            }

            put_head(&mut part, stored.head(), from);
            // The first record is always written, however large, so that every part makes progress.
            let mut written = from;
            while let Some(record) = records.next_if(|record| written == from || fits(&part, record)) {
                part.push(RECORD_FOLLOWS);
                put_bytes(&mut part, record);
                written += 1;
            }

            part.push(END_OF_SAGA);
            if records.peek().is_some() {
                self.next = Some((stored, written));
                break;
            }
        }

        (!part.is_empty()).then_some(part)
    }
}

fn put_head(out: &mut Vec<u8>, head: &Head, from: usize) {
    put_bytes(out, head.saga.as_str().as_bytes());
    out.push(head.phase.number());
    put(out, head.epoch);
    put_lease(out, &head.lease);
    out.push(head.is_cancelled.into());
    put(out, head.changed);
    put(out, from as u64);
}

/// Adds the sagas of a part to those of earlier ones. Returns `None` if the part is damaged. Reading a part
/// again changes nothing.
pub(super) fn read(part: &[u8], sagas: &mut BTreeMap<SagaId, StoredSaga>) -> Option<()> {
    let rest = &mut Reader(part);
    while !rest.0.is_empty() {
        let head = Head {
            saga: read_id(rest)?,
            phase: read_phase(rest)?,
            epoch: rest.number()?,
            length: 0,
            lease: read_lease(rest)?,
            is_cancelled: rest.byte()? != 0,
            changed: rest.number()?,
        };

        let mut index = rest.number()?;
        let stored = sagas
            .entry(head.saga.clone())
            .or_insert_with(|| StoredSaga::of(head));

        while rest.byte()? != END_OF_SAGA {
            let record = rest.bytes()?;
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
    use crate::{Append, Lease, Phase};

    #[test]
    fn sagas_come_back_from_parts_that_fit_into_records() {
        let lease = Lease {
            owner: "me".into(),
            until: 9,
        };

        let saga = |id: &str, lengths: &[usize]| {
            let mut stored = StoredSaga::begin(&id.into(), &lease, &vec![7; lengths[0]], 1);
            for (index, length) in (1..).zip(&lengths[1..]) {
                let record = vec![index as u8; *length];
                let append = Append {
                    epoch: 1,
                    place: index,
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
        let max_bytes = 900_000;

        let sagas = [
            saga("a", &[0]),
            saga("b", &[half, half, half, 0, 0, max_bytes, 1]),
            saga("c", &[max_bytes]),
            saga("d", &[1, 2, 3]),
        ];

        let parts: Vec<_> = CopyParts::of(&sagas, PART_BYTES).collect();
        assert!(
            parts.iter().all(|part| part.len() < max_bytes + 100) && parts.len() < 8,
            "{}",
            parts.len()
        );

        let mut read_back = BTreeMap::new();
        for part in parts.iter().flat_map(|part| [part, part]) {
            read(part, &mut read_back).unwrap();
        }

        assert!(
            read_back
                .into_values()
                .eq(sagas.iter().map(|stored| StoredSaga::clone(stored)))
        );

        assert_eq!(read(&parts[0][..parts[0].len() - 1], &mut BTreeMap::new()), None);

        assert_eq!(
            read(&parts[2], &mut BTreeMap::new()),
            None,
            "the beginning is missing"
        );

        assert_eq!(CopyParts::of(&[], PART_BYTES).next(), None);
    }
}
