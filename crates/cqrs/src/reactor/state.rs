//! Passes the events of a reactor to its reaction, and stores its progress.
//!
//! A `Follower` reads the log of each shard in the background, and calls the `EventSink` methods in this
//! file. The events of each stream in a batch go to one task of `Attempts`. That task calls the reaction, and
//! leaves a `Report` of how far it got.
//!
//! The *progress* is the position reached in each log, and the list of parked streams. It is saved in a
//! *register*: a named value of the checkpoint store, written by compare-and-swap on its revision.
//!
//! A stream is *parked*, or *waits*, if its event has failed or timed out. The reactor moves on without it.
//! `ParkedUntil` is the state of such a stream:
//!
//! - `Retry`: the failure was temporary, and a task retries the event after a pause. After a timeout, the
//!   original task is still running.
//! - `Replay`: the failure was permanent. Nothing happens until the next *round*, which retries every parked
//!   stream once. A round begins after a start, and at each `Follower::replay`.
//! - `Trial`: the stream was in `Replay`, and the current round retries its event.
//! - `CatchUp`: the event has succeeded. The log is read again for the events that the stream has missed
//!   (`Pass::Late`). After the last of them, the stream is no longer parked.

use std::{
    collections::{HashMap, HashSet},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::{Backoff, ErrorKind, Result, Retry};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use super::{
    Reaction, StoredProgress,
    attempts::{Attempts, Report},
};
use crate::{
    Batch, BoxFuture, DynCheckpointStore, DynFeed, Position,
    follower::{BATCH, EventSink},
    progress::{Parked, ParkedUntil, Pass, Progress},
    telemetry,
    view::too_many_parked,
};

/// The number of streams that are handled at a time, not counting those that wait.
const CONCURRENCY: usize = 16;
/// If no stream of a batch finishes for this long, the running ones are parked, so that the reactor can move
/// on.
const REACTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The pauses while the progress cannot be stored.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(5));

/// The part of a reactor that its follower drives.
pub(super) struct ReactorState<R> {
    pub(super) name: Arc<str>,
    /// The name of the register that holds the progress.
    pub(super) register: String,
    pub(super) checkpoints: Arc<dyn DynCheckpointStore>,
    pub(super) feed: Arc<dyn DynFeed>,
    /// The progress, and the revision of its register. Only the follower changes it, so it can work on a copy
    /// without holding the lock.
    pub(super) stored: Mutex<StoredProgress>,
    pub(super) attempts: Attempts<R>,
    /// The latest round that was requested. `resume_waiting` begins it if the progress is at an earlier one.
    pub(super) round: AtomicU64,
    /// The parked streams for which a task is running, so that a round does not start a second one.
    pub(super) in_progress: Mutex<HashSet<Box<str>>>,
}

impl<R: Reaction> ReactorState<R> {
    /// Handles a batch of new events, and saves the progress. Fails if no further stream could be parked.
    async fn handle(&self, pass: Pass, batch: &Batch) -> Result<()> {
        let mut stored = self.stored.lock().clone();
        if stored.progress.free_slots() == 0 {
            return Err(too_many_parked(&self.name));
        }
        self.pass_to_reaction(&mut stored.progress, pass, batch).await;
        self.save(stored).await
    }

    /// Passes events to the reaction, several streams at a time, and records the results.
    async fn pass_to_reaction(&self, progress: &mut Progress, pass: Pass, batch: &Batch) {
        let (streams, last) = group_by_stream(progress, pass, batch);
        let mut streams = streams.into_iter();
        // The streams whose tasks this call waits for, each with its first event.
        let mut running = HashMap::new();
        // Reports of tasks from earlier calls.
        let mut late_reports = Vec::new();

        // Keeps up to `CONCURRENCY` tasks running, until each stream has reported or timed out.
        let mut until = Instant::now() + REACTION_TIMEOUT;
        loop {
            while running.len() < CONCURRENCY
                && let Some(indices) = streams.next()
                && let Some(first) = indices.first().and_then(|first| batch.get(*first))
            {
                running.insert(Box::from(first.stream()), first.position());
                self.attempts.begin(batch.clone(), indices);
            }

            if running.is_empty() {
                break;
            }

            // No stream has finished in time, so the running ones are parked. Their tasks continue, and
            // report later.
            if timeout_at(until, self.attempts.reported()).await.is_err() {
                for (stream, first) in running.drain() {
                    let why = format!("no answer within {REACTION_TIMEOUT:?}");
                    progress.record_result(&stream, first, Some((&why, ParkedUntil::Retry)));
                    self.in_progress.lock().insert(stream);
                }
            }

            for report in self.attempts.take() {
                if running.remove(&report.stream).is_some() {
                    until = Instant::now() + REACTION_TIMEOUT;
                    self.record_report(progress, report);
                } else {
                    late_reports.push(report);
                }
            }
        }

        // Moves the progress past the batch.
        if let Some(last) = last {
            progress.end(pass, last);
        }

        // These streams were parked, so this batch has skipped their events. Their reports are recorded after
        // `end`: otherwise a stream that has recovered would count as caught up without those events.
        for report in late_reports {
            self.record_report(progress, report);
        }
    }

    /// Records the result of a stream. After a temporary failure, the event is retried.
    fn record_report(&self, progress: &mut Progress, report: Report) {
        let Report { stream, next, failed } = report;
        self.in_progress.lock().remove(&stream);

        let Some(failed) = failed else {
            return progress.record_result(&stream, next, None);
        };

        // `attempts` is `None` after a permanent failure.
        let wait = if failed.attempts.is_some() {
            ParkedUntil::Retry
        } else {
            ParkedUntil::Replay
        };

        progress.record_result(&stream, next, Some((&failed.why, wait)));
        if let Some(attempts) = failed.attempts {
            self.retry_later(stream, next, attempts);
        }
    }

    /// Starts a task that retries the event at `at`. The pause grows with `attempts`, the number of failures
    /// so far; 0 means no pause.
    fn retry_later(&self, stream: Box<str>, at: Position, attempts: u32) {
        self.in_progress.lock().insert(stream.clone());
        self.attempts.retry_later(stream, at, attempts);
    }

    /// Advances the parked streams: records the reports of their tasks, begins a requested round, and reads
    /// one batch of each shard for those that catch up. Returns the number of events that were read.
    async fn resume_waiting(&self) -> Result<usize> {
        let reports = self.attempts.take();
        let round = self.round.load(Ordering::Relaxed);

        let mut stored = {
            let stored = self.stored.lock();
            if reports.is_empty() && stored.progress.round() == round && stored.progress.parked().is_empty() {
                return Ok(0);
            }
            stored.clone()
        };

        let progress = &mut stored.progress;
        // Whether a report is worth a write: its stream has moved on, or has failed permanently. Another
        // temporary failure of the same event is not.
        let mut has_progressed = false;
        for report in reports {
            // The event at which the stream was parked until this report.
            let before = progress.parked().get(&report.stream).map(Parked::position);
            let is_last = report
                .failed
                .as_ref()
                .is_some_and(|failed| failed.attempts.is_none());

            has_progressed |= is_last || before != Some(report.next);
            self.record_report(progress, report);
        }

        // A new round moves the streams in `Replay` to `Trial`, and ends the pauses of those in `Retry`.
        if progress.round() < round {
            progress.begin_trial(round);
            self.attempts.begin_round(round);
        }

        for (stream, parked) in progress.parked() {
            if parked.wait() == ParkedUntil::Trial && !self.in_progress.lock().contains(stream) {
                self.retry_later(stream.clone(), parked.position(), 0);
            }
        }

        let mut read = 0;
        // An error of one shard is returned at the end, after the work on the others has been saved.
        let mut failed = Ok(());
        for shard in 0..self.feed.capability().shards {
            // This is read again for each shard, because the previous shard may have taken time, in which
            // streams have recovered.
            let Some(number) = progress.catch_up_from(shard) else {
                continue;
            };

            // `read_shard` returns the events after the given number, hence `- 1`.
            match self.feed.read_shard(shard, number - 1, BATCH).await {
                Ok(batch) => {
                    read += batch.len();
                    self.pass_to_reaction(progress, Pass::Late, &batch).await;
                }
                Err(error) => failed = Err(error),
            }
        }

        if has_progressed || read > 0 {
            self.save(stored).await?;
        } else {
            *self.stored.lock() = stored;
        }

        failed.map(|()| read)
    }

    /// Stores the progress. Retries while the checkpoint store fails, so that completed reactions are not
    /// repeated.
    async fn save(&self, mut stored: StoredProgress) -> Result<()> {
        let value = stored.progress.encode();
        let mut backoff = BACKOFF;
        loop {
            match self
                .checkpoints
                .save(&self.register, stored.revision, value.clone())
                .await
            {
                Ok(revision) => {
                    stored.revision = revision;
                    *self.stored.lock() = stored;
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::Conflict => {
                    let found = StoredProgress::load(&self.checkpoints, &self.register).await?;
                    if found.progress.encode() == value {
                        // This write had succeeded, and its response was lost.
                        stored.revision = found.revision;
                        *self.stored.lock() = stored;
                        return Ok(());
                    }

                    // Another process has written the progress, so this one continues from there.
                    self.attempts.abort();
                    self.in_progress.lock().clear();
                    *self.stored.lock() = found;
                    // Requests a round, because the parked streams of the loaded progress have no tasks.
                    self.retry();
                    return Err(error);
                }
                Err(error) if error.retry() == Retry::Never => return Err(error),
                Err(error) => telemetry::held_up(&self.name, &error),
            }

            sleep(backoff.pause()).await;
        }
    }
}

impl<R: Reaction> EventSink for ReactorState<R> {
    fn read_progress(&self, inspect: &mut dyn FnMut(&Progress)) {
        inspect(&self.stored.lock().progress);
    }

    fn take<'a>(&'a self, pass: Pass, batch: &'a Batch) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.handle(pass, batch))
    }

    fn begin_round(&self) -> Pass {
        // The follower calls this only if `retry` returns `None`, which it never does here.
        Pass::Next
    }

    /// Requests a new round, and returns its number. The follower is woken, and begins it in
    /// `resume_waiting`.
    fn retry(&self) -> Option<u64> {
        // Progress that was loaded from another process may be at a later round than the counter.
        let before = self.stored.lock().progress.round();
        self.round.fetch_max(before, Ordering::Relaxed);
        let round = self.round.fetch_add(1, Ordering::Relaxed) + 1;
        self.attempts.wake();
        Some(round)
    }

    fn resume_waiting(&self) -> BoxFuture<'_, Result<usize>> {
        Box::pin(self.resume_waiting())
    }

    fn work_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.attempts.reported())
    }
}

/// Returns one group for each stream that has events to handle in this pass: the indices of those events in
/// `batch`.
///
/// Also returns the position of the last event that was grouped or skipped. That is the end of the batch,
/// unless it has more streams than could be parked. The follower then reads the rest again.
fn group_by_stream(progress: &Progress, pass: Pass, batch: &Batch) -> (Vec<Vec<usize>>, Option<Position>) {
    // Each new stream may have to be parked, so it needs a free slot.
    let max_streams = if pass == Pass::Next {
        progress.free_slots()
    } else {
        usize::MAX
    };

    let mut groups: Vec<Vec<usize>> = Vec::new();
    let mut group_of_stream = HashMap::new();
    let mut last = None;

    for (index, event) in batch.iter().enumerate() {
        if progress.admits(pass, &event) {
            let group = *group_of_stream.entry(event.stream()).or_insert(groups.len());
            if group == max_streams {
                break;
            }
            if group == groups.len() {
                groups.push(Vec::new());
            }
            groups[group].push(index);
        }
        last = Some(event.position());
    }

    (groups, last)
}
