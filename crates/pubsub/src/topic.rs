//! Topics of messages.

use std::{
    fmt,
    str::{FromStr, Split},
    sync::Arc,
};

use backends::{Error, Result};

pub(crate) mod name;

use name::{Name, invalid};

/// The topic of a message: tokens separated by dots, such as `orders.eu.created`.
///
/// A topic has at most 255 bytes and 32 tokens. Tokens are not empty, and contain no white space or control
/// characters. No token is `*` or `>`, which are wildcards in a [`Pattern`](crate::Pattern). Topics are
/// case-sensitive. (Kafka limits the names of its own topics to 249 bytes of ASCII letters, digits and
/// `._-`.)
///
/// Parse a topic once and reuse it, because parsing precomputes data for matching. Cloning is cheap.
///
/// ```
/// let topic = pubsub::Topic::parse("orders.eu.created")?;
/// assert_eq!(topic.first_token(), "orders");
/// # Ok::<(), pubsub::Error>(())
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Topic(Arc<Name>);

impl Topic {
    /// Parses a topic.
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Invalid`](crate::ErrorKind::Invalid) if `text` is not a valid topic.
    pub fn parse(text: &str) -> Result<Self> {
        let name = Name::parse(text, "topic")?;
        if name.is_literal() {
            Ok(Self(name))
        } else {
            Err(invalid(
                text,
                "topic",
                "has a wildcard, which only patterns may have",
            ))
        }
    }

    /// Returns the topic as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        self.0.as_str()
    }

    /// Iterates over the dot-separated tokens. There is at least one.
    pub fn tokens(&self) -> Split<'_, char> {
        self.as_str().split('.')
    }

    /// Returns the first dot-separated token, such as `orders` in `orders.eu`.
    #[must_use]
    pub fn first_token(&self) -> &str {
        self.0.text_of(self.0.tokens()[0])
    }

    pub(crate) const fn name(&self) -> &Arc<Name> {
        &self.0
    }
}

impl FromStr for Topic {
    type Err = Error;

    fn from_str(text: &str) -> Result<Self> {
        Self::parse(text)
    }
}

impl TryFrom<&str> for Topic {
    type Error = Error;

    fn try_from(text: &str) -> Result<Self> {
        Self::parse(text)
    }
}

impl fmt::Display for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(self.as_str())
    }
}

impl fmt::Debug for Topic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Topic({:?})", self.as_str())
    }
}
