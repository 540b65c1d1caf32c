//! Detects JSON that was written for an earlier form of a type.
//!
//! Serde gives a missing field its default, so a release that has added an `Option` would read `None` from
//! the entries of the one before, whatever the database has.
//!
//! A field that `skip_serializing_if` omits is missing from a current entry too. So the JSON is followed by a *mark*
//! for each such field, which says that the writer knew it. Marks consist of whitespace, which 0.1.12 ignores.

use std::{
    array,
    io::{self, Write},
};

use serde::Serialize;
use serde_json::Value;

use crate::shape::Shape;

/// Each byte of a mark holds two bits of the field's id, lowest first.
const MARK_LEN: usize = 16;
const MARK_DIGITS: [u8; 4] = *b" \t\n\r";

/// Appends the marks of the fields that `value` omits to its JSON.
pub(super) fn append_marks(value: &impl Serialize, json: &mut Vec<u8>) {
    json.extend(Shape::of(value).skipped_fields.into_iter().flat_map(mark));
}

/// Returns whether the writer of `payload`, from which `value` was read, knew every field of `value`.
pub(super) fn are_complete(payload: &[u8], value: &impl Serialize) -> bool {
    let json = payload.trim_ascii_end();
    let (marks, _) = payload[json.len()..].as_chunks::<MARK_LEN>();

    let skipped = Shape::of(value).skipped_fields;
    skipped.into_iter().all(|id| marks.contains(&mark(id))) && has_written_fields(json, value)
}

fn mark(id: u32) -> [u8; MARK_LEN] {
    array::from_fn(|index| MARK_DIGITS[(id >> (2 * index)) as usize % MARK_DIGITS.len()])
}

/// Returns whether `json` has every field that `value` writes.
fn has_written_fields(json: &[u8], value: &impl Serialize) -> bool {
    // Nearly always, the value writes the same bytes again. That is checked without an allocation.
    let mut stored = Checksum::default();
    stored.add(json);
    let mut written = Checksum::default();
    if serde_json::to_writer(&mut written, value).is_ok() && written == stored {
        return true;
    }

    match (serde_json::from_slice(json), serde_json::to_value(value)) {
        (Ok(stored), Ok(written)) => has_fields_of(&stored, &written),
        // Nothing is known to be missing.
        _ => true,
    }
}

fn has_fields_of(stored: &Value, written: &Value) -> bool {
    match (stored, written) {
        (Value::Object(stored), Value::Object(written)) => written.iter().all(|(name, written)| {
            stored
                .get(name)
                .is_some_and(|stored| has_fields_of(stored, written))
        }),
        (Value::Array(stored), Value::Array(written)) => stored
            .iter()
            .zip(written)
            .all(|(stored, written)| has_fields_of(stored, written)),
        _ => true,
    }
}

/// A checksum that ignores the order of bytes, because a hash map writes its entries in any order.
#[derive(Default, PartialEq, Eq)]
struct Checksum {
    len: usize,
    sum_of_squares: u64,
}

impl Checksum {
    fn add(&mut self, bytes: &[u8]) {
        self.len += bytes.len();
        self.sum_of_squares += bytes.iter().map(|byte| u64::from(*byte).pow(2)).sum::<u64>();
    }
}

impl Write for Checksum {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.add(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
