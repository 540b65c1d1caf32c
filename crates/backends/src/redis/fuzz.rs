//! Properties of the two Redis parsers that hold for any input: RESP2 for requests, RESP3 for subscriptions.
//! Seeded tests check them, and so do the targets in `fuzz/`.

#![allow(
    clippy::missing_panics_doc,
    reason = "each function panics if its property is broken"
)]

use redis::Value;

use super::{
    listen::wire::{Frame, ParseError, parse},
    resp::Decoder,
};

/// Replies are read as the driver reads them, however they are split into packets.
pub fn resp2(bytes: &[u8]) {
    let replies = read_in_pieces(bytes, bytes.len().max(1));

    let mut rest = bytes;
    for (value, len) in &replies {
        let (reply, after) = rest.split_at(*len);
        assert_eq!(redis::parse_redis_value(reply).ok().as_ref(), Some(value));
        rest = after;
    }

    for piece in [1, 7] {
        assert_eq!(read_in_pieces(bytes, piece), replies, "in pieces of {piece}");
    }
}

/// Returns the replies with their lengths, up to the first one that is invalid or incomplete.
fn read_in_pieces(bytes: &[u8], piece: usize) -> Vec<(Value, usize)> {
    let mut decoder = Decoder::default();
    let mut buffer = Vec::new();

    let mut replies = Vec::new();

    for packet in bytes.chunks(piece) {
        buffer.extend_from_slice(packet);

        loop {
            match decoder.decode(&buffer) {
                Ok(Some((reply, len))) => {
                    replies.push((reply.into_value(), len));
                    buffer.drain(..len);
                }
                Ok(None) => break,
                Err(_) => return replies,
            }
        }
    }

    replies
}

/// Checks two properties of each frame (a message or a reply) in `bytes`:
///
/// - Each of its strings has CRLF before and after it.
/// - Every proper prefix of the frame is `Incomplete`, and asks for no more bytes than the frame has.
///   Otherwise a subscriber would wait for data while a complete message is in its buffer.
pub fn resp3(bytes: &[u8]) {
    let mut start = 0;
    while let Ok((frame, end)) = parse(bytes, start) {
        assert!(start < end && bytes[..end].ends_with(b"\r\n"));

        let strings = match frame {
            Frame::Message {
                name,
                channel,
                payload,
                ..
            } => vec![name, channel, payload],
            Frame::Subscribed(_, name) | Frame::Unsubscribed(_, name) => vec![name],
            Frame::Reply(_) => Vec::new(),
        };

        for string in strings {
            assert!(bytes[..string.start].ends_with(b"\r\n") && bytes[string.end..end].starts_with(b"\r\n"));
        }

        for arrived in start..end {
            match parse(&bytes[..arrived], start) {
                Err(ParseError::Incomplete(needed)) => assert!(arrived < needed && needed <= end),
                other => panic!("{other:?} after {arrived} of {end} bytes"),
            }
        }

        start = end;
    }
}

#[cfg(test)]
mod tests {
    use testkit::check_mutations;

    #[test]
    fn any_reply_is_read_as_the_driver_reads_it() {
        let samples = [
            ":1\r\n+OK\r\n+PONG\r\n$-1\r\n$5\r\na\r\nbc\r\n",
            "*3\r\n:7\r\n*2\r\n$1\r\nx\r\n-ERR no\r\n*-1\r\n",
            "*2\r\n:-9223372036854775808\r\n:9223372036854775807\r\n-MOVED 3 h:1\r\n",
        ];
        check_mutations(&samples, super::resp2);
    }

    #[test]
    fn any_frame_of_a_subscription_is_read_however_it_arrives() {
        let samples = [
            ">3\r\n$7\r\nmessage\r\n$3\r\nfoo\r\n$2\r\n\r\n\r\n+PONG\r\n",
            ">4\r\n$8\r\npmessage\r\n$2\r\nf*\r\n$3\r\nfoo\r\n$0\r\n\r\n",
            ">3\r\n$10\r\nssubscribe\r\n$1\r\nc\r\n:12\r\n-MOVED 3 h:1\r\n=8\r\ntxt:a\r\nb\r\n",
        ];
        check_mutations(&samples, super::resp3);
    }
}
