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

/// The data does not follow the protocol.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ProtocolError;

/// The reply of a server to a command.
#[derive(Clone, Debug, PartialEq)]
#[non_exhaustive]
pub enum Reply {
    /// A list of one to eight integers, as scripts often return. Parsing it allocates nothing.
    Integers(Integers),
    /// Anything else.
    Value(Value),
}

/// A short list of integers. Dereferences to a slice.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Integers {
    numbers: [i64; Self::CAPACITY],
    count: usize,
}

impl Reply {
    /// The reply as a value of the driver.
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
    fn read(bytes: &[u8]) -> Option<(Self, usize)> {
        let [b'*', digit @ b'1'..=b'8', b'\r', b'\n', ..] = bytes else {
            return None;
        };

        let mut integers = Self {
            numbers: [0; Self::CAPACITY],
            count: usize::from(digit - b'0'),
        };

        // After the header, `*N` and CRLF.
        let mut offset = 4;
        for number in &mut integers.numbers[..integers.count] {
            let (&b':', mut rest) = bytes.get(offset..)?.split_first()? else {
                return None;
            };

            offset += 1;
            let negative = rest.first() == Some(&b'-');
            if negative {
                rest = &rest[1..];
                offset += 1;
            }

            // Up to 19 digits fit into a `u64`. Longer numbers are rejected below, so wrapping does no harm.
            let mut sum = 0_u64;
            let mut digits = 0;
            while let Some(digit) = rest
                .get(digits)
                .map(|byte| byte.wrapping_sub(b'0'))
                .filter(|&digit| digit < 10)
            {
                sum = sum.wrapping_mul(10).wrapping_add(u64::from(digit));
                digits += 1;
            }

            if !(1..=19).contains(&digits) || rest.get(digits..digits + 2)? != b"\r\n" {
                return None;
            }

            offset += digits + 2;

            *number = if negative {
                0_i64.checked_sub_unsigned(sum)?
            } else {
                i64::try_from(sum).ok()?
            };
        }

        Some((integers, offset))
    }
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
    /// Number of values that are still missing.
    values: usize,
}

impl Decoder {
    /// The first reply in `bytes` and its length; `None` if it is incomplete.
    pub(super) fn decode(&mut self, bytes: &[u8]) -> Result<Option<(Reply, usize)>, ProtocolError> {
        if let Some(partial) = &mut self.partial {
            if !partial.skip(bytes)? {
                return Ok(None);
            }
            self.partial = None;
        }

        if let Some((integers, len)) = Integers::read(bytes) {
            return Ok(Some((Reply::Integers(integers), len)));
        }

        let mut offset = 0;
        match value(bytes, &mut offset, 0)? {
            Some(value) => Ok(Some((Reply::Value(value), offset))),
            None => {
                if !bytes.is_empty() {
                    self.partial = Some(Partial {
                        parsed_len: 0,
                        values: 1,
                    });
                }
                Ok(None)
            }
        }
    }
}

impl Partial {
    /// Skips further values, and returns whether the reply is complete.
    fn skip(&mut self, bytes: &[u8]) -> Result<bool, ProtocolError> {
        while self.values > 0 {
            let mut offset = self.parsed_len;
            let Some((kind, text)) = line(bytes, &mut offset) else {
                return Ok(false);
            };

            match kind {
                b'$' => {
                    if let Some(len) = length(text)? {
                        offset += len + 2;
                    }
                    if offset > bytes.len() {
                        return Ok(false);
                    }
                }
                // The elements of an array are further values to skip.
                b'*' => self.values += length(text)?.unwrap_or(0),
                _ => {}
            }

            self.parsed_len = offset;
            self.values -= 1;
        }

        Ok(true)
    }
}

/// Parses the value at `offset`, and advances `offset` past it.
fn value(bytes: &[u8], offset: &mut usize, depth: usize) -> Result<Option<Value>, ProtocolError> {
    let start = *offset;
    let Some((kind, text)) = line(bytes, offset) else {
        return Ok(None);
    };

    let parsed = match kind {
        b':' => Value::Int(integer(text)?),
        b'+' if text == b"OK" => Value::Okay,
        b'+' => Value::SimpleString(str::from_utf8(text).map_err(|_| ProtocolError)?.to_owned()),
        b'$' => match length(text)? {
            None => Value::Nil,
            Some(len) => {
                let Some(body) = bytes.get(*offset..*offset + len + 2) else {
                    return Ok(None);
                };

                let Some(body) = body.strip_suffix(b"\r\n") else {
                    return Err(ProtocolError);
                };

                *offset += len + 2;
                Value::BulkString(body.to_vec())
            }
        },
        b'*' => match length(text)? {
            None => Value::Nil,
            Some(_) if depth == MAX_DEPTH => return Err(ProtocolError),
            Some(len) => {
                // Each element has at least three bytes, so a false length cannot reserve much memory.
                let mut items = Vec::with_capacity(len.min((bytes.len() - *offset) / 3));
                for _ in 0..len {
                    match value(bytes, offset, depth + 1)? {
                        Some(item) => items.push(item),
                        None => return Ok(None),
                    }
                }

                Value::Array(items)
            }
        },
        // Only the driver can create this value.
        b'-' => redis::parse_redis_value(&bytes[start..*offset]).map_err(|_| ProtocolError)?,
        _ => return Err(ProtocolError),
    };

    Ok(Some(parsed))
}

/// The line at `offset`, as its first byte and the rest. Advances `offset` past the line.
fn line<'a>(bytes: &'a [u8], offset: &mut usize) -> Option<(u8, &'a [u8])> {
    let (&kind, rest) = bytes.get(*offset..)?.split_first()?;
    let end = rest.windows(2).position(|pair| pair == b"\r\n")?;
    // The type byte, the text and the CRLF.
    *offset += end + 3;
    Some((kind, &rest[..end]))
}

fn integer(text: &[u8]) -> Result<i64, ProtocolError> {
    let (negative, digits) = match text {
        [b'-', digits @ ..] => (true, digits),
        [b'+', digits @ ..] => (false, digits),
        digits => (false, digits),
    };

    if digits.is_empty() {
        return Err(ProtocolError);
    }

    // Computed as a negative number, because the minimum has no positive counterpart.
    let sum = digits.iter().try_fold(0_i64, |sum, digit| {
        let digit = digit.is_ascii_digit().then(|| i64::from(digit - b'0'))?;
        sum.checked_mul(10)?.checked_sub(digit)
    });
    let sum = sum.ok_or(ProtocolError)?;

    if negative {
        Ok(sum)
    } else {
        sum.checked_neg().ok_or(ProtocolError)
    }
}

/// The length of a string or an array; `None` for a null value.
fn length(text: &[u8]) -> Result<Option<usize>, ProtocolError> {
    match integer(text)? {
        -1 => Ok(None),
        len @ 0..=MAX_LEN => usize::try_from(len).map(Some).map_err(|_| ProtocolError),
        _ => Err(ProtocolError),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANSWERS: &[u8] = b":1\r\n:-9223372036854775808\r\n:9223372036854775807\r\n+OK\r\n+PONG\r\n$-1\r\n\
        $0\r\n\r\n$5\r\na\r\nbc\r\n*-1\r\n*0\r\n*3\r\n:7\r\n*2\r\n$1\r\nx\r\n-ERR no\r\n+OK\r\n-MOVED 3 h:1\r\n\
        *3\r\n:1\r\n:-9223372036854775808\r\n:9223372036854775807\r\n*8\r\n:1\r\n:2\r\n:3\r\n:4\r\n:-5\r\n:6\r\n:7\r\n:0\r\n\
        *9\r\n:1\r\n:2\r\n:3\r\n:4\r\n:5\r\n:6\r\n:7\r\n:8\r\n:9\r\n*2\r\n:1\r\n+OK\r\n";

    /// Decodes `ANSWERS` in pieces of this size.
    fn decode(piece: usize) -> Vec<Value> {
        let mut decoder = Decoder::default();
        let mut buffer = Vec::new();

        let mut values = Vec::new();
        for bytes in ANSWERS.chunks(piece) {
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
    fn answers_are_read_as_the_driver_reads_them_however_they_arrive() {
        let mut expected = Vec::new();
        let mut rest = ANSWERS;
        while !rest.is_empty() {
            expected.push(redis::parse_redis_value(rest).unwrap());
            let mut offset = 0;
            value(rest, &mut offset, 0).unwrap();
            rest = &rest[offset..];
        }

        assert_eq!(expected.len(), 16);
        for piece in 1..=ANSWERS.len() {
            assert_eq!(decode(piece), expected, "in pieces of {piece}");
        }
    }

    #[test]
    fn garbage_is_told_and_made_up_lengths_reserve_nothing() {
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

        assert_eq!(Decoder::default().decode(b"*536870912\r\n:1\r\n"), Ok(None));
    }
}
