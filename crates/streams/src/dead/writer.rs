//! Appends the dead letters of a consumer: copies of the entries that it has given up.
//!
//! A write runs on a task of its own. The dead letters may be on another server than the consumer's stream,
//! and a server that hangs must not keep the consumer from renewing its lease.

use std::{future::pending, sync::Arc, time::Duration};

use backends::{Error, Result};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use super::{GROUP, letter};
use crate::{DynStream, Record, algorithm::delivery_queue::DeadEntry};

/// How long the writer pauses after its stream has refused a letter.
const BACKOFF: Duration = Duration::from_millis(500);

/// Writes one batch of letters at a time. Dropping it aborts the write.
pub(crate) struct DeadLetterWriter {
    stream: Arc<dyn DynStream>,
    /// Whether the consumer group that keeps the letters from being deleted exists, or is not needed. See
    /// `create_group`.
    has_group: bool,
    /// The write in progress, if there is one.
    task: JoinSet<WriteOutcome>,
    /// The outcome of a write that has ended, until it is taken.
    outcome: Option<WriteOutcome>,
    /// Whether the last write has exceeded the time that its caller waited for it.
    is_slow: bool,
    /// The end of the pause after a refused letter.
    next_write: Instant,
}

/// The result of writing a batch.
#[derive(Default)]
pub(crate) struct WriteOutcome {
    /// Each entry, and whether its letter was appended.
    pub(crate) entries: Vec<(DeadEntry, bool)>,
    /// The error of creating the group, and the first one of appending.
    pub(crate) errors: Vec<Error>,
    has_group: bool,
}

impl DeadLetterWriter {
    pub(crate) fn new(stream: Arc<dyn DynStream>) -> Self {
        // A server without leases, such as Kafka, keeps records for a fixed time, so it needs no group to
        // keep them.
        let has_group = !stream.capability().leases;

        Self {
            stream,
            has_group,
            task: JoinSet::new(),
            outcome: None,
            is_slow: false,
            next_write: Instant::now(),
        }
    }

    /// Whether the writer pauses after a refused letter.
    pub(crate) fn is_backing_off(&self) -> bool {
        Instant::now() < self.next_write
    }

    /// Whether a write was started whose outcome is not taken yet.
    pub(crate) fn is_writing(&self) -> bool {
        !self.task.is_empty() || self.outcome.is_some()
    }

    /// Starts to append a letter for each entry that `group` of `stream` has given up.
    ///
    /// Waits up to `max_wait` for the write, so that a healthy one is over before the consumer can leave its
    /// group. Does not wait if the previous write was slower than that.
    pub(crate) async fn write(
        &mut self,
        entries: Vec<DeadEntry>,
        stream: &str,
        group: &str,
        max_wait: Duration,
    ) {
        let letters = entries.iter().map(|entry| letter(entry, stream, group)).collect();
        self.task
            .spawn(append(Arc::clone(&self.stream), self.has_group, entries, letters));

        if !self.is_slow {
            self.is_slow = timeout(max_wait, self.finished()).await.is_err();
        }
    }

    /// Returns when there is an outcome to take, and never if no write was started. Cancel safe.
    pub(crate) async fn finished(&mut self) {
        if self.outcome.is_some() {
            return;
        }

        match self.task.join_next().await {
            // After a panic of the stream, no letter counts as written.
            Some(joined) => self.outcome = Some(joined.unwrap_or_default()),
            None => pending().await,
        }
    }

    /// The outcome of the last write, once it has ended.
    pub(crate) fn take_outcome(&mut self) -> Option<WriteOutcome> {
        let outcome = match self.outcome.take() {
            Some(outcome) => outcome,
            // Returns `None` while the write runs. A panic gives an empty outcome.
            None => self.task.try_join_next()?.unwrap_or_default(),
        };
        self.has_group |= outcome.has_group;

        let are_all_written = outcome.entries.iter().all(|(_, is_written)| *is_written);
        // An outcome without entries comes from a task that panicked, and is a failure.
        if are_all_written && !outcome.entries.is_empty() {
            self.is_slow = false;
        } else {
            self.next_write = Instant::now() + BACKOFF;
        }

        Some(outcome)
    }
}

/// Appends `letters`, which belong to `entries`.
async fn append(
    stream: Arc<dyn DynStream>,
    has_group: bool,
    entries: Vec<DeadEntry>,
    letters: Vec<Record>,
) -> WriteOutcome {
    let mut errors = Vec::new();
    if !has_group && let Err(error) = create_group(&*stream).await {
        errors.push(error);
    }
    let has_group = errors.is_empty();

    // The letters are appended even if the group could not be created. The next write tries that again.
    let results = stream.append(letters).await;
    let entries = entries
        .into_iter()
        .zip(results.iter().map(Result::is_ok))
        .collect();
    if let Some(first_error) = results.into_iter().find_map(Result::err) {
        errors.push(first_error);
    }

    WriteOutcome {
        entries,
        errors,
        has_group,
    }
}

/// Creates the group that keeps the letters. Without it, they would be deleted as soon as any other group has
/// read them.
async fn create_group(stream: &dyn DynStream) -> Result<()> {
    // Joining creates the group. The member leaves at once, so any short lease will do.
    let mut member = stream.join(GROUP, BACKOFF).await?;
    member.leave().await
}
