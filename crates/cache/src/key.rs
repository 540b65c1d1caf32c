//! Keys of rows and entries.

use std::{fmt, hash::Hash};

#[cfg(feature = "json")]
pub use self::json::JsonKey;

#[cfg(feature = "json")]
mod json;

/// Identifies a row in the cache and in the database.
///
/// This trait is implemented for strings, bytes, integers and tuples of up to four keys. With the `json` feature,
/// you can wrap any other serde type in `JsonKey`.
///
/// ```
/// use cache::Key;
///
/// #[derive(Clone, Debug, PartialEq, Eq, Hash)]
/// struct UserId(u64);
///
/// impl Key for UserId {
///     fn encode(&self, out: &mut Vec<u8>) {
///         self.0.encode(out);
///     }
///
///     fn decode(bytes: &[u8]) -> Option<Self> {
///         u64::decode(bytes).map(Self)
///     }
/// }
/// ```
pub trait Key: Clone + Eq + Hash + fmt::Debug + Send + Sync + 'static {
    /// Appends the bytes that represent this key on a server to `out`. Different keys must have different
    /// encodings.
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

impl_key_for_integers!(u8 u16 u32 u64 u128 usize i8 i16 i32 i64 i128 isize);

/// Implements [`Key`] for tuples.
macro_rules! impl_key_for_tuples {
    ($(($first:ident $(, $part:ident $index:tt)+))*) => {$(
        /// Encoded as its parts, separated by commas. Within a part, `,`, `:` and `%` are percent-encoded.
        impl<$first: Key $(, $part: Key)+> Key for ($first $(, $part)+) {
            fn encode(&self, out: &mut Vec<u8>) {
                encode_part(&self.0, out);
                $(
                    out.push(b',');
                    encode_part(&self.$index, out);
                )+
            }

            fn decode(bytes: &[u8]) -> Option<Self> {
                let mut parts = bytes.split(|byte| *byte == b',');
                let key = (decode_part::<$first>(parts.next()?)? $(, decode_part::<$part>(parts.next()?)?)+);
                parts.next().is_none().then_some(key)
            }
        }
    )*};
}

impl_key_for_tuples!((A, B 1) (A, B 1, C 2) (A, B 1, C 2, D 3));

/// The bytes that a part of a tuple cannot contain, and what stands for them. Without colons, no key reaches into
/// the entries of a cache with a longer name.
const ESCAPES: [(u8, &[u8]); 3] = [(b',', b"%2C"), (b':', b"%3A"), (b'%', b"%25")];

fn encode_part(part: &impl Key, out: &mut Vec<u8>) {
    let mut bytes = Vec::new();
    part.encode(&mut bytes);

    for byte in bytes {
        match ESCAPES.iter().find(|(reserved, _)| *reserved == byte) {
            Some((_, escape)) => out.extend_from_slice(escape),
            None => out.push(byte),
        }
    }
}

fn decode_part<K: Key>(mut encoded: &[u8]) -> Option<K> {
    let mut bytes = Vec::with_capacity(encoded.len());
    while let Some(&first) = encoded.first() {
        let escape = ESCAPES.iter().find(|(_, escape)| encoded.starts_with(escape));
        let (byte, len) = escape.map_or((first, 1), |(byte, escape)| (*byte, escape.len()));
        bytes.push(byte);
        encoded = &encoded[len..];
    }

    K::decode(&bytes)
}
