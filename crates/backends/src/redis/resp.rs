//! Parses the replies of Redis on connections for requests, which use version 2 of the protocol (RESP2).
//! Subscriptions use version 3 (`listen/wire.rs`).
//!
//! A value begins with a line that ends with CRLF. Its first byte gives the type: `+` text, `-` error, `:`
//! integer, `$` the length of a string that follows, `*` the number of values that follow. A length of -1 is
//! null. Parsers return `Ok(None)` while the value is incomplete.

use std::{ops::Deref, str};

use redis::Value;

/// Maximum nesting of replies. Deeper ones never occur here, and would overflow the stack.
const MAX_DEPTH: usize = 64;
/// The maximum length of a string: the limit of the server's `proto-max-bulk-len`.
const MAX_LEN: i64 = 512 << 20;
/// Ends every line and every string.
const CRLF: &[u8] = b"\r\n";
/// No value is shorter than a type byte and CRLF.
const MIN_VALUE_LEN: usize = 3;

/// The data does not follow the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProtocolError;

/// The reply of a server to a command.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Reply {
    /// A list of one to eight integers, as scripts often return. Parsing it allocates nothing.
    Integers(Integers),
    /// Any other reply.
    Value(Value),
}

/// A short list of integers. Dereferences to a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Integers {
    numbers: [i64; Self::CAPACITY],
    count: usize,
}

impl Reply {
    /// Converts the reply to the `redis` crate's `Value`.
    #[must_use]
    pub fn into_value(self) -> Value {
        match self {
            Self::Integers(integers) => Value::Array(integers.iter().copied().map(Value::Int).collect()),
            Self::Value(value) => value,
        }
    }
}

impl Integers {
    const CAPACITY: usize = 8;

    /// Parses the list at the start of `bytes`, and returns it with its length in bytes. `None` for anything
    /// else, also for an incomplete list: the general parser then takes over.
    fn parse(bytes: &[u8]) -> Option<(Self, usize)> {
        let [b'*', count_digit @ b'1'..=b'8', b'\r', b'\n', items @ ..] = bytes else {
            return None;
        };

        let mut integers = Self {
            numbers: [0; Self::CAPACITY],
            count: usize::from(count_digit - b'0'),
        };

        let mut unread = items;
        for number in &mut integers.numbers[..integers.count] {
            (*number, unread) = split_integer(unread)?;
        }

        Some((integers, bytes.len() - unread.len()))
    }
}

/// Parses an integer such as `:-42\r\n` at the start of `bytes`. Returns it, and the bytes after it.
#[inline]
fn split_integer(bytes: &[u8]) -> Option<(i64, &[u8])> {
    /// Any number of this many digits fits into a `u64`.
    const MAX_DIGITS: usize = 19;

    let (is_negative, digits) = match bytes {
        [b':', b'-', digits @ ..] => (true, digits),
        [b':', digits @ ..] => (false, digits),
        _ => return None,
    };

    // Too many digits are rejected below, so wrapping does no harm.
    let mut magnitude = 0_u64;
    let mut digit_count = 0;
    while let Some(digit @ b'0'..=b'9') = digits.get(digit_count) {
        magnitude = magnitude.wrapping_mul(10).wrapping_add(u64::from(digit - b'0'));
        digit_count += 1;
    }

    if !(1..=MAX_DIGITS).contains(&digit_count) {
        return None;
    }

    let number = if is_negative {
        0_i64.checked_sub_unsigned(magnitude)?
    } else {
        i64::try_from(magnitude).ok()?
    };
    Some((number, digits[digit_count..].strip_prefix(CRLF)?))
}

impl Deref for Integers {
    type Target = [i64];

    fn deref(&self) -> &[i64] {
        &self.numbers[..self.count]
    }
}

/// Takes replies from the front of a buffer that grows at its end.
///
/// For an incomplete reply, the decoder remembers how far it was parsed. A reply that arrives in many
/// pieces is therefore not parsed from its start each time.
#[derive(Debug, Default)]
pub(super) struct Decoder {
    partial: Option<Partial>,
}

/// The progress in an incomplete reply. Its values are only skipped; it is parsed once all of it has arrived.
#[derive(Debug)]
struct Partial {
    /// Number of parsed bytes, from the start of the reply.
    parsed_len: usize,
    missing_values: usize,
}

impl Decoder {
    /// The first reply in `bytes` and its length; `None` if it is incomplete.
    pub(super) fn decode(&mut self, bytes: &[u8]) -> Result<Option<(Reply, usize)>, ProtocolError> {
        // An earlier call found this reply incomplete. It is parsed below, once its last value has arrived.
        if let Some(partial) = &mut self.partial {
            let is_complete = partial.skip_values(bytes)?;
            if !is_complete {
                return Ok(None);
            }
            self.partial = None;
        }

        if let Some((integers, len)) = Integers::parse(bytes) {
            return Ok(Some((Reply::Integers(integers), len)));
        }

        let mut offset = 0;
        match parse_value(bytes, &mut offset, 0)? {
            Some(value) => Ok(Some((Reply::Value(value), offset))),
            None => {
                // A reply has begun. The next call skips through it from its start, as one value.
                if !bytes.is_empty() {
                    self.partial = Some(Partial {
                        parsed_len: 0,
                        missing_values: 1,
                    });
                }
                Ok(None)
            }
        }
    }
}

impl Partial {
    /// Skips further values, and returns whether the reply is complete.
    fn skip_values(&mut self, bytes: &[u8]) -> Result<bool, ProtocolError> {
        while self.missing_values > 0 {
            let mut offset = self.parsed_len;
            let Some((type_byte, text)) = parse_line(bytes, &mut offset) else {
                return Ok(false);
            };

            match type_byte {
                b'$' => {
                    if let Some(len) = parse_length(text)? {
                        offset += len + CRLF.len();
                    }
                    if offset > bytes.len() {
                        return Ok(false);
                    }
                }
                // The elements of an array are further values to skip.
                b'*' => self.missing_values += parse_length(text)?.unwrap_or(0),
                _ => {}
            }

            self.parsed_len = offset;
            self.missing_values -= 1;
        }

        Ok(true)
    }
}

/// Parses the value at `offset`, and advances `offset` past it.
fn parse_value(bytes: &[u8], offset: &mut usize, depth: usize) -> Result<Option<Value>, ProtocolError> {
    let start = *offset;
    let Some((type_byte, text)) = parse_line(bytes, offset) else {
        return Ok(None);
    };

    let value = match type_byte {
        b':' => Value::Int(parse_integer(text)?),
        b'+' if text == b"OK" => Value::Okay,
        b'+' => Value::SimpleString(str::from_utf8(text).map_err(|_| ProtocolError)?.to_owned()),
        b'$' => match parse_length(text)? {
            Some(len) => return parse_string(bytes, offset, len),
            None => Value::Nil,
        },
        b'*' => match parse_length(text)? {
            Some(len) => return parse_array(bytes, offset, len, depth),
            None => Value::Nil,
        },
        // Only the `redis` crate can create the value of an error.
        b'-' => redis::parse_redis_value(&bytes[start..*offset]).map_err(|_| ProtocolError)?,
        _ => return Err(ProtocolError),
    };

    Ok(Some(value))
}

/// Parses the `len` bytes of a string at `offset`, and advances `offset` past its CRLF.
#[inline]
fn parse_string(bytes: &[u8], offset: &mut usize, len: usize) -> Result<Option<Value>, ProtocolError> {
    let end = *offset + len + CRLF.len();
    let Some(with_crlf) = bytes.get(*offset..end) else {
        return Ok(None);
    };

    let string = with_crlf.strip_suffix(CRLF).ok_or(ProtocolError)?;
    *offset = end;
    Ok(Some(Value::BulkString(string.to_vec())))
}

/// Parses the `len` items of an array at `offset`, and advances `offset` past them.
fn parse_array(
    bytes: &[u8],
    offset: &mut usize,
    len: usize,
    depth: usize,
) -> Result<Option<Value>, ProtocolError> {
    if depth == MAX_DEPTH {
        return Err(ProtocolError);
    }

    // A false length must not reserve much memory.
    let max_items_in_buffer = (bytes.len() - *offset) / MIN_VALUE_LEN;
    let mut items = Vec::with_capacity(len.min(max_items_in_buffer));

    for _ in 0..len {
        match parse_value(bytes, offset, depth + 1)? {
            Some(item) => items.push(item),
            None => return Ok(None),
        }
    }

    Ok(Some(Value::Array(items)))
}

/// Returns the type byte and the text of the line at `offset`, and advances `offset` past the line.
fn parse_line<'a>(bytes: &'a [u8], offset: &mut usize) -> Option<(u8, &'a [u8])> {
    let (&type_byte, after_type) = bytes.get(*offset..)?.split_first()?;
    let text_len = after_type.windows(CRLF.len()).position(|pair| pair == CRLF)?;

    *offset += 1 + text_len + CRLF.len();
    Some((type_byte, &after_type[..text_len]))
}

fn parse_integer(text: &[u8]) -> Result<i64, ProtocolError> {
    let (is_negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };

    if digits.is_empty() {
        return Err(ProtocolError);
    }

    // Computed as a negative number, because the minimum has no positive counterpart.
    let mut negated = 0_i64;
    for digit in digits {
        if !digit.is_ascii_digit() {
            return Err(ProtocolError);
        }
        let shifted = negated.checked_mul(10).ok_or(ProtocolError)?;
        negated = shifted
            .checked_sub(i64::from(digit - b'0'))
            .ok_or(ProtocolError)?;
    }

    if is_negative {
        Ok(negated)
    } else {
        negated.checked_neg().ok_or(ProtocolError)
    }
}

/// The length of a string or an array; `None` for a null value.
fn parse_length(text: &[u8]) -> Result<Option<usize>, ProtocolError> {
    match parse_integer(text)? {
        -1 => Ok(None),
        len @ 0..=MAX_LEN => usize::try_from(len).map(Some).map_err(|_| ProtocolError),
        _ => Err(ProtocolError),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const REPLIES: &[u8] = b":1\r\n:-9223372036854775808\r\n:9223372036854775807\r\n+OK\r\n+PONG\r\n$-1\r\n\
        $0\r\n\r\n$5\r\na\r\nbc\r\n*-1\r\n*0\r\n*3\r\n:7\r\n*2\r\n$1\r\nx\r\n-ERR no\r\n+OK\r\n-MOVED 3 h:1\r\n\
        *3\r\n:1\r\n:-9223372036854775808\r\n:9223372036854775807\r\n*8\r\n:1\r\n:2\r\n:3\r\n:4\r\n:-5\r\n:6\r\n:7\r\n:0\r\n\
        *9\r\n:1\r\n:2\r\n:3\r\n:4\r\n:5\r\n:6\r\n:7\r\n:8\r\n:9\r\n*2\r\n:1\r\n+OK\r\n";

    /// Decodes `REPLIES` in pieces of this size.
    fn decode(piece: usize) -> Vec<Value> {
        let mut decoder = Decoder::default();
        let mut buffer = Vec::new();

        let mut values = Vec::new();
        for bytes in REPLIES.chunks(piece) {
            buffer.extend_from_slice(bytes);
            while let Some((value, len)) = decoder.decode(&buffer).unwrap() {
                values.push(value.into_value());
                buffer.drain(..len);
            }
        }

        assert!(buffer.is_empty());
        values
    }

    #[test]
    fn replies_in_pieces_of_any_size_parse_as_in_the_redis_crate() {
        let mut expected = Vec::new();
        let mut rest = REPLIES;
        while !rest.is_empty() {
            // The `redis` crate parses the first reply in `rest`. `parse_value` only finds where the next
            // begins.
            expected.push(redis::parse_redis_value(rest).unwrap());
            let mut offset = 0;
            parse_value(rest, &mut offset, 0).unwrap();
            rest = &rest[offset..];
        }

        assert_eq!(expected.len(), 16);
        for piece in 1..=REPLIES.len() {
            assert_eq!(decode(piece), expected, "in pieces of {piece}");
        }
    }

    #[test]
    fn garbage_is_an_error_and_made_up_lengths_reserve_nothing() {
        let deep = "*1\r\n".repeat(MAX_DEPTH + 2);
        for bytes in [
            "HTTP/1.1 400\r\n",
            ":x\r\n",
            ":\r\n",
            ":1\r2\r\n",
            ":9223372036854775808\r\n",
            "$1\r\nxyz",
            "*-2\r\n",
            "*1\r\n:x\r\n",
            "*1\r\n:9223372036854775808\r\n",
            "*1\r\n:-9223372036854775809\r\n",
            "*1\r\n:99999999999999999999\r\n",
            &deep,
        ] {
            assert_eq!(
                Decoder::default().decode(bytes.as_bytes()),
                Err(ProtocolError),
                "{bytes}"
            );
        }

        // An array that claims `MAX_LEN` items is merely incomplete. Reserving room for all would take
        // gigabytes.
        assert_eq!(Decoder::default().decode(b"*536870912\r\n:1\r\n"), Ok(None));
    }
}
