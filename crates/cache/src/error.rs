//! [`WriteError`], which tells how far a write got: a write first changes the database, and then invalidates
//! the cached entry.

use std::fmt;

use backends::Error;

use crate::{Ack, Acks};

/// The error from a write, which tells you how far the write got.
///
/// After [`Closed`](Self::Closed) and [`NotAnnounced`](Self::NotAnnounced), nothing was written. After
/// [`Source`](Self::Source), the row may or may not have been written. In the other cases, it was written.
///
/// If a handler returns this error, it has the [`RetryClass`](backends::RetryClass) of the inner error, and
/// [`UnderReplicated`](Self::UnderReplicated) is transient. The error of a row that was written is never a
/// [refusal](backends::RetryClass::Refused), so a saga still compensates the step.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum WriteError {
    /// The database rejected the write, or its response was lost ([`Retry::Ambiguous`](crate::Retry::Ambiguous)).
    /// Either way, the cache invalidated the entry, or queued the invalidation for a retry.
    Source(Error),
    /// The cache was closed before the write. Nothing was written or invalidated.
    Closed(Error),
    /// The key could not be added to the cache's membership filter (such as a Bloom filter), which must contain a
    /// key before its row is written. Nothing was written or invalidated.
    NotAnnounced(Error),
    /// The row was written and the entry was invalidated, but the invalidation is less durable than you requested.
    /// After a failover, the old entry may reappear until it expires. Call
    /// [`Cache::invalidate`](crate::Cache::invalidate) to try again.
    UnderReplicated {
        /// The acknowledgements that the invalidation received from replicas and disks.
        got: Acks,
        /// The requested durability.
        want: Ack,
    },
    /// The row was written, but the entry could not be invalidated. Other processes may read the old value.
    NotInvalidated {
        /// The error that the store returned.
        error: Error,
        /// Whether the invalidation will be retried in the background. If `true`, this process ignores the old
        /// entry until the retry succeeds. If `false`, the queue was full or the cache was closed, and the old
        /// entry is served until it expires.
        queued: bool,
    },
    /// [`Cache::invalidate`](crate::Cache::invalidate) could not add the key to the cache's membership filter. If the
    /// row is new, reads report it as absent until you repeat the call or rebuild the filter. The entry was
    /// invalidated, or the invalidation was queued for a retry.
    NotInFilter(Error),
}

impl fmt::Display for WriteError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Source(error) => write!(f, "the database did not confirm the write: {error}"),
            Self::Closed(error) => write!(f, "nothing was written: {error}"),
            Self::NotAnnounced(error) => {
                write!(
                    f,
                    "nothing was written, because the key could not be added to the filter: {error}"
                )
            }
            Self::NotInFilter(error) => {
                write!(
                    f,
                    "the row was written, but its key could not be added to the filter: {error}"
                )
            }
            Self::UnderReplicated { got, want } => {
                write!(
                    f,
                    "the row was written, but the invalidation is less durable than requested: wanted {want:?}, got {got:?}"
                )
            }
            Self::NotInvalidated { error, queued: true } => {
                write!(
                    f,
                    "the row was written, but the invalidation failed and will be retried: {error}"
                )
            }
            Self::NotInvalidated { error, queued: false } => {
                write!(
                    f,
                    "the row was written, but the invalidation failed; the old entry stays until it expires: {error}"
                )
            }
        }
    }
}

impl std::error::Error for WriteError {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        match self {
            Self::Source(error)
            | Self::Closed(error)
            | Self::NotAnnounced(error)
            | Self::NotInFilter(error)
            | Self::NotInvalidated { error, .. } => Some(error),
            Self::UnderReplicated { .. } => None,
        }
    }
}

/// Converts the error into an axum response. If the database did not confirm the write, the status comes from the
/// inner [`Error`]. If the row was written, the status is 500, so that the client is not encouraged to retry.
#[cfg(feature = "http")]
impl backends::__private::http::IntoResponse for WriteError {
    fn into_response(self) -> backends::__private::http::Response {
        use backends::__private::http::{StatusCode, error_response};

        match self {
            Self::Source(error) | Self::Closed(error) | Self::NotAnnounced(error) => error.into_response(),
            Self::UnderReplicated { .. } | Self::NotInvalidated { .. } | Self::NotInFilter(_) => {
                error_response(StatusCode::INTERNAL_SERVER_ERROR, Error::transient(self))
            }
        }
    }
}

#[cfg(feature = "http")]
#[test]
fn a_client_is_not_invited_to_repeat_a_write_that_is_in_the_database() {
    use backends::__private::http::IntoResponse;

    let down = || Error::transient("down");
    assert_eq!(WriteError::Source(down()).into_response().status(), 503);

    assert_eq!(
        WriteError::NotInvalidated {
            error: down(),
            queued: true
        }
        .into_response()
        .status(),
        500
    );
}
