//! The format of the messages by which a store on Redis publishes its invalidations.
//!
//! A *floor* is the version that a value must exceed to be cached after the invalidation.

use crate::{Floor, Key, Version};

/// The version of the format.
const FORMAT: u8 = 1;

/// Decodes a message from a store's invalidation [channel](super::RedisStore::channel). Returns the invalidated
/// key, and the highest version of its row that is now stale.
///
/// A message consists of the format version (one byte, currently 1), the highest stale row version (8 bytes,
/// big-endian), and the key without the cache's prefix.
///
/// Returns `None` for any other message, for example one in a newer format, or the empty message that is published
/// when the whole cache is cleared. In that case, any key may have been invalidated, so discard all local copies.
#[must_use]
pub fn decode_invalidation<K: Key>(message: &[u8]) -> Option<(K, Floor)> {
    let (&FORMAT, body) = message.split_first()? else {
        return None;
    };
    let (floor, key) = body.split_first_chunk()?;
    let floor = Floor::at(Version::new(u64::from_be_bytes(*floor))?);
    Some((K::decode(key)?, floor))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_message_is_a_floor_and_a_key() {
        let message = b"\x01\0\0\0\0\0\0\x01\x02user 7";
        let floor = Floor::at(Version::new(258).unwrap());
        assert_eq!(
            decode_invalidation::<String>(message),
            Some(("user 7".to_owned(), floor))
        );
        assert_eq!(
            decode_invalidation::<String>(&message[..9]),
            Some((String::new(), floor))
        );
        // `user 7` is not a key of the type `u64`.
        assert_eq!(decode_invalidation::<u64>(message), None, "no such key");
    }

    #[test]
    fn truncated_newer_or_invalid_messages_are_not_decoded() {
        let message = b"\x01\0\0\0\0\0\0\x01\x02";
        for length in 0..message.len() {
            assert_eq!(decode_invalidation::<String>(&message[..length]), None);
        }

        assert_eq!(decode_invalidation::<String>(b"\x02\0\0\0\0\0\0\x01\x02k"), None);

        assert_eq!(
            // The floor is above the highest valid `Version`.
            decode_invalidation::<String>(b"\x01\xff\0\0\0\0\0\x01\x02k"),
            None,
            "no version"
        );
    }
}
