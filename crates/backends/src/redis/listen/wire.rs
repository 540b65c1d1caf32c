//! Parses what Redis sends to a subscriber in version 3 of its protocol (RESP3), without copying.
//!
//! Messages and confirmations are *pushes*: `>` and the number of items, then the items. A string is `$`, its
//! length and its bytes; an integer begins with `:`. Every part ends with CRLF, shown here as a space:
//!
//! ```text
//! >3 $7 message $4 news $5 hello
//! >3 $9 subscribe $4 news :1
//! ```
//!
//! Anything that does not begin with `>` is an ordinary reply.

use std::ops::Range;

/// The maximum length of a string: the limit of the server's `proto-max-bulk-len`.
const MAX_LEN: usize = 512 << 20;
const CRLF: &[u8] = b"\r\n";

/// Whether a subscription is to a named channel, a pattern or a sharded channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum ChannelKind {
    /// The channel with exactly this name.
    Named,
    /// All channels that match a glob pattern, in which `?`, `*`, `[`, `]` and `\` are special characters.
    Pattern,
    /// A sharded channel, which is assigned to a cluster slot in the same way as a key. On a cluster, publish
    /// to it with `SPUBLISH`.
    Sharded,
}

/// A message or reply from a server. Ranges refer to the buffer that it was parsed from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Frame {
    /// A message: its subscription, its channel and its payload.
    Message {
        kind: ChannelKind,
        /// The channel or pattern that was subscribed to.
        name: Range<usize>,
        channel: Range<usize>,
        payload: Range<usize>,
    },
    /// Confirms the subscription to the channel or pattern with this name.
    Subscribed(ChannelKind, Range<usize>),
    /// The subscription with this name has ended.
    Unsubscribed(ChannelKind, Range<usize>),
    /// The reply to another command, or a refusal.
    Reply(Range<usize>),
}

/// Why nothing could be parsed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ParseError {
    /// The frame has not fully arrived. The buffer needs at least this length, counted from its beginning.
    Incomplete(usize),
    Invalid,
}

/// Parses the frame that begins at the offset `start`, and returns it with the offset after it.
pub(crate) fn parse(bytes: &[u8], start: usize) -> Result<(Frame, usize), ParseError> {
    let mut reader = Reader { bytes, offset: start };
    if bytes.get(start) != Some(&b'>') {
        reader.skip_reply()?;
        return Ok((Frame::Reply(start..reader.offset), reader.offset));
    }

    // The type of a push determines its items, so their count is not needed.
    let _item_count = reader.read_number(b'>')?;
    let push_type = reader.read_string()?;
    let name = reader.read_string()?;

    let frame = match &bytes[push_type] {
        b"message" => direct_message(ChannelKind::Named, name, reader.read_string()?),
        b"smessage" => direct_message(ChannelKind::Sharded, name, reader.read_string()?),
        b"pmessage" => {
            let channel = reader.read_string()?;
            let payload = reader.read_string()?;

            Frame::Message {
                kind: ChannelKind::Pattern,
                name,
                channel,
                payload,
            }
        }
        // Any other push reports a change of subscriptions, and ends with how many there are now.
        change => {
            let _subscription_count = reader.read_number(b':')?;

            match change {
                b"subscribe" => Frame::Subscribed(ChannelKind::Named, name),
                b"psubscribe" => Frame::Subscribed(ChannelKind::Pattern, name),
                b"ssubscribe" => Frame::Subscribed(ChannelKind::Sharded, name),
                b"unsubscribe" => Frame::Unsubscribed(ChannelKind::Named, name),
                b"punsubscribe" => Frame::Unsubscribed(ChannelKind::Pattern, name),
                b"sunsubscribe" => Frame::Unsubscribed(ChannelKind::Sharded, name),
                _ => return Err(ParseError::Invalid),
            }
        }
    };

    Ok((frame, reader.offset))
}

/// A message for a subscription without a pattern, whose name is that of the channel.
fn direct_message(kind: ChannelKind, name: Range<usize>, payload: Range<usize>) -> Frame {
    Frame::Message {
        kind,
        channel: name.clone(),
        name,
        payload,
    }
}

struct Reader<'a> {
    bytes: &'a [u8],
    /// The offset of the next byte to read.
    offset: usize,
}

impl Reader<'_> {
    /// Reads the number in a line that begins with `type_byte`.
    fn read_number(&mut self, type_byte: u8) -> Result<usize, ParseError> {
        // The digits follow the type byte. That byte is checked below, once it is known to be in the buffer.
        let mut cursor = self.offset + 1;
        let mut number = 0;
        loop {
            match self.bytes.get(cursor) {
                // The limit prevents an overflow. A further digit is invalid.
                Some(digit @ b'0'..=b'9') if number <= MAX_LEN => {
                    number = number * 10 + usize::from(digit - b'0');
                }
                Some(b'\r') => break,
                Some(_) => return Err(ParseError::Invalid),
                None => return Err(ParseError::Incomplete(cursor + CRLF.len())),
            }
            cursor += 1;
        }

        if self.bytes[self.offset] != type_byte {
            return Err(ParseError::Invalid);
        }

        self.offset = cursor + CRLF.len();
        match self.bytes.get(cursor + 1) {
            Some(b'\n') => Ok(number),
            Some(_) => Err(ParseError::Invalid),
            None => Err(ParseError::Incomplete(self.offset)),
        }
    }

    fn read_string(&mut self) -> Result<Range<usize>, ParseError> {
        let len = self.read_number(b'$')?;
        self.read_body(len)
    }

    /// Takes `len` bytes and the CRLF after them.
    fn read_body(&mut self, len: usize) -> Result<Range<usize>, ParseError> {
        if len > MAX_LEN {
            return Err(ParseError::Invalid);
        }

        let start = self.offset;
        self.offset += len + CRLF.len();

        match self.bytes.get(start + len..self.offset) {
            Some(CRLF) => Ok(start..start + len),
            Some(_) => Err(ParseError::Invalid),
            None => Err(ParseError::Incomplete(self.offset)),
        }
    }

    /// Skips a line or a string. Other replies are never requested.
    fn skip_reply(&mut self) -> Result<(), ParseError> {
        match self.bytes.get(self.offset) {
            None => Err(ParseError::Incomplete(self.offset + 1)),
            // `=` begins a verbatim string, such as the reply to `INFO`.
            Some(&type_byte @ (b'$' | b'=')) => {
                let len = self.read_number(type_byte)?;
                self.read_body(len).map(drop)
            }
            // A status or an error.
            Some(b'+' | b'-') => match self.bytes[self.offset..]
                .windows(CRLF.len())
                .position(|pair| pair == CRLF)
            {
                Some(end) => {
                    self.offset += end + CRLF.len();
                    Ok(())
                }
                None => Err(ParseError::Incomplete(self.bytes.len() + 1)),
            },
            Some(_) => Err(ParseError::Invalid),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const FRAMES: &[u8] = b">3\r\n$7\r\nmessage\r\n$3\r\nfoo\r\n$2\r\n\r\n\r\n\
        >4\r\n$8\r\npmessage\r\n$2\r\nf*\r\n$3\r\nfoo\r\n$0\r\n\r\n>3\r\n$8\r\nsmessage\r\n$0\r\n\r\n$1\r\nx\r\n\
        >3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:12\r\n>3\r\n$12\r\nsunsubscribe\r\n$1\r\nc\r\n:0\r\n\
        +PONG\r\n-MOVED 3 h:1\r\n=8\r\ntxt:a\r\nb\r\n$1\r\na\r\n";

    /// Parses `FRAMES`, which arrives in pieces of this size.
    fn read(piece: usize) -> Vec<String> {
        let mut out = Vec::new();
        let mut at = 0;

        // The length that `Incomplete` last asked for. It must exceed what has arrived, but not the end of
        // the frame, or a reader would wait for bytes that never come.
        let mut needed = 0;
        for arrived in (0..FRAMES.len())
            .step_by(piece)
            .map(|start| FRAMES.len().min(start + piece))
        {
            let bytes = &FRAMES[..arrived];
            while at < arrived {
                let (parse, end) = match parse(bytes, at) {
                    Ok(read) => read,
                    Err(ParseError::Incomplete(short)) => {
                        assert!(short > arrived, "{short} of {arrived}");
                        needed = short;
                        break;
                    }
                    Err(ParseError::Invalid) => panic!("at {at}"),
                };

                assert!(needed <= end, "{needed} of {end} were needed");
                at = end;
                let text = |range: Range<usize>| String::from_utf8(bytes[range].to_vec()).unwrap();

                out.push(match parse {
                    Frame::Message {
                        kind,
                        name,
                        channel,
                        payload,
                    } => {
                        format!("{kind:?} {} {} {:?}", text(name), text(channel), text(payload))
                    }
                    Frame::Subscribed(kind, name) => format!("+{kind:?} {}", text(name)),
                    Frame::Unsubscribed(kind, name) => format!("-{kind:?} {}", text(name)),
                    Frame::Reply(reply) => format!("{:?}", text(reply)),
                });
            }
        }

        assert_eq!(at, FRAMES.len());
        out
    }

    #[test]
    fn frames_are_parsed_from_pieces_of_any_size() {
        let expected = [
            r#"Named foo foo "\r\n""#,
            r#"Pattern f* foo """#,
            r#"Sharded   "x""#,
            "+Named c",
            "-Sharded c",
            r#""+PONG\r\n""#,
            r#""-MOVED 3 h:1\r\n""#,
            r#""=8\r\ntxt:a\r\nb\r\n""#,
            r#""$1\r\na\r\n""#,
        ];

        for piece in 1..=FRAMES.len() {
            assert_eq!(read(piece), expected, "in pieces of {piece}");
        }
    }

    #[test]
    fn garbage_is_invalid() {
        for bytes in [
            "HTTP/1.1 400\r\n",
            ">x\r\n",
            ">3\r\n:7\r\n",
            ">3\r\n$7\r\nmessagf\r\n$1\r\nc\r\n:1\r\n",
            "$99999999999999999999\r\n",
            "*1\r\n",
            "$1\r,a\r\n",
            ">3\r\n$7\r\nmessage\r\n$1\r\nc\r\n$2\r\nlonger\r\n",
        ] {
            assert_eq!(parse(bytes.as_bytes(), 0), Err(ParseError::Invalid), "{bytes}");
        }
    }
}
