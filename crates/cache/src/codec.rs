//! Codecs, which convert values to and from bytes on a server.

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;
#[cfg(feature = "json")]
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::Result;

#[cfg(feature = "json")]
mod fields;

/// Converts values to bytes and back.
///
/// An entry that was written by a codec with a different [`fingerprint`](Self::fingerprint) is treated as a miss.
/// Two versions of your program with different value types can therefore run side by side, although each reloads
/// the rows that the other has cached.
pub trait Codec<V>: Send + Sync + 'static {
    /// Returns a number that identifies the format. Change it whenever the codec can no longer decode values that
    /// it encoded earlier.
    fn fingerprint(&self) -> u64;

    /// Appends the bytes of `value` to `out`.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) for a value that cannot be encoded.
    fn encode(&self, value: &V, out: &mut Vec<u8>) -> Result<()>;

    /// Decodes a value, or returns `None` if the bytes are invalid. The value can keep `bytes` to avoid a copy.
    fn decode(&self, bytes: Bytes) -> Option<V>;
}

/// A codec that stores [`Bytes`], `Vec<u8>` and `String` values unchanged. `Bytes` are read without a copy.
///
/// All three types share one format and one fingerprint. Bytes that are not valid UTF-8 cannot be read as a
/// `String`.
///
/// ```
/// use cache::{Codec, Raw};
///
/// let mut bytes = Vec::new();
/// Raw.encode(&"hello".to_owned(), &mut bytes)?;
/// assert_eq!(bytes, b"hello");
/// # Ok::<(), cache::Error>(())
/// ```
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Raw;

impl Raw {
    fn fingerprint() -> u64 {
        xxh3_64(b"raw 1")
    }
}

/// Implements [`Codec`] on [`Raw`] for each type, with the given conversion from bytes.
macro_rules! impl_raw_codec {
    ($($type:ty: |$bytes:ident| $decode:expr;)*) => {$(
        impl Codec<$type> for Raw {
            fn fingerprint(&self) -> u64 {
                Self::fingerprint()
            }

            fn encode(&self, value: &$type, out: &mut Vec<u8>) -> Result<()> {
                out.extend_from_slice(value.as_ref());
                Ok(())
            }

            fn decode(&self, $bytes: Bytes) -> Option<$type> {
                $decode
            }
        }
    )*};
}

impl_raw_codec! {
    Bytes: |bytes| Some(bytes);
    Vec<u8>: |bytes| Some(bytes.into());
    String: |bytes| String::from_utf8(bytes.into()).ok();
}

/// A codec that encodes values as JSON with serde. Requires the `json` feature.
///
/// Values that do not survive a JSON round trip are rejected and never cached. This applies to NaN, infinite
/// numbers and `Some(None)`. It also applies to a struct that is serialized without a required field, for example
/// one that has `skip_serializing_if` but no `default`. A field with `#[serde(skip)]` comes back as its default.
///
/// Two programs share entries only if their value types have the same Rust path, or if they use the same
/// [name](Self::named).
///
/// An entry that was written before the type gained a field is a miss, even if serde has a default for that field.
/// To detect this, the codec serializes each value again after reading it, which takes about 2 µs per kB. The
/// exception is a `skip_serializing_if` field in a struct that is flattened or has a flattened field, because serde
/// does not report it. If you add one, raise the version in [`named`](Self::named).
///
/// ```
/// use cache::{Backend, Json, SimpleCache};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> cache::Result<()> {
/// let backend = Backend::open("memory:").await?; // or "redis://10.0.0.1"
/// let scores: SimpleCache<String, Vec<u32>> =
///     SimpleCache::builder().open_with(&backend, "scores", Json::named("scores", 1)).await?;
/// # Ok(())
/// # }
/// ```
#[cfg(feature = "json")]
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Json {
    fingerprint: Option<u64>,
}

#[cfg(feature = "json")]
impl Json {
    /// Creates a JSON codec that identifies its entries by the Rust path of the value type. If you rename or move
    /// the type, every existing entry becomes a miss. A compiler upgrade may have the same effect. Use
    /// [`named`](Self::named) if you deploy often, or if programs share the entries.
    #[must_use]
    pub const fn new() -> Self {
        Self { fingerprint: None }
    }

    /// Creates a JSON codec that identifies its entries by `name` and `version`. Entries that were written with a
    /// different name or version are misses.
    ///
    /// Increase the version after a change that serde cannot detect, such as a field that keeps its name and type
    /// but has a new meaning.
    #[must_use]
    pub fn named(name: &str, version: u32) -> Self {
        Self {
            fingerprint: Some(Self::fingerprint_of(name, version)),
        }
    }

    fn fingerprint_of(name: &str, version: u32) -> u64 {
        // The upper half of the seed distinguishes this hash from those of other codecs.
        let codec_tag = u64::from(u32::from_be_bytes(*b"JSON"));
        let seed = (codec_tag << 32) | u64::from(version);
        xxh3_64_with_seed(name.as_bytes(), seed)
    }
}

#[cfg(feature = "json")]
impl Default for Json {
    fn default() -> Self {
        Self::new()
    }
}

#[cfg(feature = "json")]
impl<V: serde::Serialize + serde::de::DeserializeOwned> Codec<V> for Json {
    fn fingerprint(&self) -> u64 {
        self.fingerprint
            .unwrap_or_else(|| Self::fingerprint_of(std::any::type_name::<V>(), 0))
    }

    fn encode(&self, value: &V, out: &mut Vec<u8>) -> Result<()> {
        use backends::__private::{excerpt, json};

        let invalid = |error: json::Error| {
            let message = format!("the value cannot be stored as JSON: {}", excerpt(error));
            crate::Error::new(crate::ErrorKind::Invalid, "json", "encode", message)
        };

        let start = out.len();
        json::write_checked(out, value).map_err(invalid)?;

        // A reader looks for the marks of the value that it gets, which may omit more fields than `value` does.
        let read: V = json::from_slice(&out[start..]).map_err(invalid)?;
        fields::append_marks(&read, out);
        Ok(())
    }

    fn decode(&self, bytes: Bytes) -> Option<V> {
        let value = backends::__private::json::from_slice(&bytes).ok()?;
        fields::are_complete(&bytes, &value).then_some(value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn round_trip<V, C: Codec<V>>(codec: &C, value: &V) -> Option<V> {
        let mut out = b"before".to_vec();
        codec.encode(value, &mut out).unwrap();
        assert!(out.starts_with(b"before"), "it appends");
        codec.decode(Bytes::from(out).slice(6..))
    }

    #[test]
    fn raw_values_round_trip() {
        for text in ["", "text"] {
            assert_eq!(round_trip(&Raw, &text.to_owned()).as_deref(), Some(text));
            assert_eq!(
                round_trip(&Raw, &text.as_bytes().to_vec()).as_deref(),
                Some(text.as_bytes())
            );
            assert_eq!(
                round_trip(&Raw, &Bytes::from(text)).as_deref(),
                Some(text.as_bytes())
            );
        }

        assert_eq!(Codec::<String>::decode(&Raw, Bytes::from_static(&[0xff])), None);
    }

    #[cfg(feature = "json")]
    #[test]
    fn json_round_trips_has_distinct_fingerprints_and_refuses_lossy_values() {
        let value = vec![(1_u32, "one".to_owned())];
        assert_eq!(round_trip(&Json::new(), &value), Some(value));
        assert_eq!(
            Codec::<u8>::decode(&Json::new(), Bytes::from_static(b"256")),
            None
        );

        // The fingerprint depends on the name and the version, or else on the type.
        let of = |codec: Json| Codec::<u8>::fingerprint(&codec);
        assert_eq!(of(Json::named("user", 1)), of(Json::named("user", 1)));
        assert_ne!(of(Json::named("user", 1)), of(Json::named("user", 2)));
        assert_ne!(of(Json::named("user", 1)), of(Json::named("users", 1)));
        assert_ne!(of(Json::new()), Codec::<u16>::fingerprint(&Json::new()));

        // JSON would turn non-finite numbers and `Some(None)` into `null`, which reads back as `None`.
        let refused = |value: &Option<f64>| Json::new().encode(value, &mut Vec::new()).is_err();
        assert!(
            refused(&Some(f64::INFINITY))
                && refused(&Some(f64::NAN))
                && !refused(&None)
                && !refused(&Some(0.5))
        );

        assert!(Json::new().encode(&Some(None::<u8>), &mut Vec::new()).is_err());

        assert!(
            Json::new()
                .encode(&vec![(1, Some("text".to_owned())), (2, None)], &mut Vec::new())
                .is_ok()
        );

        // A list cannot be the key of a JSON object.
        let keys = std::collections::HashMap::from([(vec![1], 1)]);
        let error =
            Codec::<std::collections::HashMap<Vec<u8>, u8>>::encode(&Json::new(), &keys, &mut Vec::new());
        assert_eq!(error.unwrap_err().kind(), crate::ErrorKind::Invalid);
    }
}
