//! The error type of all crates. An [`Error`] has an [`ErrorKind`], which says what went wrong, and a
//! [`Retry`], which says whether the call may be repeated.

use std::{error, fmt, time::Duration};

/// The kind of an error, in terms that a caller can act on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub enum ErrorKind {
    /// The request itself is wrong: a zero cost, a key that is too long, an empty batch.
    Invalid,
    /// The server cannot be reached, or replied that it cannot serve requests now.
    Unavailable,
    /// No reply within the time limit.
    Timeout,
    /// A concurrent writer came first; nothing was changed.
    Conflict,
    /// A bounded queue or pool is full; nothing was sent.
    Overloaded,
    /// The connection or store was closed.
    Closed,
    /// Stored data or a reply could not be parsed.
    Corrupt,
    /// The backend does not support the operation; see its `Capability`.
    Unsupported,
    /// The configuration is not valid, for example because of a malformed URL or contradictory options.
    Config,
}

impl ErrorKind {
    /// The kind in snake case, as used in labels of metrics.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Invalid => "invalid",
            Self::Unavailable => "unavailable",
            Self::Timeout => "timeout",
            Self::Conflict => "conflict",
            Self::Overloaded => "overloaded",
            Self::Closed => "closed",
            Self::Corrupt => "corrupt",
            Self::Unsupported => "unsupported",
            Self::Config => "config",
        }
    }
}

/// Whether the same call may be made again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Retry {
    /// A repeated call will fail again.
    Never,
    /// Nothing happened. Call again after a pause.
    Safe,
    /// The request may have been executed: there was a timeout, or the connection broke after it was sent.
    /// Do not repeat a write that is not idempotent without further checks.
    Ambiguous,
}

/// The error of every backend operation. It is available without any driver.
///
/// Its text is one line in lower case. The cause is available as [`source`](error::Error::source). Neither
/// contains credentials.
///
/// ```
/// use backends::{Error, ErrorKind, Retry};
///
/// let error = Error::new(ErrorKind::Timeout, "redis", "acquire", "no reply within 50 ms");
/// assert_eq!(error.retry(), Retry::Ambiguous);
/// assert_eq!(error.to_string(), "redis acquire: no reply within 50 ms (timeout)");
/// ```
pub struct Error(Box<Inner>);

struct Inner {
    kind: ErrorKind,
    retry: Retry,
    retry_after: Option<Duration>,
    backend: &'static str,
    op: &'static str,
    message: Box<str>,
    source: Option<Box<dyn error::Error + Send + Sync>>,
}

/// The result of a backend operation.
pub type Result<T, E = Error> = std::result::Result<T, E>;

impl Error {
    /// What `description` of an error returns if the request was refused, and had no effect. See
    /// [`is_refusal`](Self::is_refusal).
    pub const REFUSAL: &'static str = "refused, without an effect";

    /// The `description` of an error whose request was never sent, and whose source is a
    /// [`RetryAfter`](crate::RetryAfter). A circuit breaker marks its errors this way, because their types are
    /// generic and unknown to this crate. Handlers use [`HandlerError::not_sent`](crate::HandlerError::not_sent).
    #[doc(hidden)]
    pub const NOT_SENT: &'static str = "not sent";

    /// A failure of a handler that may pass, such as a service that is down. After a pause, a stream delivers
    /// the record again, a saga tries the step again, and a reactor gets the event again.
    ///
    /// Its kind is [`ErrorKind::Unavailable`]. `cause` is a text or another error.
    ///
    /// ```
    /// use backends::{Error, Retry};
    ///
    /// async fn on_paid() -> backends::Result<()> {
    ///     Err(Error::transient("the printer is busy"))
    /// }
    /// assert_eq!(Error::transient("the printer is busy").retry(), Retry::Safe);
    /// assert_eq!(Error::permanent("no such customer").retry(), Retry::Never);
    /// ```
    pub fn transient(cause: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Unavailable, "", "", format!("{cause:#}"))
    }

    /// A failure of a handler that no further attempt can avoid, such as an unknown customer. A stream moves
    /// the record to its dead letters, a saga treats the step as refused, and a reactor parks the stream of
    /// the event.
    ///
    /// Its kind is [`ErrorKind::Invalid`]. `cause` is a text or another error.
    pub fn permanent(cause: impl fmt::Display) -> Self {
        Self::new(ErrorKind::Invalid, "", "", format!("{cause:#}"))
    }

    /// Whether an error of any type says that the request was refused, and had no effect: an error of the
    /// kind [`Invalid`](crate::ErrorKind::Invalid), a command that an aggregate refused, or an error of a
    /// service that returns [`REFUSAL`](Self::REFUSAL) as its `description`.
    ///
    /// A saga refuses a step after such an error, instead of trying it again.
    pub fn is_refusal(error: &(impl error::Error + ?Sized)) -> bool {
        #[expect(
            deprecated,
            reason = "unlike a downcast, it also works for errors that are not 'static"
        )]
        let description = error.description();
        description == Self::REFUSAL
    }

    /// An error of `op` on `backend`, with the usual [`Retry`] of its kind: `Safe` for
    /// [`Unavailable`](crate::ErrorKind::Unavailable), [`Conflict`](crate::ErrorKind::Conflict) and
    /// [`Overloaded`](crate::ErrorKind::Overloaded), `Ambiguous` for [`Timeout`](crate::ErrorKind::Timeout),
    /// and `Never` for all others.
    pub fn new(
        kind: ErrorKind,
        backend: &'static str,
        op: &'static str,
        message: impl Into<Box<str>>,
    ) -> Self {
        let retry = match kind {
            ErrorKind::Unavailable | ErrorKind::Conflict | ErrorKind::Overloaded => Retry::Safe,
            ErrorKind::Timeout => Retry::Ambiguous,
            ErrorKind::Invalid
            | ErrorKind::Closed
            | ErrorKind::Corrupt
            | ErrorKind::Unsupported
            | ErrorKind::Config => Retry::Never,
        };

        Self(Box::new(Inner {
            kind,
            retry,
            retry_after: None,
            backend,
            op,
            message: message.into(),
            source: None,
        }))
    }

    /// Replaces the [`Retry`] that follows from the kind.
    #[must_use]
    pub fn with_retry(mut self, retry: Retry) -> Self {
        self.0.retry = retry;
        self
    }

    /// Says when the work can be done, as the header `Retry-After` does. A handler that returns the error is
    /// called again after `delay`, without using one of its attempts. See [`HandlerError`](crate::HandlerError).
    #[must_use]
    pub fn with_retry_after(mut self, delay: Duration) -> Self {
        self.0.retry_after = Some(delay);
        self
    }

    /// Marks the error as that of a request which is harmless to repeat, such as a read: [`Retry::Ambiguous`]
    /// becomes [`Retry::Safe`]. Other errors are unchanged.
    #[must_use]
    pub fn mark_idempotent(self) -> Self {
        if self.retry() == Retry::Ambiguous {
            self.with_retry(Retry::Safe)
        } else {
            self
        }
    }

    /// An [`ErrorKind::Corrupt`] error for a reply of the server that does not fit `op`.
    #[cold]
    #[must_use]
    pub fn unexpected_reply(backend: &'static str, op: &'static str) -> Self {
        Self::new(
            ErrorKind::Corrupt,
            backend,
            op,
            "the server sent an unexpected reply",
        )
    }

    /// Adds the cause.
    #[must_use]
    pub fn with_source(mut self, source: impl Into<Box<dyn error::Error + Send + Sync>>) -> Self {
        self.0.source = Some(source.into());
        self
    }

    /// A copy without the source, which cannot be cloned. Use it when several requests fail for one reason.
    #[must_use]
    pub fn clone_without_source(&self) -> Self {
        Self(Box::new(Inner {
            message: self.0.message.clone(),
            source: None,
            ..*self.0
        }))
    }

    /// Names the servers that were tried, if the error says that they cannot be reached.
    #[cfg(any(feature = "kafka", feature = "postgres"))]
    pub(crate) fn with_servers(self, config: &crate::Config) -> Self {
        if self.0.kind != ErrorKind::Unavailable {
            return self;
        }
        let servers: Vec<_> = config.addresses().collect();
        self.about(&servers.join(", "))
    }

    /// Begins the text with what the error is about, such as a file.
    #[cfg(any(feature = "disk", feature = "kafka", feature = "postgres"))]
    pub(crate) fn about(mut self, what: &str) -> Self {
        self.0.message = format!("{what}: {}", self.0.message).into();
        self
    }

    /// The kind of the error.
    #[must_use]
    pub fn kind(&self) -> ErrorKind {
        self.0.kind
    }

    /// Whether the call may be repeated.
    #[must_use]
    pub fn retry(&self) -> Retry {
        self.0.retry
    }

    /// The delay that [`with_retry_after`](Self::with_retry_after) has set.
    #[must_use]
    pub fn retry_after(&self) -> Option<Duration> {
        self.0.retry_after
    }

    /// The name of the backend: `memory`, `redis`, `redis-cluster`, `kafka`, `scylla`, `postgres`. Empty for
    /// an error of a service.
    #[must_use]
    pub fn backend(&self) -> &'static str {
        self.0.backend
    }

    /// The name of the operation: `acquire`, `connect`, `health`.
    #[must_use]
    pub fn op(&self) -> &'static str {
        self.0.op
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if Self::wants_description(f) {
            #[expect(deprecated, reason = "as in `is_refusal`")]
            return f.write_str(error::Error::description(self));
        }

        let Inner {
            kind,
            retry_after,
            backend,
            op,
            message,
            ..
        } = &*self.0;

        Self::note_displayed(*kind, *retry_after);

        // `transient` and `permanent` create errors without a backend and an operation.
        if !backend.is_empty() {
            write!(f, "{backend} {op}: ")?;
        }
        write!(f, "{message} ({})", kind.as_str())
    }
}

impl fmt::Debug for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Inner {
            kind,
            retry,
            retry_after,
            backend,
            op,
            message,
            source,
        } = &*self.0;

        f.debug_struct("Error")
            .field("kind", kind)
            .field("retry", retry)
            .field("retry_after", retry_after)
            .field("backend", backend)
            .field("op", op)
            .field("message", message)
            .field("source", source)
            .finish()
    }
}

impl error::Error for Error {
    fn source(&self) -> Option<&(dyn error::Error + 'static)> {
        self.0
            .source
            .as_ref()
            .map(|source| &**source as &(dyn error::Error + 'static))
    }

    /// Marks an `Invalid` error as a refusal, for `is_refusal`.
    fn description(&self) -> &str {
        if self.0.kind == ErrorKind::Invalid {
            Self::REFUSAL
        } else {
            self.0.kind.as_str()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn is_one_pointer_and_one_lower_case_line() {
        assert_eq!(size_of::<Error>(), size_of::<usize>());
        let error = Error::new(ErrorKind::Timeout, "redis", "acquire", "no reply within 50 ms");
        assert_eq!(
            error.to_string(),
            "redis acquire: no reply within 50 ms (timeout)"
        );
    }

    #[test]
    fn transient_and_permanent_errors_name_no_backend() {
        let later = Error::transient(std::io::Error::other("no paper"));
        assert_eq!(
            (later.to_string(), later.retry()),
            ("no paper (unavailable)".to_owned(), Retry::Safe)
        );

        let never = Error::permanent("no such seat");
        assert_eq!(
            (never.to_string(), never.retry()),
            ("no such seat (invalid)".to_owned(), Retry::Never)
        );
        assert!(Error::is_refusal(&never) && !Error::is_refusal(&later));
    }

    #[test]
    fn keeps_its_source() {
        let cause = std::io::Error::other("reset");
        let error = Error::new(ErrorKind::Unavailable, "kafka", "publish", "broker gone").with_source(cause);
        assert_eq!(error::Error::source(&error).unwrap().to_string(), "reset");
        let other = error.with_retry(Retry::Ambiguous).clone_without_source();
        assert_eq!(other.to_string(), "kafka publish: broker gone (unavailable)");
        assert_eq!(other.retry(), Retry::Ambiguous);
    }

    #[test]
    fn the_kind_decides_the_default_retry() {
        let retry_of = |kind| Error::new(kind, "redis", "acquire", "").retry();
        assert_eq!(retry_of(ErrorKind::Timeout), Retry::Ambiguous);
        assert_eq!(retry_of(ErrorKind::Overloaded), Retry::Safe);
        assert_eq!(retry_of(ErrorKind::Invalid), Retry::Never);
    }

    #[test]
    fn a_read_is_never_ambiguous() {
        let retry_of = |kind| Error::new(kind, "redis", "load", "").mark_idempotent().retry();
        assert_eq!(retry_of(ErrorKind::Timeout), Retry::Safe);
        assert_eq!(retry_of(ErrorKind::Invalid), Retry::Never);
    }
}
