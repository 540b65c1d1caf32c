//! The wire format of a message. It packs the topic, metadata and payload into one *frame*, for servers that can
//! transport only bytes.
//!
//! | size in bytes | field |
//! |---|---|
//! | 1 | the format version: 1 |
//! | 1 | flags for the optional fields that are present: 1 for the key, 2 for the id, 4 for the headers |
//! | 8 | the publisher's id |
//! | 8 | the sequence number of the message |
//! | 2 + n | the topic, prefixed with its length |
//! | 4 + n each | the key, the id and the [headers](crate::Headers), if present, each prefixed with its length |
//! | rest | the payload |
//!
//! The upper five bits of the flags are reserved for the backend. On a single Redis server they hold the database
//! number plus one, and on a Redis cluster they hold the epoch of the slot map.
//!
//! Numbers are big-endian. The decoder rejects unknown versions. To introduce a new version, first deploy code that
//! can read it to every process, and then code that writes it.

use bytes::{Buf, BufMut, Bytes};

use crate::{Headers, Message, Origin, Topic, backend::MessageBuilder};

const VERSION: u8 = 1;
const HAS_KEY: u8 = 1;
const HAS_ID: u8 = 2;
const HAS_HEADERS: u8 = 4;

/// The size in bytes of the fixed fields: version, flags, publisher, sequence number and length of the topic.
const FIXED_LEN: usize = 1 + 1 + 8 + 8 + 2;
/// The size in bytes of the length before an optional part.
const PART_PREFIX_LEN: usize = 4;

/// Returns the encoded size of `message` in bytes.
#[must_use]
pub fn len(message: &Message) -> usize {
    let mut len = FIXED_LEN + message.topic().as_str().len() + message.payload().len();
    for (_, part) in optional_parts(message).into_iter().flatten() {
        len += PART_PREFIX_LEN + part.len();
    }
    len
}

/// Encodes `message`, and appends the frame to `out`. Each field must be shorter than 4 GiB, so check the backend's
/// message size limit first.
pub fn encode(message: &Message, out: &mut impl BufMut) {
    let parts = optional_parts(message);
    let origin = message.origin();
    let topic = message.topic().as_str();

    let mut flags = 0;
    for (flag, _) in parts.iter().flatten() {
        flags |= flag;
    }

    out.put_u8(VERSION);
    out.put_u8(flags);
    out.put_u64(origin.publisher);
    out.put_u64(origin.sequence);
    out.put_u16(topic.len() as u16);
    out.put_slice(topic.as_bytes());

    for (_, part) in parts.into_iter().flatten() {
        out.put_u32(part.len() as u32);
        out.put_slice(part);
    }
    out.put_slice(message.payload());
}

/// Decodes a frame into a message, without copying the data. Returns `None` if the frame is not valid.
#[must_use]
pub fn decode(mut frame: Bytes) -> Option<Message> {
    if frame.len() < FIXED_LEN {
        return None;
    }

    let version = frame.get_u8();
    if version != VERSION {
        return None;
    }

    let flags = frame.get_u8();
    let origin = Origin {
        publisher: frame.get_u64(),
        sequence: frame.get_u64(),
    };

    let topic_len = usize::from(frame.get_u16());
    let topic_text = str::from_utf8(frame.get(..topic_len)?).ok()?;
    let topic = Topic::parse(topic_text).ok()?;
    frame.advance(topic_len);

    let mut key = None;
    if flags & HAS_KEY != 0 {
        key = Some(split_part(&mut frame)?);
    }

    let mut id = None;
    if flags & HAS_ID != 0 {
        id = Some(split_part(&mut frame)?);
    }

    let mut headers = Headers::default();
    if flags & HAS_HEADERS != 0 {
        headers = Headers::decode(split_part(&mut frame)?)?;
    }

    let payload = frame;
    Some(
        MessageBuilder::new(topic, payload, origin)
            .key(key)
            .id(id)
            .headers(headers)
            .build(),
    )
}

/// Splits off a part that begins with its length. Returns `None` if the frame is too short.
#[inline]
fn split_part(frame: &mut Bytes) -> Option<Bytes> {
    let len = frame.get(..PART_PREFIX_LEN)?.get_u32() as usize;
    frame.advance(PART_PREFIX_LEN);
    (len <= frame.len()).then(|| frame.split_to(len))
}

/// Returns the key, the id and the headers, each with its flag, in the order of the frame.
fn optional_parts(message: &Message) -> [Option<(u8, &[u8])>; 3] {
    let headers = message.headers().encoded();
    [
        message.key().map(|key| (HAS_KEY, &key[..])),
        message.explicit_id().map(|id| (HAS_ID, &id[..])),
        (!headers.is_empty()).then_some((HAS_HEADERS, headers)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn message_with_all_parts() -> Message {
        let topic = "orders.created".parse().unwrap();
        let message = Message::new(&topic, "payload")
            .with_key("key")
            .with_id("id")
            .with_header("a", "1");

        message.stamped(|| Origin {
            publisher: 1,
            sequence: 2,
        })
    }

    /// Other releases read this format, so existing bytes must not change.
    #[test]
    fn the_frame_format_is_stable() {
        let mut frame = Vec::new();
        encode(&message_with_all_parts(), &mut frame);
        assert_eq!(frame.len(), len(&message_with_all_parts()));

        let golden = b"\x01\x07\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\x0eorders.created\
            \0\0\0\x03key\0\0\0\x02id\0\0\0\x08\0\x01\0\0\0\x01a1payload";
        assert_eq!(frame, golden);

        let read = decode(frame.into()).unwrap();
        assert_eq!(
            (read.topic(), read.payload()),
            (
                message_with_all_parts().topic(),
                message_with_all_parts().payload()
            )
        );
        assert_eq!(
            (read.key(), read.id(), read.origin()),
            (
                message_with_all_parts().key(),
                message_with_all_parts().id(),
                message_with_all_parts().origin()
            )
        );
        assert_eq!(read.headers(), message_with_all_parts().headers());
    }

    #[test]
    fn damaged_frames_are_refused() {
        let mut frame = Vec::new();
        encode(&message_with_all_parts(), &mut frame);
        let payload = message_with_all_parts().payload().len();

        // The payload has no length of its own, so a frame that is cut within it is still valid.
        for len in 0..frame.len() {
            let is_whole = frame.len() - len <= payload;
            assert_eq!(decode(frame[..len].to_vec().into()).is_some(), is_whole, "{len}");
        }

        // A changed byte may give another valid frame, so this only checks that decoding does not panic.
        for at in 0..frame.len() {
            for value in [0, 1, 0x20, 0x7f, 0xff] {
                let mut damaged = frame.clone();
                damaged[at] = value;
                let _ = decode(damaged.into());
            }
        }

        // An unknown version.
        frame[0] = 2;
        assert!(decode(frame.into()).is_none());
    }
}
