//! Copies of sagas as of a mark, in parts that fit into records.
//!
//! A part contains one saga after the other: the id, the phase, the epoch, the lease, whether a cancel was
//! requested, the time of the last change, and the number of its records in earlier parts. Its records
//! follow, each after a 1, and a 0 ends them.

use std::{collections::BTreeMap, slice, sync::Arc};

use super::command::{put_lease, read_id, read_lease, read_phase};
use crate::{
    Head, SagaId,
    codec::{Reader, put, put_bytes},
    memory::StoredSaga,
};

/// The usual length of a part in bytes.
pub(super) const PART: usize = 256 << 10;

pub(super) struct CopyParts<'a> {
    /// The length limit. Only a part with a single record exceeds it.
    most: usize,
    sagas: slice::Iter<'a, Arc<StoredSaga>>,
    /// The next saga, and the number of its records that were written.
    next: Option<(&'a StoredSaga, usize)>,
}

impl<'a> CopyParts<'a> {
    pub(super) fn of(sagas: &'a [Arc<StoredSaga>], most: usize) -> Self {
        Self {
            most,
            sagas: sagas.iter(),
            next: None,
        }
    }
}

impl Iterator for CopyParts<'_> {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut part = Vec::new();
        let most = self.most;

        while let Some((kept, from)) = self.next.take().or_else(|| Some((&**self.sagas.next()?, 0))) {
            let mut records = kept.records().skip(from).peekable();
            let fits = |part: &Vec<u8>, record: &&[u8]| part.len() + record.len() < most;
            if !part.is_empty() && !records.peek().is_some_and(|record| fits(&part, record)) {
                self.next = Some((kept, from));
                break;
            }

            put_head(&mut part, kept.head(), from);
            let mut written = from;
            while let Some(record) = records.next_if(|record| written == from || fits(&part, record)) {
                part.push(1);
                put_bytes(&mut part, record);
                written += 1;
            }

            part.push(0);
            if records.peek().is_some() {
                self.next = Some((kept, written));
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

        let mut place = rest.number()?;
        let kept = sagas
            .entry(head.saga.clone())
            .or_insert_with(|| StoredSaga::of(head));

        while rest.byte()? != 0 {
            let record = rest.bytes()?;
            let length = kept.head().length;
            if place > length {
                return None;
            }

            if place == length {
                kept.restore(record);
            }
            place += 1;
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
            let mut kept = StoredSaga::begin(&id.into(), &lease, &vec![7; lengths[0]], 1);
            for (place, length) in (1..).zip(&lengths[1..]) {
                let record = vec![place as u8; *length];
                let append = Append {
                    epoch: 1,
                    place,
                    record: Some(&record),
                    phase: Phase::Parked,
                    until: None,
                    at: place,
                };

                kept.append(append).unwrap();
            }

            Arc::new(kept)
        };

        let half = PART / 2;
        let most = 900_000;

        let sagas = [
            saga("a", &[0]),
            saga("b", &[half, half, half, 0, 0, most, 1]),
            saga("c", &[most]),
            saga("d", &[1, 2, 3]),
        ];

        let parts: Vec<_> = CopyParts::of(&sagas, PART).collect();
        assert!(
            parts.iter().all(|part| part.len() < most + 100) && parts.len() < 8,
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
                .eq(sagas.iter().map(|kept| StoredSaga::clone(kept)))
        );

        assert_eq!(read(&parts[0][..parts[0].len() - 1], &mut BTreeMap::new()), None);

        assert_eq!(
            read(&parts[2], &mut BTreeMap::new()),
            None,
            "the beginning is missing"
        );

        assert_eq!(CopyParts::of(&[], PART).next(), None);
    }
}
