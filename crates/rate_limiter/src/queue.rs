//! Hands a request to a background task, which sends several of them to a server together.
//!
//! The store on PostgreSQL uses it. The task belongs to no caller, so a caller that is dropped
//! does not affect the others.

use backends::{Error, ErrorKind, Result, Retry};
use tokio::sync::oneshot;

use crate::store::Decided;

/// A job in a queue, and the channel to the caller that waits for its result.
pub(crate) struct Queued<T> {
    pub(crate) job: T,
    pub(crate) reply: oneshot::Sender<Result<Decided>>,
}

/// The error of a bounded queue that cannot take another job.
pub(crate) struct QueueFull;

/// Adds `job` to a queue by `push`, and waits for its result. Cancel safe.
pub(crate) async fn submit<T>(
    backend: &'static str,
    job: T,
    push: impl FnOnce(Queued<T>) -> Result<(), QueueFull>,
) -> Result<Decided> {
    let (reply, result) = oneshot::channel();
    if push(Queued { job, reply }).is_err() {
        return Err(Error::new(
            ErrorKind::Overloaded,
            backend,
            "acquire",
            "too many requests are waiting for the store; retry later",
        ));
    }

    result.await.unwrap_or_else(|_| {
        // The task was dropped, perhaps after it had sent the request.
        let error = Error::new(
            ErrorKind::Unavailable,
            backend,
            "acquire",
            "the Tokio runtime shut down before the store responded; the tokens may have been taken",
        );
        Err(error.with_retry(Retry::Ambiguous))
    })
}
