//! The text of a pattern, stored inline for fast comparison.
//!
//! A search guesses which patterns could match a topic, and looks each up by its hash. The comparison here
//! confirms a hit without building the text of the guess: for the topic `a.b.c`, the pattern `a.*.>` is a
//! [`Candidate`] of two tokens, of which the second is a star, and then the tail `>`.

use crate::topic::name::Name;

/// The length that fits in a cache line together with the hash and the values of a pattern.
const MAX_INLINE_LEN: usize = 38;

/// The text of a pattern. Short texts are stored inline.
#[derive(Clone)]
pub(super) enum PatternText {
    /// The length of the text, and the text padded with zeros.
    Inline(u8, [u8; MAX_INLINE_LEN]),
    Boxed(Box<[u8]>),
}

/// A pattern that would match a topic, described by the tokens of the topic that wildcards replace.
#[derive(Clone, Copy)]
pub(super) struct Candidate {
    /// The tokens that `*` replaces. The lowest bit is the first token.
    pub(super) stars: u32,
    /// The number of tokens of the pattern, without a final `>`.
    pub(super) token_count: usize,
    /// Whether `>` replaces the tokens after those.
    pub(super) has_tail: bool,
}

impl Candidate {
    /// Describes a pattern with as many tokens as the topic.
    pub(super) const fn exact(stars: u32, token_count: usize) -> Self {
        Self {
            stars,
            token_count,
            has_tail: false,
        }
    }

    /// Describes a pattern that ends with `>` after `token_count` tokens.
    pub(super) const fn with_tail(stars: u32, token_count: usize) -> Self {
        Self {
            stars,
            token_count,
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

    /// Returns whether this is the text of a candidate for `topic`.
    pub(super) fn is_candidate(&self, topic: &Name, candidate: Candidate) -> bool {
        let topic_text = topic.as_str().as_bytes();
        let tokens = topic.tokens();
        // What is left of the pattern has to match the topic from `topic_offset` on.
        let mut unmatched = self.as_bytes();
        let mut topic_offset = 0;

        // For each star, the pattern must repeat the topic up to the replaced token, and then have `*`.
        let mut stars = candidate.stars;
        while stars != 0 {
            let replaced = tokens[stars.trailing_zeros() as usize].range();
            let Some(from_star) = unmatched.strip_prefix(&topic_text[topic_offset..replaced.start]) else {
                return false;
            };
            let Some(after_star) = from_star.strip_prefix(b"*") else {
                return false;
            };

            unmatched = after_star;
            topic_offset = replaced.end;
            // Clear the lowest bit.
            stars &= stars - 1;
        }

        if !candidate.has_tail {
            return unmatched == &topic_text[topic_offset..];
        }

        // The pattern must repeat the topic up to the first token that `>` replaces, including the dot.
        let tail_start = tokens[candidate.token_count].range().start;
        unmatched.strip_suffix(b">") == Some(&topic_text[topic_offset..tail_start])
    }
}
