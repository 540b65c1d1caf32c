//! The payload of a request: its key and its sequence number among the requests of that key, as two
//! big-endian `u64`, and then filler. They let the receiver check the order of each key.

use bytes::Bytes;
use streams::{Record, inbox::Id};

/// The length of the header.
pub(crate) const HEADER_LENGTH: usize = 16;

/// Creates requests of equal length for a set of keys.
#[derive(Debug)]
pub(crate) struct Messages {
    /// The bytes of each key, which all of its requests share.
    keys: Box<[Bytes]>,
    /// The size of a payload in bytes.
    length: usize,
}

impl Messages {
    pub(crate) fn new(keys: usize, length: usize) -> Self {
        Self {
            keys: (0..keys as u64)
                .map(|key| Bytes::copy_from_slice(&key.to_be_bytes()))
                .collect(),
            length,
        }
    }

    /// Creates the request of `key` with this `sequence` number, which counts from 1.
    pub(crate) fn request(&self, key: usize, sequence: u64) -> Record {
        let mut payload = vec![b'.'; self.length];
        payload[..8].copy_from_slice(&(key as u64).to_be_bytes());
        payload[8..HEADER_LENGTH].copy_from_slice(&sequence.to_be_bytes());
        Record::new(payload).with_key(self.keys[key].clone())
    }
}

/// The id by which duplicates of a request are found; `None` if the payload is too short. An `Id` is a
/// publisher and a sequence number, so each key counts as a publisher.
pub(crate) fn id(payload: &[u8]) -> Option<Id> {
    let (key, after_key) = payload.split_first_chunk()?;
    let sequence = after_key.first_chunk()?;

    Some(Id {
        publisher: u64::from_be_bytes(*key),
        sequence: u64::from_be_bytes(*sequence),
    })
}
