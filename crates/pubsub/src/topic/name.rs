//! The common part of topics and patterns: a text, parsed into tokens.
//!
//! `orders.eu.*` has three tokens. Parsing validates them, and computes the hash of each and of the whole
//! name, so that matching needs no further hashing.

use std::{
    cmp::Ordering,
    hash::{Hash, Hasher},
    ptr,
    sync::Arc,
};

use backends::{__private::quote, Error, ErrorKind, Result};
use xxhash_rust::xxh3::xxh3_64;

/// The maximum length in bytes. The end of a token then fits in a byte.
const MAX_LEN: usize = u8::MAX as usize;

/// The maximum number of tokens. A `u32` then has one bit for each token, to mark the wildcards.
const MAX_TOKENS: usize = 32;

/// The hashes of the wildcards `*` and `>`. Other tokens are hashed by their text.
pub(crate) const STAR_HASH: u64 = 0x9e37_79b9_7f4a_7c15;
pub(crate) const TAIL_HASH: u64 = 0xc2b2_ae3d_27d4_eb4f;

/// The hash of an empty list of tokens.
pub(crate) const EMPTY_HASH: u64 = 0x2545_f491_4f6c_dd1d;

/// A text and its tokens.
///
/// The tokens lie in the same allocation as the other fields. For that, a name is built with an array as
/// `Tokens`, and its `Arc` is then coerced to the default, a slice.
#[derive(Debug)]
pub(crate) struct Name<Tokens: ?Sized = [Token]> {
    /// The hash of all tokens.
    pub(crate) hash: u64,
    text: Box<str>,
    /// The number of tokens.
    token_count: u8,
    /// Whether no token is a wildcard.
    is_literal: bool,
    /// The first `token_count` entries are the tokens; the rest are empty.
    tokens: Tokens,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Token {
    pub(crate) hash: u64,
    /// The byte range of the token in the text.
    start: u8,
    end: u8,
}

/// Extends the hash of a name by the hash of another token.
pub(crate) const fn extend_hash(hash: u64, token_hash: u64) -> u64 {
    const LARGE_ODD_MULTIPLIER: u128 = 0xa076_1d64_78bd_642f;

    let product = (hash ^ token_hash) as u128 * LARGE_ODD_MULTIPLIER;
    let high_half = (product >> 64) as u64;
    let low_half = product as u64;
    let mixed = high_half ^ low_half;

    // The tests use only eight different hashes, to show that matching is right despite collisions.
    if cfg!(test) { mixed % 8 } else { mixed }
}

impl Name {
    /// Parses `text`. `kind` is "topic" or "pattern", for error messages.
    pub(crate) fn parse(text: &str, kind: &'static str) -> Result<Arc<Self>> {
        let refuse = |reason: &str| Err(invalid(text, kind, reason));
        if text.is_empty() {
            return refuse("is empty");
        }

        if text.len() > MAX_LEN {
            return refuse("is longer than 255 bytes");
        }

        if has_space_or_control(text) {
            return refuse("has white space or a control character");
        }

        let mut tokens = [Token::default(); MAX_TOKENS];
        let mut token_count = 0;
        let mut start = 0;
        let mut hash = EMPTY_HASH;
        let mut is_literal = true;

        for token in text.as_bytes().split(|&byte| byte == b'.') {
            let end = start + token.len();

            if token_count == MAX_TOKENS {
                return refuse("has more than 32 tokens");
            }

            let token_hash = match token {
                b"" => return refuse("has an empty token"),
                b"*" => STAR_HASH,
                b">" if end < text.len() => return refuse("has the wildcard > before its end"),
                b">" => TAIL_HASH,
                _ => xxh3_64(token),
            };

            is_literal &= !matches!(token, b"*" | b">");
            hash = extend_hash(hash, token_hash);

            tokens[token_count] = Token {
                hash: token_hash,
                start: start as u8,
                end: end as u8,
            };

            token_count += 1;
            // Skip the dot.
            start = end + 1;
        }

        let without_tokens = Name {
            hash,
            text: text.into(),
            token_count: token_count as u8,
            is_literal,
            tokens: (),
        };

        // Most names have few tokens. A name with more than 8 uses the maximum size.
        Ok(match token_count {
            0..=4 => without_tokens.with_tokens::<4>(&tokens),
            5..=8 => without_tokens.with_tokens::<8>(&tokens),
            _ => without_tokens.with_tokens::<MAX_TOKENS>(&tokens),
        })
    }

    pub(crate) fn as_str(&self) -> &str {
        &self.text
    }

    pub(crate) const fn is_literal(&self) -> bool {
        self.is_literal
    }

    pub(crate) fn tokens(&self) -> &[Token] {
        &self.tokens[..usize::from(self.token_count)]
    }

    /// Returns the text of a token.
    pub(crate) fn text_of(&self, token: Token) -> &str {
        &self.text[token.range()]
    }
}

impl Name<()> {
    /// Allocates the name with the first `N` of these tokens.
    fn with_tokens<const N: usize>(self, tokens: &[Token]) -> Arc<Name> {
        let Self {
            hash,
            text,
            token_count,
            is_literal,
            tokens: (),
        } = self;

        let mut array = [Token::default(); N];
        array.copy_from_slice(&tokens[..N]);

        Arc::new(Name {
            hash,
            text,
            token_count,
            is_literal,
            tokens: array,
        })
    }
}

impl Token {
    /// Returns the byte range of the token in the text.
    pub(crate) fn range(self) -> std::ops::Range<usize> {
        usize::from(self.start)..usize::from(self.end)
    }
}

impl PartialEq for Name {
    fn eq(&self, other: &Self) -> bool {
        // Clones share the name.
        ptr::addr_eq(self, other) || (self.hash == other.hash && self.text == other.text)
    }
}

impl Eq for Name {}

impl PartialOrd for Name {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Name {
    fn cmp(&self, other: &Self) -> Ordering {
        self.text.cmp(&other.text)
    }
}

impl Hash for Name {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.text.hash(state);
    }
}

#[inline]
fn has_space_or_control(text: &str) -> bool {
    // Most names are printable ASCII, which is faster to check than characters.
    if text.bytes().all(|byte| byte.is_ascii_graphic()) {
        return false;
    }
    text.chars().any(|char| char.is_whitespace() || char.is_control())
}

/// Creates an error that quotes the beginning of `text`.
pub(crate) fn invalid(text: &str, kind: &'static str, reason: &str) -> Error {
    Error::new(
        ErrorKind::Invalid,
        "pubsub",
        kind,
        format!("{} {reason}", quote(text)),
    )
}
