//! The conversion between the values of a [`CqlSource`](super::CqlSource) and the bytes in its column.

use backends::Result;
use bytes::Bytes;

type Encode<V> = dyn Fn(&V, &mut Vec<u8>) -> Result<()> + Send + Sync;
type Decode<V> = dyn Fn(Bytes) -> Option<V> + Send + Sync;

/// Converts values to and from bytes.
pub(super) struct ValueCodec<V> {
    pub(super) encode: Box<Encode<V>>,
    pub(super) decode: Box<Decode<V>>,
}

impl ValueCodec<Bytes> {
    /// Returns the identity conversion for bytes.
    pub(super) fn identity() -> Self {
        let encode = |value: &Bytes, out: &mut Vec<u8>| {
            out.extend_from_slice(value);
            Ok(())
        };

        Self {
            encode: Box::new(encode),
            decode: Box::new(Some),
        }
    }
}

impl<V> ValueCodec<V> {
    pub(super) fn encode_to_vec(&self, value: &V) -> Result<Vec<u8>> {
        let mut bytes = Vec::new();
        (self.encode)(value, &mut bytes)?;
        Ok(bytes)
    }
}
