//! Appends the dead letters of a consumer: copies of the entries that it has given up.
//!
//! A write runs on a task of its own. The dead letters may be on another server than the consumer's stream,
//! and a server that hangs must not keep the consumer from renewing its lease.
//!
//! The first write opens the stream, so that a consumer which never gives up a record needs no permission to
//! create it.

use std::{future::pending, time::Duration};

use backends::{Error, ErrorKind, Result};
use tokio::{
    task::JoinSet,
    time::{Instant, timeout},
};

use super::{DeadLetterOpener, GROUP, letter};
use crate::{DynStream, Record, SharedStream, algorithm::delivery_queue::DeadEntry};

/// How long the writer pauses after its stream has refused a letter.
const BACKOFF: Duration = Duration::from_millis(500);

/// Writes one batch of letters at a time. Dropping it aborts the write.
pub(crate) struct DeadLetterWriter {
    opener: DeadLetterOpener,
    /// `None` until a write has opened the stream.
    destination: Option<Destination>,
    /// The write in progress, if there is one.
    task: JoinSet<WriteOutcome>,
    /// The outcome of a write that has ended, until it is taken.
    outcome: Option<WriteOutcome>,
    /// Whether the last write has exceeded the time that its caller waited for it.
    is_slow: bool,
    /// The end of the pause after a refused letter.
    next_write: Instant,
}

/// An open dead-letter stream.
#[derive(Clone)]
struct Destination {
    stream: SharedStream,
    /// Whether the consumer group that keeps the letters from being deleted exists, or is not needed. See
    /// `create_group`.
    has_group: bool,
}

/// The result of writing a batch.
#[derive(Default)]
pub(crate) struct WriteOutcome {
    /// Each entry, and whether its letter was appended.
    pub(crate) entries: Vec<(DeadEntry, bool)>,
    /// The error of opening the stream or creating the group, and the first one of appending.
    pub(crate) errors: Vec<Error>,
    /// Where the next write goes; `None` if it has to open the stream.
    destination: Option<Destination>,
}

impl DeadLetterWriter {
    pub(crate) fn new(opener: DeadLetterOpener) -> Self {
        Self {
            opener,
            destination: None,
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
        self.task.spawn(append(
            self.opener.clone(),
            self.destination.clone(),
            entries,
            letters,
        ));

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
        let mut outcome = match self.outcome.take() {
            Some(outcome) => outcome,
            // Returns `None` while the write runs. A panic gives an empty outcome.
            None => self.task.try_join_next()?.unwrap_or_default(),
        };
        self.destination = outcome.destination.take();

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

/// Appends `letters`, which belong to `entries`. Without a `destination`, it opens the stream first.
async fn append(
    opener: DeadLetterOpener,
    destination: Option<Destination>,
    entries: Vec<DeadEntry>,
    letters: Vec<Record>,
) -> WriteOutcome {
    let opened = match destination {
        Some(destination) => Ok(destination),
        None => open(opener).await,
    };
    let mut destination = match opened {
        Ok(destination) => destination,
        Err(error) => {
            return WriteOutcome {
                entries: entries.into_iter().map(|entry| (entry, false)).collect(),
                errors: vec![error],
                destination: None,
            };
        }
    };

    let mut errors = Vec::new();
    if !destination.has_group {
        errors.extend(create_group(&*destination.stream).await.err());
        destination.has_group = errors.is_empty();
    }

    // The letters are appended even if the group could not be created. The next write tries that again.
    let results = destination.stream.append(letters).await;
    let entries = entries
        .into_iter()
        .zip(results.iter().map(Result::is_ok))
        .collect();
    errors.extend(results.into_iter().find_map(Result::err));

    // On disk and in memory, whoever reads the letters shares this handle, and may close it.
    let is_closed = errors.iter().any(|error| error.kind() == ErrorKind::Closed);
    WriteOutcome {
        entries,
        errors,
        destination: (!is_closed).then_some(destination),
    }
}

async fn open(opener: DeadLetterOpener) -> Result<Destination> {
    let stream = opener.await?;
    // A server without leases, such as Kafka, keeps records for a fixed time, so it needs no group to keep them.
    let has_group = !stream.capability().leases;
    Ok(Destination { stream, has_group })
}

/// Creates the group that keeps the letters. Without it, they would be deleted as soon as any other group has
/// read them.
async fn create_group(stream: &dyn DynStream) -> Result<()> {
    // Joining creates the group. The member leaves at once, so any short lease will do.
    let mut member = stream.join(GROUP, BACKOFF).await?;
    member.leave().await
}
