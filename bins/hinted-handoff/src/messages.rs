//! The payload of a request: its key and its number among the requests of that key, as two big-endian `u64`,
//! and then filler. The receiver checks the order by them.

use bytes::Bytes;
use streams::{Record, inbox::Id};

/// The length of the header.
pub(crate) const HEADER_LENGTH: usize = 16;

/// Creates requests of equal length for a set of keys.
#[derive(Debug)]
pub(crate) struct Messages {
    keys: Box<[Bytes]>,
    length: usize,
}

impl Messages {
    pub(crate) fn new(keys: usize, length: usize) -> Self {
        let name = |key: usize| Bytes::copy_from_slice(&(key as u64).to_be_bytes());
        Self {
            keys: (0..keys).map(name).collect(),
            length,
        }
    }

    /// Creates the request of `key` with this `number`, which counts from 1.
    pub(crate) fn write(&self, key: usize, number: u64) -> Record {
        let mut payload = vec![b'.'; self.length];
        payload[..8].copy_from_slice(&(key as u64).to_be_bytes());
        payload[8..HEADER_LENGTH].copy_from_slice(&number.to_be_bytes());
        Record::new(payload).with_key(self.keys[key].clone())
    }
}

/// The id of a request. The key takes the place of the id's publisher, and the number that of its sequence.
pub(crate) fn read(payload: &[u8]) -> Option<Id> {
    let (publisher, rest) = payload.split_first_chunk()?;
    Some(Id {
        publisher: u64::from_be_bytes(*publisher),
        sequence: u64::from_be_bytes(*rest.first_chunk()?),
    })
}
