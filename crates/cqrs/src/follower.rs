//! The common part of all readers of a log: they follow it in the background, report their progress, and let
//! callers wait for it.
//!
//! A background task reads batches from each shard of a feed, and hands them to the *target*, an
//! [`EventSink`]: a view, a reactor or SQL tables. The target keeps the [`Progress`]. If it cannot apply
//! an event, it *parks* the stream of that event, and continues with the others. Parked streams are
//! retried in *rounds*: once after the start, and at each [`Follower::replay`].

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
    sync::{Mutex as AsyncMutex, MutexGuard, Notify},
    task::AbortHandle,
    time::{Instant, sleep, sleep_until, timeout},
};

use crate::{
    Batch, BoxFuture, Capability, Checkpoint, DynFeed, Position,
    history::History,
    notifier::Notifier,
    progress::{Parked, Pass, Progress, first_per_shard},
    telemetry,
};

/// The maximum number of events that are read and applied together.
pub(crate) const BATCH: usize = 1_024;
/// The number of shards that are read at the same time if reads take time.
pub(crate) const CONCURRENCY: usize = 16;
/// How long a reader that is up to date lets events accumulate while no caller waits for it.
const LINGER: Duration = Duration::from_millis(1);
/// The pauses after a failure.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(1));

/// The receiver of the events.
pub(crate) trait EventSink: Send + Sync + 'static {
    /// Passes the progress to `inspect`.
    fn read_progress(&self, inspect: &mut dyn FnMut(&Progress));

    /// Applies the events that `Progress::admits` accepts in this pass, and stores the progress with the
    /// results, atomically.
    fn take<'a>(&'a self, pass: Pass, batch: &'a Batch) -> BoxFuture<'a, Result<()>>;

    /// Begins another round for parked streams.
    fn begin_round(&self) -> Pass;

    /// A reactor retries its parked streams by itself: it begins a round, and returns its number. Other
    /// targets return `None`, and the follower offers them the events again.
    fn retry(&self) -> Option<u64> {
        None
    }

    /// Lets a reactor work on its parked streams. Returns the number of events that were read for them.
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
    pause_lock: AsyncMutex<()>,
    /// Notifies callers of the progress of the target.
    reached: Notifier,
    /// Notified when a caller waits.
    caller_waits: Notify,
    /// Why the last pass failed, if it did.
    last_error: Mutex<Option<Arc<str>>>,
    /// Digests of the last events that the target has seen, which reveal a store that has lost events. It is
    /// replaced together with the model of a view.
    history: Mutex<Arc<History>>,
    /// When to retry the streams that were parked before the start.
    retry_parked_at: Instant,
    /// Whether they have been retried.
    has_retried_parked: AtomicBool,
    /// Whether a pass over all shards has once reached their ends.
    has_caught_up: AtomicBool,
    /// Whether the background task has ended, because the store was closed.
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
    pub seen: Checkpoint,
    /// The number of parked streams.
    pub parked: usize,
    /// The number of streams of a [`Reactor`](crate::Reactor) that wait for another attempt, or catch up
    /// after one. All others continue.
    pub waiting: usize,
    /// The error that delays the reader, or one of its streams.
    #[doc(alias = "last_error")]
    pub trouble: Option<Arc<str>>,
}

impl Follower {
    /// Starts a reader, which retries its parked streams once after `retry_parked_after`. Needs a Tokio
    /// runtime.
    pub(crate) fn start(
        name: &str,
        feed: Arc<dyn DynFeed>,
        target: Arc<dyn EventSink>,
        retry_parked_after: Duration,
    ) -> Self {
        telemetry::begin(name);

        let shared = Arc::new(Inner {
            name: name.into(),
            feed,
            target,
            pause_lock: AsyncMutex::new(()),
            reached: Notifier::default(),
            caller_waits: Notify::new(),
            last_error: Mutex::default(),
            history: Mutex::default(),
            retry_parked_at: Instant::now() + retry_parked_after,
            has_retried_parked: AtomicBool::new(false),
            has_caught_up: AtomicBool::new(false),
            is_over: AtomicBool::new(false),
        });

        let task = tokio::spawn(Arc::clone(&shared).run());
        Self {
            shared,
            _task: Arc::new(Task(task.abort_handle())),
        }
    }

    /// Waits until this reader has seen `goal`: the position of a write, or a [`Checkpoint`] of several.
    /// Later reads include these writes.
    ///
    /// If a stream of a [`Reactor`](crate::Reactor) waits for another attempt, it delays callers that wait
    /// for one of its events. It also delays callers that wait for a checkpoint of several writes with later
    /// positions in its shard.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Timeout`](crate::ErrorKind::Timeout) if the reader has not seen the goal `within` this time;
    /// [`Corrupt`](crate::ErrorKind::Corrupt) if the stream of the event is parked, or if the reader has seen
    /// events that the store has lost; [`Closed`](crate::ErrorKind::Closed) if the store was closed.
    pub async fn wait(&self, goal: impl Into<Checkpoint>, within: Duration) -> Result<()> {
        let goal = goal.into();
        let shared = &*self.shared;
        let start = Instant::now();
        shared.check_history()?;

        if !shared.covers(&goal) {
            let reached = shared.reached.until(|| {
                // Ends the pause of `linger`.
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
                .unwrap_or_else(|_| Err(shared.timeout_error(&goal, within)))?;
        }

        if shared.with_progress(|progress| progress.parked().is_empty()) {
            return Ok(());
        }

        // The checkpoint has passed the goal, but the event itself may wait in a parked stream.
        let events = shared.streams_at(&goal).await?;
        let settled = shared.reached.until(|| {
            let has_retried_parked = shared.has_retried_parked.load(Ordering::Acquire);
            let settled = shared.with_progress(|progress| progress.settled(&goal, &events));
            // Until the streams that were parked before the start have been retried, their state is not
            // final. Only the success of a single write is reported before that.
            settled.filter(|settled| has_retried_parked || goal.is_single_write() && settled.is_ok())
        });

        match timeout(within.saturating_sub(start.elapsed()), settled).await {
            Ok(settled) => settled.map_err(|why| shared.error(ErrorKind::Corrupt, &why)),
            Err(_) => Err(shared.timeout_error(&goal, within)),
        }
    }

    /// Waits until this reader has caught up with the store for the first time since its start. A service
    /// calls it before it serves reads from a new [`View`](crate::View), which is empty at first.
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// [`Timeout`](crate::ErrorKind::Timeout) if the reader is still behind `within` this time;
    /// [`Closed`](crate::ErrorKind::Closed) if the store was closed.
    pub async fn ready(&self, within: Duration) -> Result<()> {
        let shared = &*self.shared;
        let caught_up = shared.reached.until(|| {
            // Pairs with the fence in `Inner::pass`: either this sees `has_caught_up`, or the reader sees the
            // waiting caller.
            fence(Ordering::SeqCst);

            if shared.has_caught_up.load(Ordering::Acquire) {
                Some(Ok(()))
            } else {
                let is_over = shared.is_over.load(Ordering::Acquire);
                is_over.then(|| Err(shared.error(ErrorKind::Closed, "the store was closed")))
            }
        });

        timeout(within, caught_up).await.unwrap_or_else(|_| {
            let last_error = shared
                .last_error()
                .map_or_else(String::new, |last_error| format!("; {last_error}"));
            let text = format!("has not caught up after {within:?}{last_error}");
            Err(shared
                .error(ErrorKind::Timeout, &text)
                .with_retry(backends::Retry::Safe))
        })
    }

    /// Returns the state of this reader.
    #[must_use]
    pub fn status(&self) -> Status {
        let last_error = self.shared.last_error();
        self.shared.with_progress(|progress| {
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
                trouble: last_error.clone(),
            }
        })
    }

    /// Returns the streams that are parked because one of their events cannot be read or applied.
    #[must_use]
    pub fn parked(&self) -> Vec<(String, Parked)> {
        self.shared.with_progress(|progress| {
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
                (is_over || shared.with_progress(|progress| progress.is_tried(round))).then_some(is_over)
            };

            // `tried` yields `true` if the store was closed, and `false` when the round is complete.
            if shared.reached.until(tried).await {
                return Err(shared.error(ErrorKind::Closed, "the store was closed"));
            }
        } else {
            shared.offer_parked().await?;
        }

        Ok(shared.with_progress(|progress| progress.parked().len()))
    }

    /// Stops the reader until the guard is dropped.
    pub(crate) async fn pause(&self) -> MutexGuard<'_, ()> {
        self.shared.pause_lock.lock().await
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
    /// The background task: follows the feed until it is closed, and backs off after errors.
    async fn run(self: Arc<Self>) {
        let mut backoff = BACKOFF;

        loop {
            match self.apply_then_wait().await {
                Ok(()) => {
                    backoff = BACKOFF;
                    *self.last_error.lock() = None;
                }
                Err(error) if error.kind() == ErrorKind::Closed => break,
                Err(error) => {
                    telemetry::held_up(&self.name, &error);
                    *self.last_error.lock() = Some(error.to_string().into());
                    self.reached.notify();
                    sleep(backoff.pause()).await;
                }
            }
        }

        self.is_over.store(true, Ordering::Release);
        self.reached.notify();
    }

    /// Applies the new events, and waits until there may be more to do.
    async fn apply_then_wait(&self) -> Result<()> {
        let applied = self.pass().await?;
        if applied > 0 {
            self.linger(applied).await;
            return Ok(());
        }

        let seen = self.with_progress(|progress| progress.seen().clone());
        let other_work = select(self.target.work_ready(), Box::pin(self.retry_parked_due()));
        match select(self.feed.news(&seen), other_work).await {
            Either::Left((result, _)) => result,
            Either::Right(_) => Ok(()),
        }
    }

    /// Returns when the streams that were parked before the start are to be retried.
    async fn retry_parked_due(&self) {
        if self.has_retried_parked.load(Ordering::Acquire) {
            pending::<()>().await;
        }
        sleep_until(self.retry_parked_at).await;
    }

    /// Offers the events of parked streams again.
    async fn offer_parked(&self) -> Result<()> {
        let _paused = self.pause_lock.lock().await;
        let pass = self.target.begin_round();

        let (first, seen) = self.with_progress(|progress| {
            (
                first_per_shard(progress.parked().values()),
                progress.seen().clone(),
            )
        });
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
        let concurrency = if immediate { 1 } else { CONCURRENCY };
        let is_parked = self.with_progress(|progress| !progress.parked().is_empty());
        // Whether to do the one round that follows the start. Without parked streams, it counts as done at
        // once.
        let is_due = !self.has_retried_parked.load(Ordering::Acquire)
            && (!is_parked || Instant::now() >= self.retry_parked_at);

        // This release may be able to apply events that an earlier one has parked. `retry` begins the round
        // of a reactor.
        if is_due && is_parked && self.target.retry().is_none() {
            self.offer_parked().await?;
        }

        let mut applied = {
            let _paused = self.pause_lock.lock().await;
            self.target.resume_waiting().await?
        };

        if is_due {
            self.has_retried_parked.store(true, Ordering::Release);
        }

        self.reached.notify();
        let mut is_behind = false;
        for first in (0..shards).step_by(concurrency) {
            let all = first..shards.min(first + concurrency as u32);
            // A rebuild replaces the target before the history. Reading them in the opposite order ensures
            // that a new history is never used with the positions of the old target.
            let history = Arc::clone(&self.history.lock());
            let seen = self.with_progress(|progress| progress.seen().clone());

            let reads = all.map(|shard| history.read(&*self.feed, shard, seen.at(shard), BATCH));
            for batch in join_all(reads).await {
                let batch = batch?;
                is_behind |= !batch.is_empty() && !batch.is_end();

                if !batch.is_empty() {
                    // The lock is released between batches for other users. Events that were applied
                    // meanwhile are not applied again.
                    let _paused = self.pause_lock.lock().await;
                    self.target.take(Pass::Next, &batch).await?;
                    applied += batch.len();
                    self.reached.notify();
                }
            }
        }

        if !is_behind && !self.has_caught_up.swap(true, Ordering::AcqRel) {
            // Pairs with the fence in `Follower::ready`.
            fence(Ordering::SeqCst);
            self.reached.notify();
        }
        Ok(applied)
    }

    /// Waits for more events: waking once for many costs writers less than waking for each.
    async fn linger(&self, applied: usize) {
        if applied < BATCH && !self.reached.is_awaited() {
            let _ = timeout(LINGER, self.caller_waits.notified()).await;
        }
    }

    /// Calls `inspect` with the progress of the target, under its lock.
    fn with_progress<T>(&self, mut inspect: impl FnMut(&Progress) -> T) -> T {
        let mut seen = None;
        self.target
            .read_progress(&mut |progress| seen = Some(inspect(progress)));
        seen.unwrap_or_else(|| inspect(&Progress::default()))
    }

    /// Fails if the store has lost events that this reader has seen. New events then reuse their positions,
    /// so the checkpoint would wrongly cover them.
    fn check_history(&self) -> Result<()> {
        let loss = self.history.lock().loss();
        loss.map_or(Ok(()), |why| Err(self.error(ErrorKind::Corrupt, &why)))
    }

    fn covers(&self, goal: &Checkpoint) -> bool {
        self.with_progress(|progress| progress.seen().covers(goal))
    }

    /// The streams of the events at `goal` itself, if a parked stream may be among them.
    async fn streams_at(&self, goal: &Checkpoint) -> Result<Vec<(Position, String)>> {
        let first = self.with_progress(|progress| first_per_shard(progress.parked().values()));
        // Whether a stream of the same shard is parked at or before `at`.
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
    fn last_error(&self) -> Option<Arc<str>> {
        let last_error = self.last_error.lock().clone();
        last_error.or_else(|| self.with_progress(Progress::last_error).map(Arc::from))
    }

    fn timeout_error(&self, goal: &Checkpoint, within: Duration) -> Error {
        let behind: u64 = self.with_progress(|progress| {
            let seen = progress.seen();
            goal.positions()
                .map(|at| at.number.saturating_sub(seen.at(at.shard)))
                .sum()
        });

        let last_error = self
            .last_error()
            .map_or_else(String::new, |last_error| format!("; {last_error}"));
        let text = format!("still {behind} events behind after {within:?}{last_error}");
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
