//! The values of rows, which can be checked for damage and for their key.
//!
//! ```text
//! key (u64, big-endian) | sequence (u64, big-endian) | one filler byte, repeated up to the payload size
//! ```
//!
//! The *sequence* is a number that identifies the write, and the filler is computed from it and the key. The
//! *version* is assigned by the database, and is kept beside these bytes.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

/// A value begins with the key and the sequence number, followed by filler bytes.
pub(crate) const MIN_PAYLOAD: usize = 16;
const KEY_OFFSET: usize = 0;
const SEQUENCE_OFFSET: usize = 8;

/// A value in the cache: the bytes of a row, and the version that the database assigned to it.
#[derive(Clone, Debug)]
pub(crate) struct Value {
    /// Grows with each write of the row; zero in a value that is yet to be written.
    pub(crate) version: u64,
    /// An `Arc` has its reference count beside the bytes, so a hit touches one allocation.
    pub(crate) bytes: Arc<[u8]>,
    /// For a value that is being written: where the database reports its version.
    assigned_version: Option<AssignedVersion>,
}

/// Receives the version that the database assigns to a write.
#[derive(Clone, Debug, Default)]
pub(crate) struct AssignedVersion(Arc<AtomicU64>);

impl AssignedVersion {
    /// The version; zero before the write.
    pub(crate) fn version(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }
}

impl Value {
    /// The value of the row `key` as read from the database. `sequence` identifies the write that it came
    /// from.
    pub(crate) fn new(key: u64, sequence: u64, payload: usize, version: u64) -> Self {
        let mut bytes = Vec::with_capacity(payload);
        bytes.extend_from_slice(&key.to_be_bytes());
        bytes.extend_from_slice(&sequence.to_be_bytes());
        bytes.resize(payload.max(MIN_PAYLOAD), filler(key, sequence));

        Self {
            version,
            bytes: bytes.into(),
            assigned_version: None,
        }
    }

    /// A value from bytes that a database or a store returned.
    pub(crate) fn from_bytes(bytes: &[u8], version: u64) -> Self {
        Self {
            version,
            bytes: bytes.into(),
            assigned_version: None,
        }
    }

    /// A value to write, and the handle by which the writer learns its version afterwards.
    pub(crate) fn new_write(key: u64, sequence: u64, payload: usize) -> (Self, AssignedVersion) {
        let assigned_version = AssignedVersion::default();
        let value = Self {
            assigned_version: Some(assigned_version.clone()),
            ..Self::new(key, sequence, payload, 0)
        };
        (value, assigned_version)
    }

    /// Records the version that the database assigned to the write.
    pub(crate) fn set_version(&self, version: u64) {
        if let Some(assigned_version) = &self.assigned_version {
            assigned_version.0.store(version, Ordering::Release);
        }
    }

    /// Whether this is a complete value of the row `key`.
    pub(crate) fn belongs_to(&self, key: u64) -> bool {
        let (Some(stored_key), Some(sequence)) = (self.u64_at(KEY_OFFSET), self.u64_at(SEQUENCE_OFFSET))
        else {
            return false;
        };

        let filler = filler(key, sequence);
        // Unlike `all`, a fold never stops early, so the compiler can vectorize it.
        let wrong_bits = self.bytes[MIN_PAYLOAD..]
            .iter()
            .fold(0, |bits, byte| bits | (byte ^ filler));
        stored_key == key && wrong_bits == 0
    }

    #[inline]
    fn u64_at(&self, offset: usize) -> Option<u64> {
        let bytes = self.bytes.get(offset..offset + 8)?;
        Some(u64::from_be_bytes(bytes.try_into().ok()?))
    }
}

const fn filler(key: u64, sequence: u64) -> u8 {
    key.wrapping_mul(31).wrapping_add(sequence) as u8
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_row_is_known_by_its_key_and_every_byte() {
        let value = Value::new(7, 3, 100, 3);
        assert!(value.belongs_to(7) && !value.belongs_to(8));
        assert_eq!(value.bytes.len(), 100);

        let mut damaged = value.bytes.to_vec();
        damaged[99] ^= 1;
        assert!(!Value::from_bytes(&damaged, 3).belongs_to(7));
        assert!(!Value::from_bytes(&value.bytes[..15], 3).belongs_to(7));
    }

    #[test]
    fn a_write_learns_its_version() {
        let (value, assigned_version) = Value::new_write(1, 1, 16);
        assert_eq!(assigned_version.version(), 0);
        value.clone().set_version(9);
        assert_eq!(assigned_version.version(), 9);
    }
}
