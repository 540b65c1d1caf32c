//! Patterns of topics.
//!
//! A pattern is compared with a topic token by token. `examples/textbook_wildcards.rs` is a minimal version.

use std::{
    fmt,
    str::{FromStr, Split},
    sync::Arc,
};

use backends::{Error, Result};

use crate::{Topic, topic::name::Name};

/// Selects topics. A pattern is a [`Topic`] that may contain wildcards.
///
/// `*` matches exactly one token. `>` matches one or more tokens, and is allowed only at the end: `orders.>`
/// matches `orders.eu` and `orders.eu.created`, but not `orders`. Within a longer token both are ordinary
/// characters, so `fo*` is a token of three characters. This is the grammar of NATS.
///
/// Cloning is cheap, because clones share the string.
///
/// ```
/// let pattern = pubsub::Pattern::parse("orders.*")?;
/// assert!(pattern.matches(&"orders.eu".parse()?));
/// assert!(!pattern.matches(&"orders.eu.created".parse()?));
/// # Ok::<(), pubsub::Error>(())
/// ```
///
/// # On servers
///
/// Patterns mean the same on every backend. If a server cannot express your pattern, the bus subscribes to more
/// topics and filters out the extra messages.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Pattern(Arc<Name>);

impl Pattern {
    /// Parses a pattern.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if `text` is not a valid pattern.
    pub fn parse(text: &str) -> Result<Self> {
        Name::parse(text, "pattern").map(Self)
    }

    /// Returns the pattern as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// Iterates over the dot-separated tokens, including wildcards. There is at least one.
    pub fn tokens(&self) -> Split<'_, char> {
        self.as_str().split('.')
    }

    /// Returns the first dot-separated token, which may be a wildcard.
    #[must_use]
    pub fn first_token(&self) -> &str {
        self.0.text_of(self.0.tokens()[0])
    }

    /// Returns whether the pattern has no wildcard, and so matches exactly one topic.
    #[must_use]
    pub fn is_literal(&self) -> bool {
        self.0.is_literal()
    }

    /// Returns whether the pattern matches `topic`.
    #[must_use]
    pub fn matches(&self, topic: &Topic) -> bool {
        let pattern_tokens = self.0.tokens();
        let topic_tokens = topic.name().tokens();

        for (index, token) in pattern_tokens.iter().enumerate() {
            let Some(topic_token) = topic_tokens.get(index) else {
                return false;
            };

            match self.0.text_of(*token) {
                ">" => return true,
                "*" => {}
                text if text == topic.name().text_of(*topic_token) => {}
                _ => return false,
            }
        }

        pattern_tokens.len() == topic_tokens.len()
    }

    pub(crate) const fn name(&self) -> &Arc<Name> {
        &self.0
    }
}

impl From<Topic> for Pattern {
    fn from(topic: Topic) -> Self {
        Self(Arc::clone(topic.name()))
    }
}

impl FromStr for Pattern {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        Self::parse(text)
    }
}

impl TryFrom<&str> for Pattern {
    type Error = Error;

    fn try_from(text: &str) -> Result<Self> {
        Self::parse(text)
    }
}

impl fmt::Display for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for Pattern {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Pattern({:?})", self.as_str())
    }
}
