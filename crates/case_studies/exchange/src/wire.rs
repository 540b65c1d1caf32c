//! The portable binary encoding that messages on the bus, the journal and snapshots are built from.
//!
//! - A `u64` or `u32` is a variable-length integer (LEB128): groups of seven bits, the lowest first, with the
//!   high bit set in every byte but the last. Both types have the same encoding.
//! - A `u8` is one byte.
//! - A text is its length in one byte, and then its UTF-8.

/// Why bytes cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DecodeError {
    /// The bytes end too early.
    Truncated,
    /// The bytes are not in this format.
    Malformed,
}

/// A type with a portable binary encoding.
pub(super) trait Wire: Sized {
    /// Appends the value to `out`.
    fn write(&self, out: &mut Vec<u8>);

    /// Decodes a value from the start of `input`, and advances `input` past it.
    fn read(input: &mut &[u8]) -> Result<Self, DecodeError>;

    /// Decodes consecutive values; `None` unless they fill the bytes exactly.
    fn read_all(mut bytes: &[u8]) -> Option<Vec<Self>> {
        let mut all = Vec::new();
        while !bytes.is_empty() {
            all.push(Self::read(&mut bytes).ok()?);
        }
        Some(all)
    }
}

/// Set in every byte of a variable-length integer but the last.
const CONTINUATION_BIT: u8 = 0x80;
/// How many bits of the number each byte has.
const BITS_PER_BYTE: usize = 7;

impl Wire for u64 {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        let mut rest = *self;
        while rest >= Self::from(CONTINUATION_BIT) {
            out.push(rest as u8 | CONTINUATION_BIT);
            rest >>= BITS_PER_BYTE;
        }
        out.push(rest as u8);
    }

    #[inline]
    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        let mut number = 0;
        for shift in (0..Self::BITS).step_by(BITS_PER_BYTE) {
            let (byte, rest) = input.split_first().ok_or(DecodeError::Truncated)?;
            *input = rest;

            let bits = Self::from(byte & !CONTINUATION_BIT);
            // The last group may have more bits than fit.
            let overflows = (bits << shift) >> shift != bits;
            if overflows {
                return Err(DecodeError::Malformed);
            }

            number |= bits << shift;
            if byte & CONTINUATION_BIT == 0 {
                return Ok(number);
            }
        }

        Err(DecodeError::Malformed)
    }
}

impl Wire for u32 {
    fn write(&self, out: &mut Vec<u8>) {
        u64::from(*self).write(out);
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        u64::read(input)?.try_into().map_err(|_| DecodeError::Malformed)
    }
}

impl Wire for u8 {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    fn read(input: &mut &[u8]) -> Result<Self, DecodeError> {
        let (byte, rest) = input.split_first().ok_or(DecodeError::Truncated)?;
        *input = rest;
        Ok(*byte)
    }
}

/// Encodes a name or an id of at most 255 bytes.
pub(crate) fn write_text(text: &str, out: &mut Vec<u8>) {
    out.push(text.len() as u8);
    out.extend_from_slice(text.as_bytes());
}

/// Decodes what [`write_text`] has written.
pub(crate) fn read_text<'a>(input: &mut &'a [u8]) -> Result<&'a str, DecodeError> {
    let len = usize::from(u8::read(input)?);
    let (text, rest) = input.split_at_checked(len).ok_or(DecodeError::Truncated)?;
    *input = rest;
    std::str::from_utf8(text).map_err(|_| DecodeError::Malformed)
}
