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

    /// Decodes a value from the start of `from`, and advances `from` past it.
    fn read(from: &mut &[u8]) -> Result<Self, DecodeError>;

    /// Decodes consecutive values; `None` unless they fill the bytes exactly.
    fn read_all(mut bytes: &[u8]) -> Option<Vec<Self>> {
        let mut all = Vec::new();
        while !bytes.is_empty() {
            all.push(Self::read(&mut bytes).ok()?);
        }
        Some(all)
    }
}

impl Wire for u64 {
    #[inline]
    fn write(&self, out: &mut Vec<u8>) {
        let mut rest = *self;
        while rest >= 0x80 {
            out.push(rest as u8 | 0x80);
            rest >>= 7;
        }
        out.push(rest as u8);
    }

    #[inline]
    fn read(from: &mut &[u8]) -> Result<Self, DecodeError> {
        let mut number = 0;
        for shift in (0..Self::BITS).step_by(7) {
            let (byte, rest) = from.split_first().ok_or(DecodeError::Truncated)?;
            *from = rest;

            let bits = Self::from(byte & 0x7f);
            // The last group may have more bits than fit.
            if bits << shift >> shift != bits {
                return Err(DecodeError::Malformed);
            }

            number |= bits << shift;
            if byte & 0x80 == 0 {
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

    fn read(from: &mut &[u8]) -> Result<Self, DecodeError> {
        u64::read(from)?.try_into().map_err(|_| DecodeError::Malformed)
    }
}

impl Wire for u8 {
    fn write(&self, out: &mut Vec<u8>) {
        out.push(*self);
    }

    fn read(from: &mut &[u8]) -> Result<Self, DecodeError> {
        let (byte, rest) = from.split_first().ok_or(DecodeError::Truncated)?;
        *from = rest;
        Ok(*byte)
    }
}

/// Encodes a name or an id of at most 255 bytes.
pub(crate) fn write_text(text: &str, out: &mut Vec<u8>) {
    out.push(text.len() as u8);
    out.extend_from_slice(text.as_bytes());
}

/// Decodes what [`write_text`] has written.
pub(crate) fn read_text<'a>(from: &mut &'a [u8]) -> Result<&'a str, DecodeError> {
    let len = usize::from(u8::read(from)?);
    let (text, rest) = from.split_at_checked(len).ok_or(DecodeError::Truncated)?;
    *from = rest;
    std::str::from_utf8(text).map_err(|_| DecodeError::Malformed)
}
