//! The text of a pattern, stored inline for fast comparison.

use crate::topic::name::Name;

/// The length that fits in a cache line with the rest of an entry.
const SHORT: usize = 38;

/// The text of a pattern. Short texts are stored inline.
#[derive(Clone)]
pub(super) enum PatternText {
    Short(u8, [u8; SHORT]),
    Long(Box<[u8]>),
}

/// Derives a pattern from a topic.
#[derive(Clone, Copy)]
pub(super) struct Derivation {
    /// The tokens that `*` replaces. The lowest bit is the first token.
    pub(super) stars: u32,
    /// The number of tokens that the pattern shares with the topic.
    pub(super) depth: usize,
    /// Whether `>` replaces the tokens after those.
    pub(super) is_open: bool,
}

impl PatternText {
    pub(super) fn new(text: &str) -> Self {
        let mut short = [0; SHORT];
        match short.get_mut(..text.len()) {
            Some(room) => {
                room.copy_from_slice(text.as_bytes());
                Self::Short(text.len() as u8, short)
            }
            None => Self::Long(text.as_bytes().into()),
        }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Short(length, bytes) => &bytes[..usize::from(*length)],
            Self::Long(bytes) => bytes,
        }
    }

    /// Returns whether this is the pattern that `derivation` derives from `topic`.
    pub(super) fn is(&self, topic: &Name, derivation: Derivation) -> bool {
        let text = topic.as_str().as_bytes();
        let tokens = topic.tokens();
        let mut rest = self.as_bytes();
        let mut from = 0;

        let mut stars = derivation.stars;
        while stars != 0 {
            let range = tokens[stars.trailing_zeros() as usize].range();
            let behind = rest.strip_prefix(&text[from..range.start]);
            match behind.and_then(|behind| behind.strip_prefix(b"*")) {
                Some(behind) => (rest, from) = (behind, range.end),
                None => return false,
            }

            stars &= stars - 1;
        }

        if !derivation.is_open {
            return rest == &text[from..];
        }

        // Include the dot before the next token.
        let end = tokens[derivation.depth].range().start;
        rest.strip_suffix(b">")
            .is_some_and(|rest| rest == &text[from..end])
    }
}
