//! The id of a saga, and its validation.

use std::{fmt, sync::Arc};

use backends::{__private::quote, Error, ErrorKind, Result};

/// The longest id in bytes.
const MAX_LEN: usize = 200;

/// A saga's id, which you choose, for example an order number.
///
/// The id also deduplicates requests, because a second saga with the same id does not start.
///
/// ```
/// let id = saga::SagaId::from("order-17");
/// assert_eq!(id.as_str(), "order-17");
/// ```
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct SagaId(Arc<str>);

impl SagaId {
    /// Returns the id as a string.
    #[must_use]
    pub fn as_str(&self) -> &str {
        &self.0
    }

    /// Rejects ids that are empty, too long, or contain control characters.
    pub(crate) fn check(&self, backend: &'static str, op: &'static str) -> Result<()> {
        if (1..=MAX_LEN).contains(&self.0.len()) && !self.0.contains(char::is_control) {
            return Ok(());
        }
        let message = format!(
            "{} is not a valid id: use 1 to {MAX_LEN} bytes without control characters",
            quote(&self.0)
        );
        Err(Error::new(ErrorKind::Invalid, backend, op, message))
    }
}

impl From<&str> for SagaId {
    fn from(id: &str) -> Self {
        Self(id.into())
    }
}

impl From<String> for SagaId {
    fn from(id: String) -> Self {
        Self(id.into())
    }
}

impl From<u64> for SagaId {
    fn from(id: u64) -> Self {
        Self(id.to_string().into())
    }
}

impl From<&Self> for SagaId {
    fn from(id: &Self) -> Self {
        id.clone()
    }
}

impl fmt::Display for SagaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(&self.0)
    }
}

impl fmt::Debug for SagaId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}
