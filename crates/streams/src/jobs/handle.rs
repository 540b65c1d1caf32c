//! [`JobHandle`]: the calls on one job.

use backends::{BoxFuture, Result};

use super::{JobId, Jobs, Status, store::Command};

/// One job, which need not exist. [`Jobs::job`] returns it.
///
/// ```
/// # use streams::jobs::{Job, JobId, Jobs, State};
/// # async fn f<Export: Job>(jobs: Jobs, id: JobId) -> streams::Result<()> {
/// let job = jobs.job::<Export>(id);
/// if job.status().await?.is_some_and(|status| status.state == State::Dead) {
///     job.retry().await?;
/// }
/// # Ok(())
/// # }
/// ```
///
/// # Errors
///
/// Each call returns [`Unsupported`](crate::ErrorKind::Unsupported) on Kafka, [`Invalid`](crate::ErrorKind::Invalid) if
/// the [kind](super::Job::KIND) is not allowed, or an error of the backend. After an
/// [`Ambiguous`](crate::Retry::Ambiguous) one, the job may have been changed.
///
/// # Cancel safety
///
/// A dropped call may have changed the job.
#[derive(Clone, Copy, Debug)]
pub struct JobHandle<'a> {
    pub(super) jobs: &'a Jobs,
    pub(super) kind: &'static str,
    pub(super) id: JobId,
}

#[expect(clippy::missing_errors_doc, reason = "the type describes them")]
impl<'a> JobHandle<'a> {
    /// Returns the job's status, or `None` if there is no such job. A job that is done or cancelled is deleted after
    /// [a day](crate::Options::keep).
    pub async fn status(self) -> Result<Option<Status>> {
        self.read().await
    }

    /// Cancels the job. Returns `false` if it has ended, is already being cancelled, or does not exist.
    ///
    /// A job that is not running never starts again. The worker of a running one learns of this within about three
    /// seconds, and drops its handler. Until then the job stays `Running` and holds its key, and it can still become
    /// `Done`.
    pub async fn cancel(self) -> Result<bool> {
        self.change(Command::Cancel(self.id)).await
    }

    /// Queues a dead or cancelled job again with all its attempts, or ends the pause of one that waits for a retry.
    /// Returns `false` for any other job, and for one that was replaced.
    ///
    /// The job keeps its id and its due time. It goes behind the other jobs of its key, and replaces none of them.
    pub async fn retry(self) -> Result<bool> {
        self.change(Command::Retry(self.id)).await
    }

    /// Deletes a dead, done or cancelled job. Returns `false` for any other, which you have to cancel first.
    pub async fn discard(self) -> Result<bool> {
        self.change(Command::Discard(self.id)).await
    }

    // These functions are not `async`, so that the stores are compiled in this crate, and not in each caller.

    fn read(self) -> BoxFuture<'a, Result<Option<Status>>> {
        Box::pin(async move { self.jobs.queue(self.kind).await?.status(self.id).await })
    }

    fn change(self, command: Command) -> BoxFuture<'a, Result<bool>> {
        self.jobs.change(self.kind, command)
    }
}
