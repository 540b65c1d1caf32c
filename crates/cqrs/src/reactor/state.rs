//! Passes the events of a reactor to its handler, and stores its progress.
//!
//! A `Follower` reads the log of each shard in the background, and calls the `EventSink` methods in this
//! file. The events of each stream in a batch go to one task of `Attempts`. That task calls the handler, and
//! leaves a `Report` of how far it got. All of this happens only in the instance that holds the lease.
//!
//! The *progress* is the position reached in each log, and the list of parked streams. A stream is *parked*,
//! or *waits*, if its event has failed or takes long. The reactor moves on without it. `progress.rs` draws
//! the states of such a stream. A *round* retries every parked stream once. It begins when an instance
//! becomes the owner, and at each `Follower::replay`.
//!
//! The progress is changed in *steps*, each of which holds the lock of [`Work`] and ends with `publish`. A
//! step that is cut short calls `drop_work`, so that the progress is loaded again. Only the task of the
//! follower writes the register, because a write whose caller has left would leave its revision unknown.

use std::{
    collections::{HashMap, HashSet},
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, SystemTime},
};

use backends::{Backoff, Error, ErrorKind, Result, health::Refusal};
use futures_util::future::{Either, select};
use parking_lot::Mutex;
use tokio::{
    sync::{Mutex as AsyncMutex, oneshot},
    time::{Instant, sleep, timeout_at},
};

use super::{
    attempts::{Attempts, Failures, Outcome, Report, SLOT_TIMEOUT, after},
    handler::NextAttempt,
    lease::{ALL_REVISIONS, Lease, Role},
    register::{ProgressRegister, StoredProgress},
    upgrade::find_inherited,
};
use crate::{
    Batch, BoxFuture, DynFeed, Position, Recorded,
    follower::{BATCH_SIZE, EventSink, Round, Turn},
    progress::{Parked, ParkedUntil, Pass, Progress},
    telemetry,
};

/// How long the reactor waits for the last streams of a batch. Going on without a stream costs another read
/// and another write, so it is worth a wait.
const PATIENCE: Duration = Duration::from_secs(1);
/// The same while streams of earlier batches are still running. Their cause probably affects more streams.
const SHORT_PATIENCE: Duration = Duration::from_millis(20);
/// The pauses while the progress cannot be stored.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(10), Duration::from_secs(5));
/// The value of `ReactorState::term` while the progress has to be loaded before any work.
const NO_TERM: u64 = 0;

/// The part of a reactor that its follower drives.
pub(super) struct ReactorState {
    name: Arc<str>,
    feed: Arc<dyn DynFeed>,
    register: ProgressRegister,
    work: AsyncMutex<Work>,
    /// The progress at the end of the last step, for callers that only look at it.
    published: Mutex<Progress>,
    /// Declared before the lease, so that the tasks are aborted before that is released.
    attempts: Attempts,
    lease: Lease,
    /// The term of the lease in which the progress was loaded.
    term: AtomicU64,
    /// The latest round that was requested. `advance_parked` begins it if the progress is at an earlier one.
    round: AtomicU64,
    /// The result of the last write of the progress, with times since `started_at`.
    refusal: Refusal,
    started_at: Instant,
    /// How long closing waits for running calls.
    drain_timeout: Duration,
    close_error: Mutex<Option<Error>>,
}

/// What a step changes.
struct Work {
    stored: StoredProgress,
    /// For each skip that is not stored yet, where to send the result of the next write.
    unsaved_skips: Vec<oneshot::Sender<Result<()>>>,
}

impl ReactorState {
    pub(super) fn new(
        name: &Arc<str>,
        feed: Arc<dyn DynFeed>,
        register: ProgressRegister,
        stored: StoredProgress,
        attempts: Attempts,
        lease: Lease,
        drain_timeout: Duration,
    ) -> Self {
        Self {
            name: Arc::clone(name),
            feed,
            register,
            published: Mutex::new(stored.progress.clone()),
            work: AsyncMutex::new(Work {
                stored,
                unsaved_skips: Vec::new(),
            }),
            attempts,
            lease,
            term: AtomicU64::new(NO_TERM),
            round: AtomicU64::new(0),
            refusal: Refusal::default(),
            started_at: Instant::now(),
            drain_timeout,
            close_error: Mutex::default(),
        }
    }

    pub(super) fn is_owner(&self) -> bool {
        self.lease.tenure().is_valid()
    }

    /// Begins an attempt at the event that holds up `stream`. Returns `false` if there is none.
    pub(super) async fn retry(&self, stream: &str) -> Result<bool> {
        let work = &mut *self.work.lock().await;
        let Some(parked) = work.stored.progress.parked().get(stream).cloned() else {
            return Ok(false);
        };

        if parked.until() != ParkedUntil::CatchUp && !self.attempts.hurry(stream) {
            self.claim(work).await?;
            work.stored.progress.begin_trial_of(stream);
            self.attempts.retry(
                &stream.into(),
                parked.position(),
                Failures::of(&parked),
                Duration::ZERO,
                self.term(),
            );
            self.publish(work);
        }
        Ok(true)
    }

    /// Lets `stream` continue after the event at `position`. Returns `None` if it does not wait there, and
    /// otherwise a channel for the result of the write. The channel closes if the term ends first.
    pub(super) async fn skip(
        &self,
        stream: &str,
        position: Position,
    ) -> Option<oneshot::Receiver<Result<()>>> {
        let work = &mut *self.work.lock().await;
        let parked = work.stored.progress.parked().get(stream)?;

        // A task that was slow may have gone on to later events.
        let current = self.attempts.position(stream).unwrap_or(position);
        if parked.position() != position || parked.until() == ParkedUntil::CatchUp || current != position {
            return None;
        }

        self.attempts.abort(stream);
        work.stored.progress.record_success(stream, after(position));
        self.publish(work);
        telemetry::skipped(&self.name, stream, position);

        let (sender, receiver) = oneshot::channel();
        work.unsaved_skips.push(sender);
        self.attempts.wake();
        Some(receiver)
    }

    /// Lets no further event begin. The follower then ends, and calls `finish`.
    pub(super) fn begin_close(&self) {
        self.lease.begin_close();
        self.attempts.wake();
    }

    pub(super) fn close_result(&self) -> Result<()> {
        let error = self.close_error.lock();
        error
            .as_ref()
            .map_or(Ok(()), |error| Err(error.clone_without_source()))
    }

    pub(super) fn standby_error(&self) -> Error {
        let text = format!("this instance of {} stands by: ask its owner", self.name);
        Error::new(ErrorKind::Unavailable, "reactor", "operate", text)
    }

    /// Follows the lease: loads the progress at the start of a term, and while another instance makes it.
    async fn take_turn(&self, has_lost_events: bool) -> Result<Turn> {
        let work = &mut *self.work.lock().await;
        let tenure = self.lease.tenure();
        if tenure.is_closing {
            return Err(Error::new(
                ErrorKind::Closed,
                "reactor",
                "follow",
                "the reactor was closed",
            ));
        }

        if tenure.term() == Some(self.term()) {
            if !has_lost_events {
                return Ok(Turn::Continue);
            }

            // After a loss, the follower takes no other step that would store these.
            self.as_owner(self.save_skips(work)).await?;

            // If the progress has gone back together with the events, the reactor can continue from there.
            let stored = self.register.load().await?;
            if stored.progress.seen().covers(work.stored.progress.seen()) {
                return Ok(Turn::Continue);
            }
        }

        self.drop_work();
        work.unsaved_skips.clear();
        work.stored = self.register.load().await?;
        self.round
            .fetch_max(work.stored.progress.round(), Ordering::Relaxed);
        self.refusal.accepted();
        self.publish(work);

        let Some(term) = tenure.term() else {
            return Ok(Turn::StandBy {
                has_owner: tenure.role == Role::Standby,
            });
        };

        self.term.store(term, Ordering::Relaxed);
        self.inherit(work).await.inspect_err(|_| self.drop_work())?;
        Ok(Turn::Resume {
            stamps: work.stored.stamps.clone(),
        })
    }

    /// Settles which events keep the ids of an earlier release. That is stored before any event begins, so
    /// that every later owner gives each event the same ids.
    async fn inherit(&self, work: &mut Work) -> Result<()> {
        if work.stored.is_from_earlier_release {
            work.stored.inherited = find_inherited(&*self.feed, work.stored.progress.seen()).await?;
            work.stored.is_from_earlier_release = false;
            self.try_save(work).await?;
        }

        self.attempts.set_inherited(&work.stored.inherited);
        Ok(())
    }

    /// Aborts all tasks. The progress is loaded again before the next ones start.
    fn drop_work(&self) {
        self.attempts.abort_all();
        self.term.store(NO_TERM, Ordering::Relaxed);
    }

    /// Runs `step` unless the reactor closes, and drops it when the term ends.
    async fn as_owner<T: Default>(&self, step: impl Future<Output = Result<T>>) -> Result<T> {
        if self.lease.tenure().is_closing {
            return Ok(T::default());
        }

        match select(pin!(self.lease.ended(self.term())), pin!(step)).await {
            Either::Left(_) => {
                self.drop_work();
                // The step may have taken the notification of the change.
                self.attempts.wake();
                Ok(T::default())
            }
            Either::Right((result, _)) => result,
        }
    }

    /// Keeps new instances away until the next write of the progress, or for longer if tasks are running.
    /// Call it before tasks begin, and before each write.
    async fn claim(&self, work: &Work) -> Result<()> {
        let revision = if self.attempts.is_idle() {
            work.stored.revision.saturating_add(1)
        } else {
            ALL_REVISIONS
        };
        self.lease.claim(self.term(), revision).await
    }

    /// Handles a batch of new events, and saves the progress. Fails if no further stream could be parked.
    async fn handle(&self, pass: Pass, batch: &Batch) -> Result<()> {
        let work = &mut *self.work.lock().await;
        if work.stored.progress.free_slots() == 0 {
            let count = work.stored.progress.parked().len();
            let text = format!(
                "{} has no room beside {count} streams that are parked or wait: retry or skip some",
                self.name
            );
            return Err(Error::new(ErrorKind::Overloaded, "reactor", "apply", text));
        }

        self.claim(work).await?;
        self.pass_to_handler(&mut work.stored.progress, pass, batch).await;

        let seen = work.stored.progress.seen().at(batch.shard());
        if let Some(last) = batch.iter().find(|event| event.position().number == seen) {
            work.stored.set_stamp(&last);
        }
        self.save(work).await
    }

    /// Passes events to the handler, several streams at a time, and records the results.
    async fn pass_to_handler(&self, progress: &mut Progress, pass: Pass, batch: &Batch) {
        let (streams, last) = group_by_stream(progress, pass, batch);
        let mut streams = streams.into_iter();
        let patience = if self.attempts.used_slots() == 0 {
            PATIENCE
        } else {
            SHORT_PATIENCE
        };

        // The streams whose tasks this call waits for.
        let mut running = HashSet::new();
        let mut late_reports = Vec::new();
        let mut deadline = Instant::now();

        loop {
            while self.attempts.has_free_slot()
                && let Some(events) = streams.next()
            {
                running.extend(
                    events
                        .first()
                        .map(|first| self.attempts.begin(first, &events, self.term())),
                );
                deadline = Instant::now() + patience;
            }

            if streams.len() > 0 {
                self.attempts.changed().await;
            } else if running.is_empty() || timeout_at(deadline, self.attempts.changed()).await.is_err() {
                break;
            }

            for report in self.attempts.take_reports() {
                if running.remove(&report.stream) && !matches!(report.outcome, Outcome::Unfinished) {
                    self.record_report(progress, report);
                } else {
                    late_reports.push(report);
                }
            }
            for stream in self.record_timeouts(progress) {
                running.remove(&stream);
            }
        }

        for stream in running {
            if let Some(position) = self.attempts.position(&stream) {
                progress.record_failure(&stream, position, "no answer yet", ParkedUntil::Running);
            }
        }

        // Moves the progress past the batch.
        if let Some(last) = last {
            progress.finish_batch(pass, last);
        }

        // These streams have events in this batch that were not handled. Their reports are recorded after
        // `finish_batch`: otherwise they would count as caught up without those events.
        for report in late_reports {
            self.record_report(progress, report);
        }
    }

    /// Parks the streams whose tasks have used up their slots, and returns them. The tasks report later.
    fn record_timeouts(&self, progress: &mut Progress) -> Vec<Arc<str>> {
        let mut streams = Vec::new();
        for (stream, position) in self.attempts.take_timeouts() {
            let reason = format!("no answer within {SLOT_TIMEOUT:?}");
            progress.record_failure(&stream, position, &reason, ParkedUntil::Retry);
            streams.push(stream);
        }
        streams
    }

    /// Records the result of a stream. After a temporary failure, the event is retried.
    fn record_report(&self, progress: &mut Progress, report: Report) {
        let Report {
            stream,
            next,
            outcome,
            mut failures,
        } = report;

        let failure = match outcome {
            Outcome::Done => return progress.record_success(&stream, next),
            Outcome::Unfinished => return progress.record_behind(&stream, next),
            Outcome::Untried => return,
            Outcome::Failed(failure) => failure,
        };

        let (pause, not_before) = match failure.next_attempt {
            NextAttempt::OnRequest => {
                return progress.record_failure(&stream, next, &failure.reason, ParkedUntil::Replay);
            }
            NextAttempt::AfterBackoff => (failures.add(), Duration::ZERO),
            NextAttempt::After(delay) => (failures.postpone(delay), Duration::ZERO),
            NextAttempt::NotBefore(delay) => (failures.postpone(delay), unix_time().saturating_add(delay)),
        };
        progress.record_retry(&stream, next, &failure.reason, not_before, failures.postponements);

        if !self.lease.tenure().is_closing {
            self.attempts.retry(&stream, next, failures, pause, self.term());
        }
    }

    /// Advances the parked streams: records the reports of their tasks, begins a requested round, and reads
    /// one batch of each shard for those that catch up. Returns the number of events that were read.
    async fn advance_parked(&self) -> Result<usize> {
        let work = &mut *self.work.lock().await;
        self.save_skips(work).await?;

        // Streams with tasks are claimed already.
        let round = self.round.load(Ordering::Relaxed);
        let is_new_round = work.stored.progress.round() < round;
        let mut parked = work.stored.progress.parked().values();
        if parked.any(|parked| is_new_round || parked.until() == ParkedUntil::CatchUp) {
            self.claim(work).await?;
        }

        let progress = &mut work.stored.progress;
        let is_worth_saving = self.record_parked_reports(progress);
        self.record_timeouts(progress);
        if is_new_round {
            self.start_round(progress, round);
        }

        let mut events_read = 0;
        // An error of one shard is returned at the end, after the work on the others has been saved.
        let mut read_error = None;
        for Position { shard, .. } in progress.first_missed() {
            // The work on another shard may have let a stream begin to catch up from an earlier event.
            let first_missed = progress
                .first_missed()
                .into_iter()
                .find(|first| first.shard == shard);
            let Some(Position { number, .. }) = first_missed else {
                continue;
            };

            // `read_shard` returns the events after the given number.
            match self
                .feed
                .read_shard(shard, number.saturating_sub(1), BATCH_SIZE)
                .await
            {
                Ok(batch) => {
                    events_read += batch.len();
                    self.pass_to_handler(progress, Pass::Missed, &batch).await;
                }
                Err(error) => read_error = Some(error),
            }
        }

        if is_worth_saving || events_read > 0 {
            self.save(work).await?;
        } else {
            // The changes are not worth a write. They stay in memory, and are stored with the next one.
            self.publish(work);
        }

        read_error.map_or(Ok(events_read), Err)
    }

    /// Records the reports of parked streams. Returns whether one is worth a write. All are, except for
    /// another failure of the same event that is retried after the usual pause.
    fn record_parked_reports(&self, progress: &mut Progress) -> bool {
        let mut is_worth_saving = false;
        for report in self.attempts.take_reports() {
            let parked_at = progress.parked().get(&report.stream).map(Parked::position);
            let is_usual_failure = matches!(&report.outcome, Outcome::Failed(failure) if failure.next_attempt == NextAttempt::AfterBackoff);

            is_worth_saving |= parked_at != Some(report.next) || !is_usual_failure;
            self.record_report(progress, report);
        }

        is_worth_saving
    }

    /// Retries every stream that has failed now, unless its handler has named a later time.
    fn start_round(&self, progress: &mut Progress, round: u64) {
        progress.begin_trial(round);
        let now = unix_time();

        for (stream, parked) in progress.parked() {
            if !matches!(parked.until(), ParkedUntil::Trial | ParkedUntil::Retry) {
                continue;
            }

            // A stream from a progress that was just loaded has no task yet.
            if self.attempts.position(stream).is_none() {
                let pause = parked.not_before().unwrap_or_default().saturating_sub(now);
                self.attempts.retry(
                    stream,
                    parked.position(),
                    Failures::of(parked),
                    pause,
                    self.term(),
                );
            } else if parked.not_before().is_none() {
                self.attempts.hurry(stream);
            }
        }
    }

    /// Stores the skips of operators. That has to happen before the later events of their streams begin.
    async fn save_skips(&self, work: &mut Work) -> Result<()> {
        if work.unsaved_skips.is_empty() {
            return Ok(());
        }
        self.save(work).await
    }

    /// Stores the progress. Retries while the checkpoint store fails, so that handled events are not
    /// repeated.
    async fn save(&self, work: &mut Work) -> Result<()> {
        let mut backoff = BACKOFF;
        loop {
            let Err(error) = self.try_save(work).await else {
                return Ok(());
            };

            if matches!(error.kind(), ErrorKind::Conflict | ErrorKind::Closed)
                || self.lease.tenure().is_closing
            {
                self.drop_work();
                return Err(error);
            }

            telemetry::held_up(&self.name, &error);
            sleep(backoff.pause()).await;
        }
    }

    /// Writes the register once. The progress becomes visible to callers only after that.
    async fn try_save(&self, work: &mut Work) -> Result<()> {
        let result = match self.claim(work).await {
            Ok(()) => self.register.save(&mut work.stored).await,
            Err(error) => Err(error),
        };

        match &result {
            Ok(()) => {
                self.refusal.accepted();
                self.publish(work);
            }
            Err(error) => self.refusal.refused(self.started_at.elapsed(), error),
        }
        for skip in work.unsaved_skips.drain(..) {
            // The caller may have dropped the future.
            let _ = skip.send(result.as_ref().copied().map_err(Error::clone_without_source));
        }
        result
    }

    /// Ends a step: shows its progress to callers.
    fn publish(&self, work: &Work) {
        if cfg!(debug_assertions) {
            self.check_invariants(&work.stored);
        }
        self.attempts.settle_health();
        self.published.lock().clone_from(&work.stored.progress);
    }

    /// Asserts that the tasks agree with the states of their streams and with the lease. Debug builds, and so
    /// all tests, do this after every step.
    fn check_invariants(&self, stored: &StoredProgress) {
        // Tasks end without a result when the reactor closes, or the term is over.
        let tenure = self.lease.tenure();
        let is_working = !tenure.is_closing && tenure.term() == Some(self.term());

        let mut tasks = 0;
        for (stream, parked) in stored.progress.parked() {
            let has_task = self.attempts.position(stream).is_some();
            let is_valid = match parked.until() {
                ParkedUntil::Replay | ParkedUntil::CatchUp => !has_task,
                ParkedUntil::Running | ParkedUntil::Trial => has_task || !is_working,
                // A stream that was loaded gets its task in the first round.
                ParkedUntil::Retry => true,
            };
            debug_assert!(is_valid, "{stream} is {parked:?}, but has a task: {has_task}");
            tasks += usize::from(has_task);
        }

        let all_tasks = self.attempts.count_tasks();
        debug_assert_eq!(tasks, all_tasks, "a stream has a task, but does not wait");
        debug_assert!(
            tasks == 0 || tenure.protects(stored.revision),
            "tasks run without a claim"
        );
    }

    /// Waits for the running calls if the reactor closes, saves their results, and releases the lease.
    async fn finish_work(&self) -> Result<()> {
        let work = &mut *self.work.lock().await;
        let tenure = self.lease.tenure();
        let has_work = !self.attempts.is_idle() || !work.unsaved_skips.is_empty();

        let mut has_aborted_calls = false;
        if has_work && tenure.is_closing && tenure.term() == Some(self.term()) {
            self.drain(&mut work.stored.progress).await;
            has_aborted_calls = !self.attempts.is_idle();
            // `refusal` keeps the error, as it does for the last write of a step.
            let _ = self.try_save(work).await;
        }
        let saved = self.refusal.check(self.started_at.elapsed());

        self.drop_work();
        work.unsaved_skips.clear();
        saved.and(self.lease.release().await)?;

        if has_aborted_calls {
            let text = format!(
                "calls of {} were still running after {:?}, so their events are handled again",
                self.name, self.drain_timeout
            );
            return Err(Error::new(ErrorKind::Timeout, "reactor", "close", text));
        }
        Ok(())
    }

    /// Records the results of all tasks that end within `drain_timeout`.
    async fn drain(&self, progress: &mut Progress) {
        for stream in progress.parked().keys() {
            self.attempts.hurry(stream);
        }

        let deadline = Instant::now() + self.drain_timeout;
        loop {
            self.record_parked_reports(progress);
            self.record_timeouts(progress);
            if self.attempts.is_idle() || timeout_at(deadline, self.attempts.changed()).await.is_err() {
                return;
            }
        }
    }

    fn term(&self) -> u64 {
        self.term.load(Ordering::Relaxed)
    }
}

impl EventSink for ReactorState {
    fn read_progress(&self, inspect: &mut dyn FnMut(&Progress)) {
        inspect(&self.published.lock());
    }

    fn apply<'a>(&'a self, pass: Pass, batch: &'a Batch) -> BoxFuture<'a, Result<()>> {
        Box::pin(self.as_owner(self.handle(pass, batch)))
    }

    /// The follower is woken, and begins the round in `resume_waiting`.
    fn begin_round(&self) -> Round {
        let round = self.round.fetch_add(1, Ordering::Relaxed) + 1;
        self.attempts.wake();
        Round::Requested(round)
    }

    fn resume_waiting(&self) -> BoxFuture<'_, Result<usize>> {
        Box::pin(self.as_owner(self.advance_parked()))
    }

    fn work_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(self.attempts.changed())
    }

    fn begin_pass(&self, has_lost_events: bool) -> BoxFuture<'_, Result<Turn>> {
        Box::pin(self.take_turn(has_lost_events))
    }

    fn finish(&self) -> BoxFuture<'_, ()> {
        Box::pin(async {
            let finished = self.finish_work().await;
            *self.close_error.lock() = finished.err();
        })
    }

    fn poll_in_charge(&self) -> Option<Result<()>> {
        let tenure = self.lease.tenure();
        if tenure.role == Role::Standby {
            return Some(Err(self.standby_error()));
        }
        (tenure.term() == Some(self.term())).then_some(Ok(()))
    }

    fn trouble(&self) -> Option<String> {
        match self.refusal.check(self.started_at.elapsed()) {
            Ok(()) => self.lease.tenure().trouble(),
            Err(error) => Some(format!("the progress is not stored: {error}")),
        }
    }

    fn health(&self) -> Result<()> {
        self.attempts.health()
    }
}

/// Returns one group for each stream that has events to handle in this pass.
///
/// Also returns the position of the last event that was grouped or skipped. That is the end of the batch,
/// unless it has more streams than could be parked. The follower then reads the rest again.
fn group_by_stream<'a>(
    progress: &Progress,
    pass: Pass,
    batch: &'a Batch,
) -> (Vec<Vec<Recorded<'a>>>, Option<Position>) {
    // Each new stream may have to be parked, so it needs room in the progress.
    let max_streams = if pass == Pass::New {
        progress.free_slots()
    } else {
        usize::MAX
    };

    let mut groups: Vec<Vec<Recorded<'a>>> = Vec::new();
    let mut group_of_stream = HashMap::new();
    let mut last = None;

    for event in batch.iter() {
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
            groups[group].push(event);
        }
        last = Some(event.position());
    }

    (groups, last)
}

/// The time since 1970. A delay has to outlast the process, which the clock of the runtime does not.
fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
