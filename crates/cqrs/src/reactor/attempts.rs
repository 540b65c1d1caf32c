//! Calls the handler. The work on each stream is a task, so a slow call delays only its own stream.
//!
//! A task leaves a [`Report`] with the position from which its stream continues, and the reactor collects
//! these. A task for new events holds a *slot*, of which there are few, until it reports or times out.

use std::{
    collections::HashMap,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    task::Poll,
    time::Duration,
};

use backends::{Backoff, health};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, Semaphore, watch},
    time::{Instant, timeout, timeout_at},
};

use super::{
    CommandIds,
    handler::{DynHandler, Failure, NextAttempt},
    lease::Tenure,
};
use crate::{
    Batch, Checkpoint, DynFeed, Position, Recorded, follower::AbortOnDrop, progress::Parked,
    stamp::marked_stamp, telemetry,
};

/// How long a task keeps its slot. It may run for longer.
pub(super) const SLOT_TIMEOUT: Duration = Duration::from_secs(5);
/// After this time, a task begins no further event. It reports, so that its progress is stored.
const TIME_SLICE: Duration = Duration::from_secs(1);
/// The pauses between attempts at an event.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(5));
/// How many retries run at a time, not counting those that have taken [`SLOT_TIMEOUT`].
const MAX_RETRIES: usize = 1_000;

/// The tasks that call the handler of one reactor. They are aborted when this is dropped.
pub(super) struct Attempts {
    context: Arc<Context>,
    tasks: Mutex<Tasks>,
    slots: usize,
}

#[derive(Default)]
struct Tasks {
    /// A stream has at most one task.
    by_stream: HashMap<Arc<str>, Task>,
    /// The streams whose tasks hold a slot, each with the time at which it ends.
    slots: HashMap<Arc<str>, Instant>,
}

struct Task {
    control: Arc<Control>,
    /// The first event of the task, and its failures so far.
    start: Position,
    failures: Failures,
    _abort: AbortOnDrop,
}

/// What a task shares with the reactor.
struct Control {
    stream: Arc<str>,
    /// The term in which the task was started.
    term: u64,
    /// The number of the event that is being handled.
    current: AtomicU64,
    /// Ends the pause before a retry.
    hurry: Notify,
}

/// What all tasks share.
struct Context {
    name: Arc<str>,
    handler: Box<dyn DynHandler>,
    feed: Arc<dyn DynFeed>,
    tenure: watch::Receiver<Tenure>,
    /// The events whose ids lack the stamp, as in `StoredProgress::inherited`.
    inherited: Mutex<Checkpoint>,
    max_postponements: Option<u32>,
    /// The results of attempts by stream, with times since `started_at`.
    health: health::Progress,
    started_at: Instant,
    retries: Semaphore,
    finished: Mutex<Vec<(Arc<Control>, Position, Outcome)>>,
    /// Notified when there is work for the reactor.
    wake: Arc<Notify>,
}

/// The result of work on a stream.
pub(super) struct Report {
    pub(super) stream: Arc<str>,
    /// The position from which the stream continues: that of the failed event, or one after the last success.
    pub(super) next: Position,
    pub(super) outcome: Outcome,
    /// The earlier failures of the event at `next`.
    pub(super) failures: Failures,
}

pub(super) enum Outcome {
    /// All events of the task were handled.
    Done,
    /// The task has left events for later.
    Unfinished,
    /// A retry did not take place, because the reactor closes.
    Untried,
    Failed(Failure),
}

/// How often an event has failed, and how often it was postponed.
#[derive(Clone, Copy, Default)]
pub(super) struct Failures {
    count: u32,
    pub(super) postponements: u32,
}

impl Failures {
    /// What the progress knows of the event that holds up a stream.
    pub(super) const fn of(parked: &Parked) -> Self {
        Self {
            count: 0,
            postponements: parked.postponements(),
        }
    }

    /// Counts another failure, and returns the pause before the next attempt.
    pub(super) fn add(&mut self) -> Duration {
        let pause = BACKOFF.after(self.count).pause();
        self.count = self.count.saturating_add(1);
        pause
    }

    /// Counts another postponement, and returns the pause before the next attempt.
    pub(super) fn postpone(&mut self, delay: Duration) -> Duration {
        self.postponements = self.postponements.saturating_add(1);
        // Without any pause, a handler that always postpones would keep a CPU busy.
        delay.max(Duration::from_millis(1))
    }
}

impl Attempts {
    pub(super) fn new(
        name: &Arc<str>,
        handler: Box<dyn DynHandler>,
        feed: Arc<dyn DynFeed>,
        tenure: watch::Receiver<Tenure>,
        wake: Arc<Notify>,
        slots: usize,
        max_postponements: Option<u32>,
    ) -> Self {
        let context = Arc::new(Context {
            name: Arc::clone(name),
            handler,
            feed,
            tenure,
            inherited: Mutex::default(),
            max_postponements,
            health: health::Progress::default(),
            started_at: Instant::now(),
            retries: Semaphore::new(MAX_RETRIES),
            finished: Mutex::default(),
            wake,
        });

        Self {
            context,
            tasks: Mutex::default(),
            slots,
        }
    }

    /// Sets the events whose ids lack the stamp. Call it at the start of a term, before any task begins.
    pub(super) fn set_inherited(&self, inherited: &Checkpoint) {
        self.context.inherited.lock().clone_from(inherited);
    }

    /// Handles `events`, which belong to the stream of `first`, up to the first failure. Takes a slot.
    pub(super) fn begin(&self, first: &Recorded<'_>, events: &[Recorded<'_>], term: u64) -> Arc<str> {
        // A task that hangs would otherwise keep the events of all other streams of its batch in memory.
        let mut copy = Batch::builder(first.position().shard);
        let is_complete = events.iter().all(|event| copy.push_copy(event));
        let copy = copy.build(is_complete);

        let stream = Arc::from(first.stream());
        let start = first.position();
        self.spawn(
            &stream,
            start,
            Failures::default(),
            term,
            |context, control| async move { context.handle_all(&control, start, &copy).await },
        );

        let deadline = Instant::now() + SLOT_TIMEOUT;
        self.tasks.lock().slots.insert(Arc::clone(&stream), deadline);
        stream
    }

    /// Retries the event of `stream` at `at` after `pause`.
    pub(super) fn retry(
        &self,
        stream: &Arc<str>,
        at: Position,
        failures: Failures,
        pause: Duration,
        term: u64,
    ) {
        self.spawn(stream, at, failures, term, |context, control| async move {
            // The timeout is the pause. Whether it runs out or is cut short, the retry follows.
            if !pause.is_zero() {
                let _ = timeout(pause, control.hurry.notified()).await;
            }

            let permit = context.retries.acquire().await;
            let mut retry = pin!(context.retry(&control, at, failures));
            if let Ok(result) = timeout(SLOT_TIMEOUT, &mut retry).await {
                return result;
            }
            drop(permit);
            retry.await
        });
    }

    fn spawn<F: Future<Output = (Position, Outcome)> + Send + 'static>(
        &self,
        stream: &Arc<str>,
        start: Position,
        failures: Failures,
        term: u64,
        work: impl FnOnce(Arc<Context>, Arc<Control>) -> F,
    ) {
        let control = Arc::new(Control {
            stream: Arc::clone(stream),
            term,
            current: AtomicU64::new(start.number),
            hurry: Notify::new(),
        });

        let context = Arc::clone(&self.context);
        let own_control = Arc::clone(&control);
        let work = work(Arc::clone(&context), Arc::clone(&control));
        let handle = tokio::spawn(async move {
            let (next, outcome) = work.await;
            context.record_health(&own_control.stream, next, &outcome);
            context.finished.lock().push((own_control, next, outcome));
            context.wake.notify_one();
        });

        let task = Task {
            control,
            start,
            failures,
            _abort: AbortOnDrop(handle.abort_handle()),
        };
        self.tasks.lock().by_stream.insert(Arc::clone(stream), task);
    }

    /// Takes the results since the last call.
    pub(super) fn take_reports(&self) -> Vec<Report> {
        let finished = mem::take(&mut *self.context.finished.lock());
        let mut tasks = self.tasks.lock();

        let mut reports = Vec::with_capacity(finished.len());
        for (control, next, outcome) in finished {
            let stream = Arc::clone(&control.stream);
            // A task may finish while it is aborted. Its result no longer counts.
            let task = tasks.by_stream.get(&stream);
            let Some(task) = task.filter(|task| Arc::ptr_eq(&task.control, &control)) else {
                continue;
            };

            let failures = if task.start == next {
                task.failures
            } else {
                Failures::default()
            };
            tasks.remove(&stream);
            reports.push(Report {
                stream,
                next,
                outcome,
                failures,
            });
        }

        reports
    }

    /// Frees the slots whose time is over. Returns their streams, each with the event that is being handled.
    pub(super) fn take_timeouts(&self) -> Vec<(Arc<str>, Position)> {
        let now = Instant::now();
        let Tasks { by_stream, slots } = &mut *self.tasks.lock();

        slots
            .extract_if(|_, deadline| *deadline <= now)
            .filter_map(|(stream, _)| {
                let position = by_stream.get(&stream)?.position();
                Some((stream, position))
            })
            .collect()
    }

    /// The event that the task of `stream` is handling, or is going to retry.
    pub(super) fn position(&self, stream: &str) -> Option<Position> {
        self.tasks.lock().by_stream.get(stream).map(Task::position)
    }

    /// Fails if attempts keep failing, and none succeeds any more.
    pub(super) fn health(&self) -> backends::Result<()> {
        let now = self.context.started_at.elapsed();
        self.context.health.check(now, None, "reactor", "the handler")
    }

    /// Forgets earlier failures if their events are no longer retried here.
    pub(super) fn settle_health(&self) {
        let tasks = self.tasks.lock();
        if tasks.by_stream.values().all(|task| task.failures.count == 0) {
            self.context.health.settled();
        }
    }

    /// Returns the number of tasks, after asserting that the slots agree with them.
    pub(super) fn count_tasks(&self) -> usize {
        let Tasks { by_stream, slots } = &*self.tasks.lock();
        debug_assert!(slots.len() <= self.slots, "too many slots are in use");
        debug_assert!(
            slots.keys().all(|stream| by_stream.contains_key(stream)),
            "a slot has no task"
        );
        by_stream.len()
    }

    pub(super) fn is_idle(&self) -> bool {
        self.tasks.lock().by_stream.is_empty()
    }

    pub(super) fn used_slots(&self) -> usize {
        self.tasks.lock().slots.len()
    }

    pub(super) fn has_free_slot(&self) -> bool {
        self.used_slots() < self.slots
    }

    /// Returns when there are reports or timeouts, or after [`wake`](Self::wake). Cancel safe.
    pub(super) async fn changed(&self) {
        let first_timeout = self.tasks.lock().slots.values().min().copied();
        let woken = self.context.wake.notified();
        match first_timeout {
            Some(deadline) => _ = timeout_at(deadline, woken).await,
            None => woken.await,
        }
    }

    /// Makes [`changed`](Self::changed) return.
    pub(super) fn wake(&self) {
        self.context.wake.notify_one();
    }

    /// Ends the pause of the task of `stream`. Returns `false` if it has no task.
    pub(super) fn hurry(&self, stream: &str) -> bool {
        let tasks = self.tasks.lock();
        let task = tasks.by_stream.get(stream);
        task.inspect(|task| task.control.hurry.notify_one()).is_some()
    }

    pub(super) fn abort(&self, stream: &str) {
        self.tasks.lock().remove(stream);
    }

    pub(super) fn abort_all(&self) {
        *self.tasks.lock() = Tasks::default();
    }
}

impl Tasks {
    fn remove(&mut self, stream: &str) {
        self.by_stream.remove(stream);
        self.slots.remove(stream);

        // The table does not keep the size that it had during an outage.
        if self.by_stream.is_empty() {
            self.by_stream.shrink_to(MAX_RETRIES);
        }
    }
}

impl Task {
    fn position(&self) -> Position {
        Position {
            number: self.control.current.load(Ordering::Relaxed),
            ..self.start
        }
    }
}

impl Context {
    /// Handles the events of one stream, the first of which is at `start`.
    async fn handle_all(&self, control: &Control, start: Position, events: &Batch) -> (Position, Outcome) {
        let slice_end = Instant::now() + TIME_SLICE;
        let mut next = start;

        for event in events.iter() {
            let position = event.position();
            control.current.store(position.number, Ordering::Relaxed);

            let is_slice_over = position != start && Instant::now() >= slice_end;
            if is_slice_over || !self.may_begin(control).await {
                return (position, Outcome::Unfinished);
            }
            if let Err(failure) = self.attempt(&event, Failures::default()).await {
                return (position, Outcome::Failed(failure));
            }
            next = after(position);
        }

        (
            next,
            if events.is_end() {
                Outcome::Done
            } else {
                Outcome::Unfinished
            },
        )
    }

    /// Reads the event at `position`, and calls the handler if the event belongs to the stream.
    async fn retry(&self, control: &Control, position: Position, earlier: Failures) -> (Position, Outcome) {
        if !self.may_begin(control).await {
            return (position, Outcome::Untried);
        }

        // `read_shard` starts after the given number.
        let before = position.number.saturating_sub(1);
        let batch = match self.feed.read_shard(position.shard, before, 1).await {
            Ok(batch) => batch,
            Err(error) => {
                telemetry::held_up(&self.name, &error);
                return (
                    position,
                    Outcome::Failed(Failure::new(error, NextAttempt::AfterBackoff)),
                );
            }
        };

        // After a success, a stream continues at the very next position of the shard, which may hold an event
        // of another stream. There is nothing to retry then, and the stream catches up from there.
        let Some(event) = batch.get(0).filter(|event| event.stream() == &*control.stream) else {
            return (position, Outcome::Done);
        };

        // The read has taken time.
        if !self.may_begin(control).await {
            return (position, Outcome::Untried);
        }
        match self.attempt(&event, earlier).await {
            Ok(()) => (after(position), Outcome::Done),
            Err(failure) => (position, Outcome::Failed(failure)),
        }
    }

    /// Waits until the lease is valid by the clock of this process. Returns `false` if the term of the task
    /// is over, or the reactor closes.
    async fn may_begin(&self, control: &Control) -> bool {
        let is_over = |tenure: &Tenure| tenure.is_closing || tenure.term() != Some(control.term);

        let mut tenure = self.tenure.clone();
        let decided = tenure
            .wait_for(|tenure| is_over(tenure) || tenure.is_valid())
            .await;
        decided.is_ok_and(|tenure| !is_over(&tenure))
    }

    /// Counts a temporary failure against health. A postponement is no failure, and a parked stream has an
    /// alarm of its own.
    fn record_health(&self, stream: &str, position: Position, outcome: &Outcome) {
        if let Outcome::Failed(failure) = outcome
            && failure.next_attempt == NextAttempt::AfterBackoff
        {
            let reason = format!("{stream} fails at {position}: {}", failure.reason);
            let now = self.started_at.elapsed();
            self.health.failed(now, now, stream, reason);
        }
    }

    /// Calls the handler once. A panic is a permanent failure, and so is one postponement too many.
    async fn attempt(&self, event: &Recorded<'_>, earlier: Failures) -> Result<(), Failure> {
        let position = event.position();
        let is_inherited = position.number <= self.inherited.lock().at(position.shard);
        let ids = CommandIds {
            source: &self.name,
            position,
            stamp: marked_stamp(event).filter(|_| !is_inherited),
        };

        let call = telemetry::in_react_span(&self.name, event, self.handler.call(event, ids));
        let mut failure = match catch_panic(call).await {
            Some(Ok(())) => {
                self.health.succeeded(self.started_at.elapsed(), event.stream());
                return Ok(());
            }
            Some(Err(failure)) => failure,
            None => Failure::new("the reaction panicked", NextAttempt::OnRequest),
        };

        if matches!(
            failure.next_attempt,
            NextAttempt::After(_) | NextAttempt::NotBefore(_)
        ) && self
            .max_postponements
            .is_some_and(|max| earlier.postponements >= max)
        {
            let reason = format!(
                "given up after {} postponements: {}",
                earlier.postponements, failure.reason
            );
            failure = Failure::new(reason, NextAttempt::OnRequest);
        }

        let attempt = earlier.count.saturating_add(1);
        if failure.next_attempt == NextAttempt::OnRequest {
            telemetry::parked(&self.name, event, attempt, &failure.reason);
        } else {
            telemetry::failed(&self.name, event, attempt, &failure.reason);
        }
        Err(failure)
    }
}

/// The next position in the same log.
pub(super) const fn after(position: Position) -> Position {
    Position {
        number: position.number.saturating_add(1),
        ..position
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
