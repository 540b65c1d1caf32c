//! Encodes a message as bytes, for servers that transport only payloads.
//!
//! | bytes | what |
//! |---|---|
//! | 1 | the format version: 1 |
//! | 1 | flags for the optional parts: 1 key, 2 id, 4 headers. The upper five bits are left to the backend: a single Redis server has the database plus one there, a Redis cluster the epoch of the slot map |
//! | 8 | the publisher's number |
//! | 8 | the sequence number of the message |
//! | 2 + n | the topic: its length and its text |
//! | 4 + n each | the key, the id and the [headers](crate::Headers), if present |
//! | rest | the payload |
//!
//! Numbers are big-endian. A decoder refuses unknown versions. To introduce a new version, first deploy a
//! release that reads it everywhere, then one that writes it.

use bytes::{Buf, BufMut, Bytes};

use crate::{Headers, Message, Origin, Topic, backend::MessageBuilder};

const VERSION: u8 = 1;
const HAS_KEY: u8 = 1;
const HAS_ID: u8 = 2;
const HAS_HEADERS: u8 = 4;

/// The size in bytes of the fixed fields: version, flags, publisher, sequence number and length of the topic.
const FIXED_LEN: usize = 1 + 1 + 8 + 8 + 2;

/// Returns the length of the frame of a message.
#[must_use]
pub fn len(message: &Message) -> usize {
    let parts = optional_parts(message)
        .into_iter()
        .flatten()
        .map(|(_, part)| 4 + part.len());
    FIXED_LEN + message.topic().as_str().len() + parts.sum::<usize>() + message.payload().len()
}

/// Appends the frame of a message. Each part must be shorter than 4 GiB, which the size limit of the backend
/// ensures.
pub fn encode(message: &Message, out: &mut impl BufMut) {
    let parts = optional_parts(message);
    let origin = message.origin();
    let topic = message.topic().as_str();
    out.put_u8(VERSION);
    out.put_u8(parts.iter().flatten().fold(0, |flags, (flag, _)| flags | flag));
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

/// Decodes a frame without copying its parts. Returns `None` if the frame is not valid.
#[must_use]
pub fn decode(mut frame: Bytes) -> Option<Message> {
    if frame.len() < FIXED_LEN || frame.get_u8() != VERSION {
        return None;
    }

    let flags = frame.get_u8();
    let origin = Origin {
        publisher: frame.get_u64(),
        sequence: frame.get_u64(),
    };
    let len = usize::from(frame.get_u16());
    let topic = Topic::parse(std::str::from_utf8(frame.get(..len)?).ok()?).ok()?;

    frame.advance(len);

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

    Some(
        MessageBuilder::new(topic, frame, origin)
            .key(key)
            .id(id)
            .headers(headers)
            .build(),
    )
}

/// Splits off a part that begins with its length. Returns `None` if the frame is too short.
#[inline]
fn split_part(frame: &mut Bytes) -> Option<Bytes> {
    let len = frame.get(..4)?.get_u32() as usize;
    frame.advance(4);
    (len <= frame.len()).then(|| frame.split_to(len))
}

/// Returns the key, the id and the headers, each with its flag, in the order of the frame.
fn optional_parts(message: &Message) -> [Option<(u8, &[u8])>; 3] {
    let headers = message.headers().encoded();
    [
        message.key().map(|key| (HAS_KEY, &key[..])),
        message.own_id().map(|id| (HAS_ID, &id[..])),
        (!headers.is_empty()).then_some((HAS_HEADERS, headers)),
    ]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn full() -> Message {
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
    fn the_bytes_of_a_frame_stay() {
        let mut frame = Vec::new();
        encode(&full(), &mut frame);
        assert_eq!(frame.len(), len(&full()));

        let golden = b"\x01\x07\0\0\0\0\0\0\0\x01\0\0\0\0\0\0\0\x02\0\x0eorders.created\
            \0\0\0\x03key\0\0\0\x02id\0\0\0\x08\0\x01\0\0\0\x01a1payload";
        assert_eq!(frame, golden);

        let read = decode(frame.into()).unwrap();
        assert_eq!((read.topic(), read.payload()), (full().topic(), full().payload()));
        assert_eq!(
            (read.key(), read.id(), read.origin()),
            (full().key(), full().id(), full().origin())
        );
        assert_eq!(read.headers(), full().headers());
    }

    #[test]
    fn damaged_frames_are_refused() {
        let mut frame = Vec::new();
        encode(&full(), &mut frame);
        let payload = full().payload().len();

        for len in 0..frame.len() {
            let is_whole = frame.len() - len <= payload;
            assert_eq!(decode(frame[..len].to_vec().into()).is_some(), is_whole, "{len}");
        }

        for at in 0..frame.len() {
            for value in [0, 1, 0x20, 0x7f, 0xff] {
                let mut damaged = frame.clone();
                damaged[at] = value;
                let _ = decode(damaged.into());
            }
        }

        frame[0] = 2;
        assert!(decode(frame.into()).is_none());
    }
}
