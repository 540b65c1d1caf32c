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
//!   (`Pass::Missed`). After the last of them, the stream is no longer parked.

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
    attempts::{Attempts, Failure, Report},
};
use crate::{
    Batch, BoxFuture, DynCheckpointStore, DynFeed, Position,
    follower::{BATCH_SIZE, EventSink},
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
    /// The latest round that was requested. `advance_parked` begins it if the progress is at an earlier one.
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
        // Reports of tasks that this call does not wait for: they belong to streams that are parked already.
        let mut late_reports = Vec::new();

        // Keeps up to `CONCURRENCY` tasks running, until each stream has reported or timed out.
        let mut deadline = Instant::now() + REACTION_TIMEOUT;
        loop {
            while running.len() < CONCURRENCY {
                let Some(indices) = streams.next() else { break };
                let Some(first) = indices.first().and_then(|index| batch.get(*index)) else {
                    break;
                };
                running.insert(Box::from(first.stream()), first.position());
                self.attempts.begin(batch.clone(), indices);
            }

            if running.is_empty() {
                break;
            }

            let has_timed_out = timeout_at(deadline, self.attempts.reported()).await.is_err();
            if has_timed_out {
                for (stream, first) in running.drain() {
                    self.park_after_timeout(progress, stream, first);
                }
                // The streams that start next get the full time.
                deadline = Instant::now() + REACTION_TIMEOUT;
            }

            for report in self.attempts.take_reports() {
                if running.remove(&report.stream).is_some() {
                    deadline = Instant::now() + REACTION_TIMEOUT;
                    self.record_report(progress, report);
                } else {
                    late_reports.push(report);
                }
            }
        }

        // Moves the progress past the batch.
        if let Some(last) = last {
            progress.finish_batch(pass, last);
        }

        // These streams were parked, so this batch has skipped their events. Their reports are recorded after
        // `finish_batch`: otherwise a stream that has recovered would count as caught up without those
        // events.
        for report in late_reports {
            self.record_report(progress, report);
        }
    }

    /// Parks a stream at `first`, its first event in the batch. Its task continues, and reports later.
    fn park_after_timeout(&self, progress: &mut Progress, stream: Box<str>, first: Position) {
        let reason = format!("no answer within {REACTION_TIMEOUT:?}");
        progress.record_failure(&stream, first, &reason, ParkedUntil::Retry);
        self.in_progress.lock().insert(stream);
    }

    /// Records the result of a stream. After a temporary failure, the event is retried.
    fn record_report(&self, progress: &mut Progress, report: Report) {
        let Report {
            stream,
            next,
            failure,
        } = report;
        self.in_progress.lock().remove(&stream);

        match failure {
            None => progress.record_success(&stream, next),
            Some(Failure::Permanent { reason }) => {
                progress.record_failure(&stream, next, &reason, ParkedUntil::Replay);
            }
            Some(Failure::Temporary { reason, attempts }) => {
                progress.record_failure(&stream, next, &reason, ParkedUntil::Retry);
                self.retry_later(stream, next, attempts);
            }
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
    async fn advance_parked(&self) -> Result<usize> {
        let reports = self.attempts.take_reports();
        let round = self.round.load(Ordering::Relaxed);

        // Work on a copy of the progress, unless there is nothing to do.
        let mut stored = {
            let stored = self.stored.lock();
            let has_new_round = stored.progress.round() != round;
            let has_parked = !stored.progress.parked().is_empty();
            if reports.is_empty() && !has_new_round && !has_parked {
                return Ok(0);
            }
            stored.clone()
        };

        let progress = &mut stored.progress;
        let is_worth_saving = self.record_parked_reports(progress, reports);
        self.start_trials(progress, round);

        let mut events_read = 0;
        // An error of one shard is returned at the end, after the work on the others has been saved.
        let mut read_error = None;
        for shard in 0..self.feed.capability().shards {
            let Some(first_missed) = progress.catch_up_from(shard) else {
                continue;
            };

            // `read_shard` returns the events after the given number, hence `- 1`.
            match self.feed.read_shard(shard, first_missed - 1, BATCH_SIZE).await {
                Ok(batch) => {
                    events_read += batch.len();
                    self.pass_to_reaction(progress, Pass::Missed, &batch).await;
                }
                Err(error) => read_error = Some(error),
            }
        }

        if is_worth_saving || events_read > 0 {
            self.save(stored).await?;
        } else {
            // The changes are not worth a write. They stay in memory, and are stored with the next one.
            *self.stored.lock() = stored;
        }

        match read_error {
            Some(error) => Err(error),
            None => Ok(events_read),
        }
    }

    /// Records the reports of parked streams. Returns whether one is worth a write: its stream has moved on,
    /// or has failed permanently. Another temporary failure of the same event is not.
    fn record_parked_reports(&self, progress: &mut Progress, reports: Vec<Report>) -> bool {
        let mut is_worth_saving = false;
        for report in reports {
            let parked_at = progress.parked().get(&report.stream).map(Parked::position);
            let has_moved = parked_at != Some(report.next);
            let is_permanent = matches!(report.failure, Some(Failure::Permanent { .. }));

            is_worth_saving |= has_moved || is_permanent;
            self.record_report(progress, report);
        }

        is_worth_saving
    }

    /// Begins `round` if it is new, and starts a task for each stream in `Trial` that has none.
    fn start_trials(&self, progress: &mut Progress, round: u64) {
        // A new round moves the streams in `Replay` to `Trial`, and ends the pauses of those in `Retry`.
        if progress.round() < round {
            progress.begin_trial(round);
            self.attempts.begin_round(round);
        }

        for (stream, parked) in progress.parked() {
            if parked.until() == ParkedUntil::Trial && !self.in_progress.lock().contains(stream) {
                self.retry_later(stream.clone(), parked.position(), 0);
            }
        }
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
                // The register has another revision, so something was written since it was read.
                Err(error) if error.kind() == ErrorKind::Conflict => {
                    let current = StoredProgress::load(&self.checkpoints, &self.register).await?;
                    if current.progress.encode() == value {
                        // This write had succeeded, and its response was lost.
                        stored.revision = current.revision;
                        *self.stored.lock() = stored;
                        return Ok(());
                    }

                    // Another process runs a reactor of the same name.
                    self.adopt(current);
                    return Err(error);
                }
                Err(error) if error.retry() == Retry::Never => return Err(error),
                Err(error) => telemetry::held_up(&self.name, &error),
            }

            sleep(backoff.pause()).await;
        }
    }

    /// Drops the work of this process, and continues from the progress that another one has written.
    fn adopt(&self, stored: StoredProgress) {
        self.attempts.abort();
        self.in_progress.lock().clear();
        *self.stored.lock() = stored;
        // The parked streams of that progress have no tasks yet.
        self.request_round();
    }
}

impl<R: Reaction> EventSink for ReactorState<R> {
    fn read_progress(&self, inspect: &mut dyn FnMut(&Progress)) {
        inspect(&self.stored.lock().progress);
    }

    fn apply<'a>(&'a self, pass: Pass, batch: &'a Batch) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.handle(pass, batch))
    }

    fn begin_round(&self) -> Pass {
        // The follower calls this only if `request_round` returns `None`, which it never does here.
        Pass::New
    }

    /// Requests a new round, and returns its number. The follower is woken, and begins it in
    /// `resume_waiting`.
    fn request_round(&self) -> Option<u64> {
        // Progress that was loaded from another process may be at a later round than the counter.
        let stored_round = self.stored.lock().progress.round();
        self.round.fetch_max(stored_round, Ordering::Relaxed);
        let round = self.round.fetch_add(1, Ordering::Relaxed) + 1;
        self.attempts.wake();
        Some(round)
    }

    fn resume_waiting(&self) -> BoxFuture<'_, Result<usize>> {
        Box::pin(self.advance_parked())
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
    let max_streams = if pass == Pass::New {
        progress.free_slots()
    } else {
        usize::MAX
    };

    let mut groups: Vec<Vec<usize>> = Vec::new();
    let mut group_of_stream = HashMap::new();
    let mut last = None;

    for (index, event) in batch.iter().enumerate() {
        // `Pass::New` skips the events of parked streams, and `Pass::Missed` takes only those that catch up.
        if progress.admits(pass, &event) {
            let group = *group_of_stream.entry(event.stream()).or_insert(groups.len());
            let is_new_stream = group == groups.len();
            if is_new_stream {
                if groups.len() == max_streams {
                    break;
                }
                groups.push(Vec::new());
            }
            groups[group].push(index);
        }
        last = Some(event.position());
    }

    (groups, last)
}
