//! Decodes the value of a key on Redis: a header of 56 bytes, followed by the payload of the codec.
//!
//! The Lua scripts write it, and `redis/lua/prelude.lua` describes every field. A key without content holds
//! only a lease (the right to fill it) or a floor (the version that a fill must exceed).

use bytes::{Buf, Bytes};

use crate::{Codec, Version, slot::Content};

/// The length of the header in bytes.
pub(crate) const HEADER_LEN: usize = 56;
/// The first byte begins neither UTF-8 text nor JSON. The second is the version of the format.
const FORMAT: [u8; 2] = [193, 1];

// The offsets of the fields in the header. Numbers are big-endian.
const KIND: usize = 2;
const LOAD_MS: usize = 4;
const VERSION: usize = 8;
const FRESH_UNTIL: usize = 16;
const EXPIRES_AT: usize = 24;
#[cfg(feature = "redis")]
const LEASED_UNTIL: usize = 32;
#[cfg(feature = "redis")]
const TOKEN: usize = 40;
const FINGERPRINT: usize = 48;

// The values of the field `KIND`.
const NO_CONTENT: u8 = 0;
pub(crate) const HAS_VALUE: u8 = 1;
pub(crate) const ROW_IS_ABSENT: u8 = 2;

/// A decoded value.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Envelope<V> {
    /// Only a lease or a floor, without content.
    Bare,
    /// Content, which may have expired.
    Content(Content<V>),
    /// Data of another program, a newer release or another codec.
    Undecodable {
        /// The [`Content::fresh_until`] in the header, if the format and the codec are known. A request for a
        /// lease names the content that it wants to replace by this time.
        fresh_until: Option<u64>,
    },
}

/// Decodes a value with `codec`. The payload is a slice of `bytes`, not a copy.
pub(crate) fn read<V, C: Codec<V>>(mut bytes: Bytes, codec: &C) -> Envelope<V> {
    let unknown_format = Envelope::Undecodable { fresh_until: None };
    let Some(&header) = bytes.first_chunk::<HEADER_LEN>() else {
        return unknown_format;
    };
    bytes.advance(HEADER_LEN);

    if !header.starts_with(&FORMAT) {
        return unknown_format;
    }

    let has_value = match header[KIND] {
        NO_CONTENT => return Envelope::Bare,
        HAS_VALUE => true,
        ROW_IS_ABSENT => false,
        _ => return unknown_format,
    };

    // The fingerprint identifies the codec that has written the payload.
    if u64_at(&header, FINGERPRINT) != codec.fingerprint() {
        return unknown_format;
    }

    let fresh_until = u64_at(&header, FRESH_UNTIL);
    let damaged_content = Envelope::Undecodable {
        fresh_until: Some(fresh_until),
    };

    let value = if has_value { codec.decode(bytes) } else { None };
    if has_value && value.is_none() {
        return damaged_content;
    }

    // An invalid version shows that another program wrote the value.
    let Some(version) = Version::new(u64_at(&header, VERSION)) else {
        return damaged_content;
    };

    Envelope::Content(Content {
        value,
        version,
        fresh_until,
        expires_at: u64_at(&header, EXPIRES_AT),
        load_ms: (&header[LOAD_MS..]).get_u32(),
    })
}

/// Returns whether a header has content that was written by the codec with `fingerprint`, and has not expired at `now`.
#[cfg(feature = "redis")]
pub(crate) fn has_content(bytes: &[u8], fingerprint: u64, now: u64) -> bool {
    bytes.first_chunk().is_some_and(|header: &[u8; HEADER_LEN]| {
        header.starts_with(&FORMAT)
            && matches!(header[KIND], HAS_VALUE | ROW_IS_ABSENT)
            && u64_at(header, FINGERPRINT) == fingerprint
            && now < u64_at(header, EXPIRES_AT)
    })
}

/// Returns the token of the lease in a header, if it has one. The lease may have expired.
#[cfg(feature = "redis")]
pub(crate) fn lease_token(bytes: &[u8]) -> Option<crate::backend::LeaseToken> {
    let header = bytes.first_chunk().filter(|header| header.starts_with(&FORMAT))?;
    u64_at(header, TOKEN)
        .try_into()
        .ok()
        .map(crate::backend::LeaseToken)
}

/// Returns a value that holds only the lease of `token`, which lasts until the key expires.
#[cfg(feature = "redis")]
pub(crate) fn bare_lease(token: crate::backend::LeaseToken) -> [u8; HEADER_LEN] {
    /// Later than every real time, and still an exact number in Lua.
    const UNTIL_EXPIRY: u64 = 1 << 52;

    let mut header = [0; HEADER_LEN];
    header[..KIND].copy_from_slice(&FORMAT);
    header[LEASED_UNTIL..TOKEN].copy_from_slice(&UNTIL_EXPIRY.to_be_bytes());
    header[TOKEN..FINGERPRINT].copy_from_slice(&token.0.get().to_be_bytes());
    header
}

#[inline]
fn u64_at(header: &[u8; HEADER_LEN], offset: usize) -> u64 {
    (&header[offset..]).get_u64()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Raw;

    /// The format of the first release. It must never change, because new releases read existing entries.
    fn golden() -> Vec<u8> {
        // The format, the kind `HAS_VALUE`, a zero byte, and a load time of 9 ms.
        let mut bytes = vec![193, 1, 1, 0, 0, 0, 0, 9];
        // The version, `fresh_until`, `expires_at`, the end and the token of a lease (none), and the
        // fingerprint of `Raw`.
        for word in [
            7_u64,
            1_700_000_000_000,
            1_700_000_060_000,
            0,
            0,
            0x3b5a_134f_77e4_e15b,
        ] {
            bytes.extend(word.to_be_bytes());
        }

        bytes.extend(b"payload");
        bytes
    }

    fn read_raw(bytes: Vec<u8>) -> Envelope<Bytes> {
        read(bytes.into(), &Raw)
    }

    #[test]
    fn entries_of_the_first_release_still_decode() {
        assert_eq!(Codec::<Bytes>::fingerprint(&Raw), 0x3b5a_134f_77e4_e15b);

        let content = Content {
            value: Some(Bytes::from_static(b"payload")),
            version: Version::new(7).unwrap(),
            fresh_until: 1_700_000_000_000,
            expires_at: 1_700_000_060_000,
            load_ms: 9,
        };

        assert_eq!(read_raw(golden()), Envelope::Content(content.clone()));
        let mut absent = golden();
        // The kind `ROW_IS_ABSENT`, without a payload.
        absent[2] = 2;
        absent.truncate(HEADER_LEN);

        assert_eq!(
            read_raw(absent),
            Envelope::Content(Content {
                value: None,
                ..content
            })
        );

        let mut bare = golden();
        // The kind `NO_CONTENT`.
        bare[2] = 0;
        assert_eq!(read_raw(bare), Envelope::Bare);
    }

    #[test]
    fn the_payload_is_not_copied() {
        let bytes = Bytes::from(golden());
        let at = bytes[HEADER_LEN..].as_ptr();
        let Envelope::Content(content) = read::<Bytes, _>(bytes, &Raw) else {
            panic!()
        };
        assert_eq!(content.value.unwrap().as_ptr(), at);
    }

    #[test]
    fn foreign_or_damaged_values_are_undecodable() {
        let foreign = Envelope::Undecodable { fresh_until: None };
        // JSON, a newer format, an unknown kind, and the fingerprint of another codec.
        for (at, byte) in [(0, b'{'), (1, 2), (2, 3), (48, 0)] {
            let mut bytes = golden();
            bytes[at] = byte;
            assert_eq!(read_raw(bytes), foreign, "byte {at}");
        }

        for length in 0..HEADER_LEN {
            assert_eq!(read_raw(golden()[..length].to_vec()), foreign);
        }

        // The header is valid, but the payload is not text or the version is invalid. A lease can still refer
        // to the content.
        let named = |envelope| {
            assert_eq!(
                envelope,
                Envelope::Undecodable {
                    fresh_until: Some(1_700_000_000_000)
                }
            );
        };

        let mut bytes = golden();
        // The payload is not UTF-8.
        bytes[HEADER_LEN] = 0xff;
        named(read::<String, _>(bytes.into(), &Raw));

        let mut bytes = golden();
        // The version is above `Version::MAX`.
        bytes[8] = 0xff;
        named(read::<String, _>(bytes.into(), &Raw));
    }

    #[test]
    fn any_bytes_have_no_value_or_the_one_after_the_head() {
        testkit::check_mutations(&[golden()], crate::fuzz::entry);
    }
}
