//! The path of a short URL. It is stored inline, so a redirect allocates nothing for it.

use std::fmt;

/// The path of a short URL: seven digits in base 62, or an alias chosen by the owner.
///
/// It consists of letters, digits, `-` and `_`, and is case-sensitive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Code {
    text: [u8; Self::MAX_LEN],
    length: u8,
}

impl Code {
    /// The length of the longest alias in bytes.
    pub const MAX_LEN: usize = 31;

    /// Parses a code or an alias; `None` if the text can be neither.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let is_valid = (1..=Self::MAX_LEN).contains(&text.len()) && text.bytes().all(is_allowed);
        is_valid.then(|| Self::from_ascii(text.as_bytes()))
    }

    /// `bytes` must be ASCII and at most [`MAX_LEN`](Self::MAX_LEN) long.
    #[inline]
    pub(super) fn from_ascii(bytes: &[u8]) -> Self {
        let mut text = [0; Self::MAX_LEN];
        text[..bytes.len()].copy_from_slice(bytes);
        Self {
            text,
            length: bytes.len() as u8,
        }
    }

    /// The text.
    #[must_use]
    pub fn as_str(&self) -> &str {
        // A code is ASCII, so the conversion does not fail.
        str::from_utf8(self.as_bytes()).unwrap_or_default()
    }

    /// The text, as bytes.
    #[inline]
    #[must_use]
    pub fn as_bytes(&self) -> &[u8] {
        &self.text[..usize::from(self.length)]
    }
}

impl fmt::Display for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for Code {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Code({self})")
    }
}
