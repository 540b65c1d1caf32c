//! Serializes a [`BloomFilter`] as bytes: its seed in little-endian order, followed by its encoded table.

use std::fmt;

use ::serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{Error, SeqAccess, Visitor},
};

use super::BloomFilter;

impl Serialize for BloomFilter {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.serialize_bytes(&[&self.seed.to_le_bytes()[..], &self.encode()].concat())
    }
}

impl<'de> Deserialize<'de> for BloomFilter {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        // Ask for owned bytes, because some formats limit the length of borrowed ones.
        deserializer.deserialize_byte_buf(FilterVisitor)
    }
}

struct FilterVisitor;

impl<'de> Visitor<'de> for FilterVisitor {
    type Value = BloomFilter;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("the bytes of a Bloom filter")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<BloomFilter, E> {
        let (seed, table) = bytes
            .split_first_chunk()
            .ok_or_else(|| E::invalid_length(bytes.len(), &self))?;
        BloomFilter::decode(table, u64::from_le_bytes(*seed)).map_err(E::custom)
    }

    /// Formats such as JSON write bytes as a sequence of numbers.
    fn visit_seq<A: SeqAccess<'de>>(self, mut numbers: A) -> Result<BloomFilter, A::Error> {
        let mut bytes = Vec::new();
        while let Some(byte) = numbers.next_element()? {
            bytes.push(byte);
        }

        self.visit_bytes(&bytes)
    }
}
