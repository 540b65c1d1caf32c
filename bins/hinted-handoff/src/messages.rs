//! The payload of a request, which contains its key and number, so that the receiver can check the order.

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

    /// The request with this number of a key, counted from 1.
    pub(crate) fn write(&self, key: usize, number: u64) -> Record {
        let mut payload = vec![b'.'; self.length];
        payload[..8].copy_from_slice(&(key as u64).to_be_bytes());
        payload[8..HEADER_LENGTH].copy_from_slice(&number.to_be_bytes());
        Record::new(payload).with_key(self.keys[key].clone())
    }
}

/// The id of a request, made of its key and number.
pub(crate) fn read(payload: &[u8]) -> Option<Id> {
    let (publisher, rest) = payload.split_first_chunk()?;
    Some(Id {
        publisher: u64::from_be_bytes(*publisher),
        sequence: u64::from_be_bytes(*rest.first_chunk()?),
    })
}
