//! The common part of all readers of a log: they follow it in the background, report their progress, and let
//! callers wait for it.

use std::{
    future::{pending, ready},
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering, fence},
    },
    time::Duration,
};

use backends::{Backoff, Error, ErrorKind, Result};
use futures_util::future::{Either, join_all, select};
use parking_lot::Mutex;
use tokio::{
    sync::{Mutex as Turn, MutexGuard, Notify},
    task::AbortHandle,
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{
    Batch, BoxFuture, Capability, DynFeed, Position, Token,
    history::History,
    notifier::Notifier,
    progress::{Parked, Pass, Progress, first},
    telemetry,
};

/// The most events that are read and applied together.
pub(crate) const BATCH: usize = 1_024;
/// The number of shards that are read at the same time if reads take time.
pub(crate) const TOGETHER: usize = 16;
/// How long a reader that is up to date lets events accumulate while no caller waits for it.
const LINGER: Duration = Duration::from_millis(1);
/// The pauses after a failure.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// The receiver of the events.
pub(crate) trait EventSink: Send + Sync + 'static {
    /// Passes the progress to `look`.
    fn read_progress(&self, look: &mut dyn FnMut(&Progress));

    /// Applies the admitted events, and stores the progress with the results, atomically.
    fn take<'a>(&'a self, pass: Pass, batch: &'a Batch) -> BoxFuture<'a, Result<()>>;

    /// Begins another round for parked streams.
    fn begin_round(&self) -> Pass;

    /// Makes the target retry its parked streams by itself, and returns the round. `None` if the events have
    /// to be offered again.
    fn retry(&self) -> Option<u64> {
        None
    }

    /// Continues with streams that wait in the target itself. Returns the number of events that were read for
    /// them.
    fn resume_waiting(&self) -> BoxFuture<'_, Result<usize>> {
        Box::pin(ready(Ok(0)))
    }

    /// Returns when there may be work for [`resume_waiting`](Self::resume_waiting). Cancel safe.
    fn work_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }
}

/// A reader that follows a store in the background. Every [`View`](crate::View) and
/// [`Reactor`](crate::Reactor) is one. It stops when the last clone is dropped.
#[derive(Clone)]
pub struct Follower {
    shared: Arc<Inner>,
    /// Stops the reader with the last clone.
    _task: Arc<Task>,
}

struct Inner {
    name: Box<str>,
    feed: Arc<dyn DynFeed>,
    target: Arc<dyn EventSink>,
    /// Hold this lock to change the target.
    turn: Turn<()>,
    /// Notifies callers of the progress of the target.
    reached: Notifier,
    /// Notified when a caller waits.
    caller_waits: Notify,
    trouble: Mutex<Option<Arc<str>>>,
    /// The last events that the target has seen. It is replaced together with the model of a view.
    history: Mutex<Arc<History>>,
    /// When to retry the streams that were parked before the start.
    trial: Instant,
    /// Whether they have been retried.
    was_tried: AtomicBool,
    /// Whether a pass over all shards has once reached their ends.
    has_caught_up: AtomicBool,
    is_over: AtomicBool,
}

/// Aborts the task when dropped.
pub(crate) struct Task(pub(crate) AbortHandle);

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The state of a reader.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Status {
    /// The last positions that it has seen.
    pub seen: Token,
    /// The number of parked streams.
    pub parked: usize,
    /// The number of streams of a [`Reactor`](crate::Reactor) that wait for another attempt, or catch up
    /// after one. All others continue.
    pub waiting: usize,
    /// The error that delays the reader, or one of its streams.
    pub trouble: Option<Arc<str>>,
}

impl Follower {
    /// Starts a reader, which retries its parked streams once after `trial`. Needs a Tokio runtime.
    pub(crate) fn start(
        name: &str,
        feed: Arc<dyn DynFeed>,
        target: Arc<dyn EventSink>,
        trial: Duration,
    ) -> Self {
        telemetry::begin(name);

        let shared = Arc::new(Inner {
            name: name.into(),
            feed,
            target,
            turn: Turn::new(()),
            reached: Notifier::default(),
            caller_waits: Notify::new(),
            trouble: Mutex::default(),
            history: Mutex::default(),
            trial: Instant::now() + trial,
            was_tried: AtomicBool::new(false),
            has_caught_up: AtomicBool::new(false),
            is_over: AtomicBool::new(false),
        });

        let task = tokio::spawn(Arc::clone(&shared).run());
        Self {
            shared,
            _task: Arc::new(Task(task.abort_handle())),
        }
    }

    /// Waits until this reader has seen `goal`: the position of a write, or a [`Token`] of several. Later
    /// reads include these writes.
    ///
    /// If a stream of a [`Reactor`](crate::Reactor) waits for another attempt, it delays callers that wait
    /// for one of its events. It also delays callers that wait for a token of several writes with later
    /// positions in its shard.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// `Timeout` if the reader has not seen the goal `within` this time; `Corrupt` if the stream of the event
    /// is parked, or if the reader has seen events that the store has lost; `Closed` if the store was closed.
    pub async fn wait(&self, goal: impl Into<Token>, within: Duration) -> Result<()> {
        let goal = goal.into();
        let shared = &*self.shared;
        let start = Instant::now();
        shared.check_history()?;

        if !shared.covers(&goal) {
            let reached = shared.reached.until(|| {
                shared.caller_waits.notify_one();
                let is_over = shared.is_over.load(Ordering::Acquire);

                if shared.covers(&goal) {
                    Some(Ok(()))
                } else if is_over {
                    Some(Err(shared.error(ErrorKind::Closed, "the store was closed")))
                } else {
                    shared.check_history().err().map(Err)
                }
            });

            timeout(within, reached)
                .await
                .unwrap_or_else(|_| Err(shared.too_late(&goal, within)))?;
        }

        if shared.look(|progress| progress.parked().is_empty()) {
            return Ok(());
        }

        let events = shared.streams_at(&goal).await?;
        let settled = shared.reached.until(|| {
            let was_tried = shared.was_tried.load(Ordering::Acquire);
            let settled = shared.look(|progress| progress.settled(&goal, &events));
            settled.filter(|settled| was_tried || goal.is_one() && settled.is_ok())
        });

        match timeout(within.saturating_sub(start.elapsed()), settled).await {
            Ok(settled) => settled.map_err(|why| shared.error(ErrorKind::Corrupt, &why)),
            Err(_) => Err(shared.too_late(&goal, within)),
        }
    }

    /// Waits until this reader has caught up with the store for the first time since its start. A service
    /// calls it before it answers from a new [`View`](crate::View), which is empty at first.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// `Timeout` if the reader is still behind `within` this time; `Closed` if the store was closed.
    pub async fn ready(&self, within: Duration) -> Result<()> {
        let shared = &*self.shared;
        let caught_up = shared.reached.until(|| {
            // Either this sees the change, or the reader sees the waiting caller.
            fence(Ordering::SeqCst);

            if shared.has_caught_up.load(Ordering::Acquire) {
                Some(Ok(()))
            } else {
                let is_over = shared.is_over.load(Ordering::Acquire);
                is_over.then(|| Err(shared.error(ErrorKind::Closed, "the store was closed")))
            }
        });

        timeout(within, caught_up).await.unwrap_or_else(|_| {
            let trouble = shared
                .trouble()
                .map_or_else(String::new, |trouble| format!("; {trouble}"));
            let text = format!("has not caught up after {within:?}{trouble}");
            Err(shared
                .error(ErrorKind::Timeout, &text)
                .with_retry(backends::Retry::Safe))
        })
    }

    /// Returns the state of this reader.
    #[must_use]
    pub fn status(&self) -> Status {
        let trouble = self.shared.trouble();
        self.shared.look(|progress| {
            let parked = progress
                .parked()
                .values()
                .filter(|parked| parked.is_given_up())
                .count();

            let waiting = progress.parked().len() - parked;
            Status {
                seen: progress.seen().clone(),
                parked,
                waiting,
                trouble: trouble.clone(),
            }
        })
    }

    /// Returns the streams that are parked because one of their events cannot be read or applied.
    #[must_use]
    pub fn parked(&self) -> Vec<(String, Parked)> {
        self.shared.look(|progress| {
            let parked = progress
                .parked()
                .iter()
                .filter(|(_, parked)| parked.is_given_up());
            parked
                .map(|(stream, parked)| (stream.to_string(), parked.clone()))
                .collect()
        })
    }

    /// Retries all parked streams, each in order from the event that failed. A read model applies no new
    /// events meanwhile. Returns the number of streams that still wait. Each start of a reader does this
    /// once, too.
    ///
    /// Cancel safe: streams that were not retried stay parked.
    ///
    /// # Errors
    ///
    /// The errors of the store.
    pub async fn replay(&self) -> Result<usize> {
        let shared = &*self.shared;
        if let Some(round) = shared.target.retry() {
            let tried = || {
                let is_over = shared.is_over.load(Ordering::Acquire);
                (is_over || shared.look(|progress| progress.is_tried(round))).then_some(is_over)
            };

            if shared.reached.until(tried).await {
                return Err(shared.error(ErrorKind::Closed, "the store was closed"));
            }
        } else {
            shared.offer_parked().await?;
        }

        Ok(shared.look(|progress| progress.parked().len()))
    }

    /// Stops the reader until the guard is dropped.
    pub(crate) async fn turn(&self) -> MutexGuard<'_, ()> {
        self.shared.turn.lock().await
    }

    /// Continues with the history of a new target. Call it after the target was replaced.
    pub(crate) fn set_history(&self, history: History) {
        *self.shared.history.lock() = Arc::new(history);
    }

    /// Notifies waiting callers that the target was changed by others than the reader.
    pub(crate) fn notify(&self) {
        self.shared.reached.notify();
    }
}

impl Inner {
    async fn run(self: Arc<Self>) {
        let mut backoff = BACKOFF;
        loop {
            let went = match self.pass().await {
                Ok(moved) if moved > 0 => {
                    self.linger(moved).await;
                    Ok(())
                }
                Ok(_) => {
                    let seen = self.look(|progress| progress.seen().clone());
                    let woken = select(self.target.work_ready(), Box::pin(self.trial_due()));
                    match select(self.feed.news(&seen), woken).await {
                        Either::Left((notifier, _)) => notifier,
                        Either::Right(_) => Ok(()),
                    }
                }
                Err(error) => Err(error),
            };

            match went {
                Ok(()) => {
                    backoff = BACKOFF;
                    if self.trouble.lock().is_some() {
                        *self.trouble.lock() = None;
                    }
                }
                Err(error) if error.kind() == ErrorKind::Closed => break,
                Err(error) => {
                    telemetry::held_up(&self.name, &error);
                    *self.trouble.lock() = Some(error.to_string().into());
                    self.reached.notify();
                    sleep(backoff.pause()).await;
                }
            }
        }

        self.is_over.store(true, Ordering::Release);
        self.reached.notify();
    }

    /// Returns when the streams that were parked before the start are to be retried.
    async fn trial_due(&self) {
        if self.was_tried.load(Ordering::Acquire) {
            pending::<()>().await;
        }
        sleep_until(self.trial).await;
    }

    /// Offers the events of parked streams again.
    async fn offer_parked(&self) -> Result<()> {
        let _turn = self.turn.lock().await;
        let pass = self.target.begin_round();

        let (first, seen) =
            self.look(|progress| (first(progress.parked().values()), progress.seen().clone()));
        for Position { shard, number } in first {
            let mut after = number - 1;
            while after < seen.at(shard) {
                let batch = self.feed.read_shard(shard, after, BATCH).await?;
                let Some(last) = batch.last() else { break };
                after = last.position().number;
                self.target.take(pass, &batch).await?;
            }
        }

        self.reached.notify();
        Ok(())
    }

    /// Applies the new events of each shard, and returns their number.
    async fn pass(&self) -> Result<usize> {
        let Capability {
            shards, immediate, ..
        } = self.feed.capability();
        let together = if immediate { 1 } else { TOGETHER };
        let is_parked = self.look(|progress| !progress.parked().is_empty());
        let is_due = !self.was_tried.load(Ordering::Acquire) && (!is_parked || Instant::now() >= self.trial);

        // This release may be able to apply events that an earlier one has parked.
        if is_due && is_parked && self.target.retry().is_none() {
            self.offer_parked().await?;
        }

        let mut moved = {
            let _turn = self.turn.lock().await;
            self.target.resume_waiting().await?
        };

        if is_due {
            self.was_tried.store(true, Ordering::Release);
        }

        self.reached.notify();
        let mut is_behind = false;
        for first in (0..shards).step_by(together) {
            let all = first..shards.min(first + together as u32);
            // In this order, a new history never meets the positions of a replaced target.
            let history = Arc::clone(&self.history.lock());
            let seen = self.look(|progress| progress.seen().clone());

            let reads = all.map(|shard| history.read(&*self.feed, shard, seen.at(shard), BATCH));
            for batch in join_all(reads).await {
                let batch = batch?;
                is_behind |= !batch.is_empty() && !batch.is_end();

                if !batch.is_empty() {
                    // The lock is released between batches for other users. Events that were applied
                    // meanwhile are not applied again.
                    let _turn = self.turn.lock().await;
                    self.target.take(Pass::Next, &batch).await?;
                    moved += batch.len();
                    self.reached.notify();
                }
            }
        }

        if !is_behind && !self.has_caught_up.swap(true, Ordering::AcqRel) {
            fence(Ordering::SeqCst);
            self.reached.notify();
        }
        Ok(moved)
    }

    /// Waits for more events: waking once for many costs writers less than waking for each.
    async fn linger(&self, moved: usize) {
        if moved < BATCH && !self.reached.is_awaited() {
            let _ = timeout(LINGER, self.caller_waits.notified()).await;
        }
    }

    fn look<T>(&self, mut look: impl FnMut(&Progress) -> T) -> T {
        let mut seen = None;
        self.target
            .read_progress(&mut |progress| seen = Some(look(progress)));
        seen.unwrap_or_else(|| look(&Progress::default()))
    }

    /// Positions of new events say nothing to a reader that has seen lost ones there.
    fn check_history(&self) -> Result<()> {
        let loss = self.history.lock().loss();
        loss.map_or(Ok(()), |why| Err(self.error(ErrorKind::Corrupt, &why)))
    }

    fn covers(&self, goal: &Token) -> bool {
        self.look(|progress| progress.seen().covers(goal))
    }

    /// The streams of the events at `goal` itself, if a parked stream may be among them.
    async fn streams_at(&self, goal: &Token) -> Result<Vec<(Position, String)>> {
        let first = self.look(|progress| first(progress.parked().values()));
        let is_behind = |at: &Position| {
            first
                .iter()
                .any(|first| first.shard == at.shard && first.number <= at.number)
        };

        let mut streams = Vec::new();
        for at in goal.positions().filter(is_behind) {
            let batch = self.feed.read_shard(at.shard, at.number - 1, 1).await?;
            streams.extend(batch.last().map(|event| (at, event.stream().to_owned())));
        }

        Ok(streams)
    }

    /// The error that delays the reader, or one of its streams.
    fn trouble(&self) -> Option<Arc<str>> {
        let trouble = self.trouble.lock().clone();
        trouble.or_else(|| self.look(Progress::trouble).map(Arc::from))
    }

    fn too_late(&self, goal: &Token, within: Duration) -> Error {
        let behind: u64 = self.look(|progress| {
            let seen = progress.seen();
            goal.positions()
                .map(|at| at.number.saturating_sub(seen.at(at.shard)))
                .sum()
        });

        let trouble = self
            .trouble()
            .map_or_else(String::new, |trouble| format!("; {trouble}"));
        let text = format!("still {behind} events behind after {within:?}{trouble}");
        self.error(ErrorKind::Timeout, &text)
            .with_retry(backends::Retry::Safe)
    }

    fn error(&self, kind: ErrorKind, text: &str) -> Error {
        Error::new(kind, "view", "wait", format!("{}: {text}", self.name))
    }
}

backends::impl_debug!(Follower {
    name: shared.name,
    status: status()
});
