//! Runs reactions. Each attempt is a task, so a slow one delays only its own stream.
//!
//! A task leaves a [`Report`] with the position from which its stream continues, and the reactor collects
//! these. A new *round* is a request to retry all failed streams now.

use std::{
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::Arc,
    task::Poll,
    time::Duration,
};

use backends::{Backoff, Error, ErrorKind, Retry};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, watch},
    task::JoinSet,
    time::timeout,
};

use super::{CommandIds, Reaction};
use crate::{Batch, DynFeed, EventError, Position, Recorded, telemetry};

/// The pauses between attempts at an event.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(5));

/// The tasks that call the reaction of one reactor.
pub(super) struct Attempts<R> {
    shared: Arc<AttemptContext<R>>,
    /// Aborted with the reactor.
    tasks: Mutex<JoinSet<()>>,
    /// The current round. A new one ends all pauses.
    round: watch::Sender<u64>,
}

struct AttemptContext<R> {
    name: Arc<str>,
    reaction: R,
    feed: Arc<dyn DynFeed>,
    reports: Mutex<Vec<Report>>,
    reported: Notify,
}

/// The result of work on a stream.
pub(super) struct Report {
    pub(super) stream: Box<str>,
    /// The position from which the stream continues: that of the failed event, or the one after the last
    /// success.
    pub(super) next: Position,
    pub(super) failure: Option<Failure>,
}

/// The failure of an event.
pub(super) enum Failure {
    /// The event is retried. It has failed `attempts` times so far.
    Temporary { reason: String, attempts: u32 },
    /// The event is not retried before the next round.
    Permanent { reason: String },
}

impl<R: Reaction> Attempts<R> {
    pub(super) fn new(name: Arc<str>, reaction: R, feed: Arc<dyn DynFeed>) -> Self {
        let reports = Mutex::default();
        let reported = Notify::new();

        let shared = Arc::new(AttemptContext {
            name,
            reaction,
            feed,
            reports,
            reported,
        });

        Self {
            shared,
            tasks: Mutex::default(),
            round: watch::Sender::new(0),
        }
    }

    /// Handles the events at `indices`, which belong to one stream, up to the first failure.
    pub(super) fn begin(&self, batch: Batch, indices: Vec<usize>) {
        self.spawn(|shared| async move {
            let mut report = None;
            for event in indices.into_iter().filter_map(|index| batch.get(index)) {
                let stream = event.stream().into();
                let position = event.position();

                // This is the first attempt at the event.
                if let Err(failure) = shared.attempt(&event, 1).await {
                    return Some(Report::failed(stream, position, failure));
                }
                report = Some(Report::succeeded(stream, position));
            }

            report
        });
    }

    /// Retries the event of `stream` at `at`, which has failed `attempts` times. The task pauses first,
    /// unless that is 0; a new round ends the pause. Skips the reaction if the event at `at` belongs to
    /// another stream.
    pub(super) fn retry_later(&self, stream: Box<str>, at: Position, attempts: u32) {
        let mut round = self.round.subscribe();
        self.spawn(move |shared| async move {
            if attempts > 0 {
                // The timeout is the pause. Whether it runs out or a new round ends it, the retry follows.
                let _ = timeout(BACKOFF.after(attempts - 1).pause(), round.changed()).await;
            }

            Some(shared.retry(stream, at, attempts + 1).await)
        });
    }

    /// Spawns a task, and keeps its report for [`take_reports`](Self::take_reports).
    fn spawn<F: Future<Output = Option<Report>> + Send + 'static>(
        &self,
        task: impl FnOnce(Arc<AttemptContext<R>>) -> F,
    ) {
        let shared = Arc::clone(&self.shared);
        let task = task(Arc::clone(&self.shared));
        let mut tasks = self.tasks.lock();
        // Frees the tasks that have ended.
        while tasks.try_join_next().is_some() {}

        tasks.spawn(async move {
            let report = task.await;
            shared.reports.lock().extend(report);
            shared.reported.notify_one();
        });
    }

    /// Takes the results since the last call.
    pub(super) fn take_reports(&self) -> Vec<Report> {
        mem::take(&mut *self.shared.reports.lock())
    }

    /// Returns when there are results, or after [`wake`](Self::wake). Cancel safe.
    pub(super) async fn reported(&self) {
        self.shared.reported.notified().await;
    }

    /// Makes [`reported`](Self::reported) return.
    pub(super) fn wake(&self) {
        self.shared.reported.notify_one();
    }

    /// Ends the pauses of all tasks that wait to retry.
    pub(super) fn begin_round(&self, round: u64) {
        self.round.send_replace(round);
    }

    /// Aborts all tasks, by dropping their `JoinSet`, and discards the reports that they have left.
    pub(super) fn abort(&self) {
        *self.tasks.lock() = JoinSet::new();
        self.take_reports();
    }
}

impl Report {
    /// The stream continues after the event at `position`.
    fn succeeded(stream: Box<str>, position: Position) -> Self {
        let next = Position {
            number: position.number + 1,
            ..position
        };
        Self {
            stream,
            next,
            failure: None,
        }
    }

    /// The stream continues with the event at `position`.
    fn failed(stream: Box<str>, position: Position, failure: Failure) -> Self {
        Self {
            stream,
            next: position,
            failure: Some(failure),
        }
    }
}

impl<R: Reaction> AttemptContext<R> {
    /// Reads the event at `position`, and calls the reaction if the event belongs to `stream`.
    async fn retry(&self, stream: Box<str>, position: Position, attempt: u32) -> Report {
        // `read_shard` starts after the given number.
        let batch = match self.feed.read_shard(position.shard, position.number - 1, 1).await {
            Ok(batch) => batch,
            Err(error) => {
                telemetry::held_up(&self.name, &error);
                let failure = Failure::Temporary {
                    reason: error.to_string(),
                    attempts: attempt,
                };
                return Report::failed(stream, position, failure);
            }
        };

        // After a success, a stream continues at the very next position of the shard, which may hold an event
        // of another stream. There is nothing to retry then. A report without a failure lets the stream catch
        // up from there.
        let Some(event) = batch.get(0).filter(|event| event.stream() == &*stream) else {
            return Report {
                stream,
                next: position,
                failure: None,
            };
        };

        match self.attempt(&event, attempt).await {
            Ok(()) => Report::succeeded(stream, position),
            Err(failure) => Report::failed(stream, position, failure),
        }
    }

    /// Calls the reaction once. `attempt` counts from 1. A panic is a permanent failure.
    async fn attempt(&self, event: &Recorded<'_>, attempt: u32) -> Result<(), Failure> {
        let ids = CommandIds {
            source: &self.name,
            position: event.position(),
        };
        let result = catch_panic(async { self.reaction.react(event, ids).await }).await;

        let error = match result {
            Some(Ok(())) => return Ok(()),
            Some(Err(error)) => error,
            None => Error::new(ErrorKind::Corrupt, "reactor", "react", "the reaction panicked"),
        };

        let reason = error.to_string();
        if error.retry() == Retry::Never {
            // The event is *parked*: it waits for the next round.
            telemetry::parked(&self.name, event, attempt, &EventError::new(error));
            return Err(Failure::Permanent { reason });
        }

        telemetry::failed(&self.name, event, attempt, &error);
        Err(Failure::Temporary {
            reason,
            attempts: attempt,
        })
    }
}

/// The output of a future, or `None` if it panics.
async fn catch_panic<T>(future: impl Future<Output = T>) -> Option<T> {
    let mut future = pin!(future);
    std::future::poll_fn(
        |context| match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(context))) {
            Ok(Poll::Ready(value)) => Poll::Ready(Some(value)),
            Ok(Poll::Pending) => Poll::Pending,
            Err(_) => Poll::Ready(None),
        },
    )
    .await
}
