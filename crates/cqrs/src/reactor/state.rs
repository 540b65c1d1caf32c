//! Passes events to the reaction, and stores the progress.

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
    Batch, BoxFuture, DynFeed, DynRegisters, Position,
    follower::{BATCH, EventSink},
    progress::{Parked, ParkedUntil, Pass, Progress},
    telemetry,
    view::full,
};

/// The number of streams that are handled at a time, not counting those that wait.
const TOGETHER: usize = 16;
/// A reaction that takes longer delays only its own stream.
const PATIENCE: Duration = Duration::from_secs(5);
/// The pauses while the progress cannot be stored.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(5));

pub(super) struct ReactorState<R> {
    pub(super) name: Arc<str>,
    pub(super) register: String,
    pub(super) registers: Arc<dyn DynRegisters>,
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
        let mut kept = self.stored.lock().clone();
        if kept.progress.room() == 0 {
            return Err(full(&self.name));
        }
        self.pass_to_reaction(&mut kept.progress, pass, batch).await;
        self.save(kept).await
    }

    /// Passes events to the reaction, several streams at a time, and records the results.
    async fn pass_to_reaction(&self, progress: &mut Progress, pass: Pass, batch: &Batch) {
        let mut streams: Vec<Vec<usize>> = Vec::new();
        let mut places = HashMap::new();
        let mut last = None;

        // Each of these streams may have to be parked.
        let most = if pass == Pass::Next {
            progress.room()
        } else {
            usize::MAX
        };

        for (place, event) in batch.iter().enumerate() {
            if progress.admits(pass, &event) {
                let stream = *places.entry(event.stream()).or_insert(streams.len());
                if stream == most {
                    break;
                }

                if stream == streams.len() {
                    streams.push(Vec::new());
                }
                streams[stream].push(place);
            }

            last = Some(event.position());
        }

        let mut streams = streams.into_iter();
        let mut open = HashMap::new();
        let mut others = Vec::new();

        let mut until = Instant::now() + PATIENCE;
        loop {
            while open.len() < TOGETHER
                && let Some(places) = streams.next()
                && let Some(first) = places.first().and_then(|first| batch.get(*first))
            {
                open.insert(Box::from(first.stream()), first.position());
                self.attempts.begin(batch.clone(), places);
            }

            if open.is_empty() {
                break;
            }

            if timeout_at(until, self.attempts.reported()).await.is_err() {
                for (stream, first) in open.drain() {
                    let why = format!("no answer within {PATIENCE:?}");
                    progress.record_result(&stream, first, Some((&why, ParkedUntil::Retry)));
                    self.in_progress.lock().insert(stream);
                }
            }

            for report in self.attempts.take() {
                if open.remove(&report.stream).is_some() {
                    until = Instant::now() + PATIENCE;
                    self.record_report(progress, report);
                } else {
                    others.push(report);
                }
            }
        }

        if let Some(last) = last {
            progress.end(pass, last);
        }

        // These streams missed their events of this batch, so the batch must not count as seen for them.
        for report in others {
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

        let mut kept = {
            let kept = self.stored.lock();
            if reports.is_empty() && kept.progress.round() == round && kept.progress.parked().is_empty() {
                return Ok(0);
            }
            kept.clone()
        };

        let progress = &mut kept.progress;
        let mut is_further = false;
        for report in reports {
            // Another failure of the same event is not stored.
            let before = progress.parked().get(&report.stream).map(Parked::position);
            let is_last = report
                .failed
                .as_ref()
                .is_some_and(|failed| failed.attempts.is_none());

            is_further |= is_last || before != Some(report.next);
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

        if is_further || read > 0 {
            self.save(kept).await?;
        } else {
            *self.stored.lock() = kept;
        }

        failed.map(|()| read)
    }

    /// Stores the progress. Retries while the registers fail, so that completed reactions are not repeated.
    async fn save(&self, mut kept: StoredProgress) -> Result<()> {
        let value = kept.progress.encode();
        let mut backoff = BACKOFF;
        loop {
            match self
                .registers
                .save(&self.register, kept.revision, value.clone())
                .await
            {
                Ok(revision) => {
                    kept.revision = revision;
                    *self.stored.lock() = kept;
                    return Ok(());
                }
                Err(error) if error.kind() == ErrorKind::Conflict => {
                    let found = StoredProgress::load(&self.registers, &self.register).await?;
                    if found.progress.encode() == value {
                        // This write had succeeded, and its answer was lost.
                        kept.revision = found.revision;
                        *self.stored.lock() = kept;
                        return Ok(());
                    }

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
    fn read_progress(&self, look: &mut dyn FnMut(&Progress)) {
        look(&self.stored.lock().progress);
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
