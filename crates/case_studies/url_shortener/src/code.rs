use std::fmt;

/// The path of a short URL: seven digits in base 62, or an alias chosen by the owner.
///
/// It consists of letters, digits, `-` and `_`, and is case-sensitive.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Code {
    text: [u8; Self::LONGEST],
    length: u8,
}

impl Code {
    /// The length of the longest alias in bytes.
    pub const LONGEST: usize = 31;

    /// Parses a code or an alias; `None` if the text can be neither.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        let is_fit = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let fits = (1..=Self::LONGEST).contains(&text.len()) && text.bytes().all(is_fit);
        fits.then(|| Self::of(text.as_bytes()))
    }

    /// `bytes` must be ASCII and at most [`LONGEST`](Self::LONGEST) long.
    #[inline]
    pub(super) fn of(bytes: &[u8]) -> Self {
        let mut text = [0; Self::LONGEST];
        text[..bytes.len()].copy_from_slice(bytes);
        Self {
            text,
            length: bytes.len() as u8,
        }
    }

    /// The text.
    #[must_use]
    pub fn as_str(&self) -> &str {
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
