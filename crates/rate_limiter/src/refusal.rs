//! [`Refusal`]: a denial as an error, for the calls whose `Ok` means that the request may go ahead.

use std::{error, fmt, time::Duration};

use backends::{Error, ErrorKind, Retry, RetryClass};

use crate::Decision;

/// The error returned when a request does not get its tokens, or its permit from a semaphore.
///
/// With the feature `http`, it is an axum response: 429 for a denial.
///
/// It carries its [`RetryClass`], so you can apply `?` to it in the handler of a stream, a saga or a reactor. After
/// a denial, the handler is called again without using up an attempt. A refund, a reset or a larger plan can free tokens
/// early, so the handler [waits](RetryClass::pause) at most a second at first, and never more than 15 minutes at once.
/// A cost that never fits is a permanent failure.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Refusal {
    /// The tokens are not available now.
    Denied(Denied),
    /// The cost exceeds the burst, so the tokens are never available.
    NeverFits(
        /// The largest cost that can ever be allowed.
        u64,
    ),
    /// The store returned an error.
    Failed(Error),
}

/// The details of [`Refusal::Denied`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Denied(RetryClass);

impl Denied {
    /// Returns how long to wait before trying again; see [`Decision::Denied`].
    #[must_use]
    pub fn retry_after(&self) -> Duration {
        self.0.retry_after().unwrap_or_default()
    }
}

impl Refusal {
    /// Creates the refusal of tokens that are available after `delay`, for example from a [`Decision::Denied`].
    #[must_use]
    pub const fn denied(delay: Duration) -> Self {
        Self::Denied(Denied(RetryClass::Limited(delay)))
    }

    /// Returns whether you can retry the call: [`Retry::Safe`] after a denial, [`Retry::Never`] if the cost never
    /// fits, and otherwise what the store's error says.
    #[must_use]
    pub fn retry(&self) -> Retry {
        match self {
            Self::Denied(_) => Retry::Safe,
            Self::NeverFits(_) => Retry::Never,
            Self::Failed(error) => error.retry(),
        }
    }

    #[inline]
    pub(crate) const fn unless_allowed(decision: Decision) -> Result<(), Self> {
        match decision {
            Decision::Allowed { .. } => Ok(()),
            Decision::Denied { retry_after } => Err(Self::denied(retry_after)),
            Decision::NeverFits { burst } => Err(Self::NeverFits(burst)),
        }
    }
}

impl From<Error> for Refusal {
    fn from(error: Error) -> Self {
        Self::Failed(error)
    }
}

/// A denial becomes [`Overloaded`](ErrorKind::Overloaded) with its [delay](Error::retry_after), and a cost that
/// never fits becomes [`Invalid`](ErrorKind::Invalid). The [`RetryClass`] stays the same.
///
/// As an HTTP response, these errors are 503 and 400. To answer with 429, return the `Refusal` itself.
impl From<Refusal> for Error {
    fn from(refusal: Refusal) -> Self {
        let (kind, class) = match refusal {
            Refusal::Denied(Denied(class)) => (ErrorKind::Overloaded, class),
            Refusal::NeverFits(_) => (ErrorKind::Invalid, RetryClass::Permanent),
            Refusal::Failed(error) => return error,
        };
        Self::new(kind, "any", "acquire", refusal.to_string()).with_class(class)
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Denied(denied) => write!(f, "denied; retry after {:?}", denied.retry_after()),
            Self::NeverFits(burst) => write!(f, "the cost exceeds the burst of {burst}"),
            Self::Failed(error) => error.fmt(f),
        }
    }
}

impl error::Error for Refusal {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        match self {
            Self::Denied(Denied(class)) => Some(class),
            Self::NeverFits(_) => Some(&RetryClass::Permanent),
            Self::Failed(error) => error.source(),
        }
    }
}
