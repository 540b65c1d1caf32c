//! Passes the events of a reactor to its reaction, and stores its progress.
//!
//! The follower offers batches of events. Each stream of a batch is handled by a task of [`Attempts`],
//! which sends a [`Report`]. A stream whose event fails or times out is *parked*: the reactor moves on
//! without it, and retries the event in the background. After a success, the stream *catches up* on the
//! events that it has missed. A *round* is one retry of all parked streams, after a start or a replay.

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
/// A reaction that takes longer delays only its own stream.
const REACTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The pauses while the progress cannot be stored.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(5));

pub(super) struct ReactorState<R> {
    pub(super) name: Arc<str>,
    pub(super) register: String,
    pub(super) checkpoints: Arc<dyn DynCheckpointStore>,
    pub(super) feed: Arc<dyn DynFeed>,
    /// Only changed by the follower.
    pub(super) stored: Mutex<StoredProgress>,
    pub(super) attempts: Attempts<R>,
    /// The round in which all parked streams are to be retried.
    pub(super) round: AtomicU64,
    /// Waiting streams that have a task.
    pub(super) in_progress: Mutex<HashSet<Box<str>>>,
}

impl<R: Reaction> ReactorState<R> {
    /// Handles the next events.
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

            // Streams that make no progress are parked. Their tasks continue, and report later.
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

        if let Some(last) = last {
            progress.end(pass, last);
        }

        // These streams missed their events of this batch, so the batch must not count as seen for them.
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

    fn retry_later(&self, stream: Box<str>, at: Position, attempts: u32) {
        self.in_progress.lock().insert(stream.clone());
        self.attempts.retry_later(stream, at, attempts);
    }

    /// Continues with the streams that wait.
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
        let mut has_progressed = false;
        for report in reports {
            // Another failure of the same event is not stored.
            let before = progress.parked().get(&report.stream).map(Parked::position);
            let is_last = report
                .failed
                .as_ref()
                .is_some_and(|failed| failed.attempts.is_none());

            has_progressed |= is_last || before != Some(report.next);
            self.record_report(progress, report);
        }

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
        let mut failed = Ok(());
        for shard in 0..self.feed.capability().shards {
            // This is read again for each shard, because the previous shard may have taken time, in which
            // streams have recovered.
            let Some(number) = progress.catch_up_from(shard) else {
                continue;
            };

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

    /// Stores the progress. Retries while the registers fail, so that completed reactions are not repeated.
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
        // `retry` begins the rounds.
        Pass::Next
    }

    fn retry(&self) -> Option<u64> {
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

/// Groups the events of `batch` that are to be handled by their streams, as indices into the batch. Also
/// returns the position up to which the batch is covered.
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
