//! The text of a pattern, stored inline for fast comparison.
//!
//! A search guesses which patterns could match a topic, and looks each up by its hash. The comparison here
//! confirms a hit without building the text of the guess: for the topic `a.b.c`, the pattern `a.*.>` is a
//! [`Derivation`] with a star at the second token, a depth of 2, and a tail.

use crate::topic::name::Name;

/// The length that fits in a cache line with the rest of an entry.
const MAX_INLINE_LEN: usize = 38;

/// The text of a pattern. Short texts are stored inline.
#[derive(Clone)]
pub(super) enum PatternText {
    /// The length of the text, and the text padded with zeros.
    Inline(u8, [u8; MAX_INLINE_LEN]),
    Boxed(Box<[u8]>),
}

/// Derives a pattern from a topic.
#[derive(Clone, Copy)]
pub(super) struct Derivation {
    /// The tokens that `*` replaces. The lowest bit is the first token.
    pub(super) stars: u32,
    /// The number of tokens of the pattern, without a final `>`.
    pub(super) depth: usize,
    /// Whether `>` replaces the tokens after those.
    pub(super) has_tail: bool,
}

impl Derivation {
    /// Describes a pattern with as many tokens as the topic.
    pub(super) const fn exact(stars: u32, depth: usize) -> Self {
        Self {
            stars,
            depth,
            has_tail: false,
        }
    }

    /// Describes a pattern that ends with `>` after `depth` tokens.
    pub(super) const fn with_tail(stars: u32, depth: usize) -> Self {
        Self {
            stars,
            depth,
            has_tail: true,
        }
    }
}

impl PatternText {
    pub(super) fn new(text: &str) -> Self {
        let mut inline = [0; MAX_INLINE_LEN];
        match inline.get_mut(..text.len()) {
            Some(prefix) => {
                prefix.copy_from_slice(text.as_bytes());
                Self::Inline(text.len() as u8, inline)
            }
            None => Self::Boxed(text.as_bytes().into()),
        }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Inline(length, bytes) => &bytes[..usize::from(*length)],
            Self::Boxed(bytes) => bytes,
        }
    }

    /// Returns whether this is the pattern that `derivation` derives from `topic`.
    pub(super) fn is(&self, topic: &Name, derivation: Derivation) -> bool {
        let text = topic.as_str().as_bytes();
        let tokens = topic.tokens();
        // `rest` is what is left of the pattern, and `from` is the byte of the topic that it has to match
        // next.
        let mut rest = self.as_bytes();
        let mut from = 0;

        // For each star, the pattern must repeat the topic up to that token, and then have `*`.
        let mut stars = derivation.stars;
        while stars != 0 {
            let range = tokens[stars.trailing_zeros() as usize].range();
            let following = rest.strip_prefix(&text[from..range.start]);
            match following.and_then(|following| following.strip_prefix(b"*")) {
                Some(following) => {
                    rest = following;
                    from = range.end;
                }
                None => return false,
            }

            // Clear the lowest bit.
            stars &= stars - 1;
        }

        if !derivation.has_tail {
            return rest == &text[from..];
        }

        // Include the dot before the next token.
        let end = tokens[derivation.depth].range().start;
        rest.strip_suffix(b">")
            .is_some_and(|rest| rest == &text[from..end])
    }
}
