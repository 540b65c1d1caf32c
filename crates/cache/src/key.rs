//! Keys of rows and entries.

use std::{fmt, hash::Hash};

/// Identifies a row in the cache and in the database.
pub trait Key: Clone + Eq + Hash + fmt::Debug + Send + Sync + 'static {
    /// Appends the encoded key, as it is used on a server. Different keys must have different encodings.
    fn encode(&self, out: &mut Vec<u8>);

    /// Decodes a key. Returns `None` for invalid bytes.
    fn decode(bytes: &[u8]) -> Option<Self>;
}

impl Key for String {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self.as_bytes());
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Some(str::from_utf8(bytes).ok()?.to_owned())
    }
}

impl Key for Vec<u8> {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn decode(bytes: &[u8]) -> Option<Self> {
        Some(bytes.to_owned())
    }
}

/// Implements [`Key`] for integer types.
macro_rules! impl_key_for_integers {
    ($($number:ty)*) => {$(
        /// Encoded as decimal digits, which are readable in a console.
        impl Key for $number {
            fn encode(&self, out: &mut Vec<u8>) {
                use std::io::Write;

                // Writing to a vector cannot fail.
                let _ = write!(out, "{self}");
            }

            fn decode(bytes: &[u8]) -> Option<Self> {
                str::from_utf8(bytes).ok()?.parse().ok()
            }
        }
    )*};
}

impl_key_for_integers!(u32 u64 i32 i64 u128);
