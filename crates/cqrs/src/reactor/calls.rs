//! Calls the handler, and retries the events that fail.
//!
//! Each slot in use has a task, which takes the next due event as soon as its call returns. Each stream that
//! has failed has a task for its next attempt, which holds no event while it waits. `retry_slots.rs` limits those attempts.

use std::{
    future::poll_fn,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    sync::Arc,
    task::Poll,
    time::{Duration, SystemTime},
};

use backends::{
    __private::{excerpt, health},
    HandlerError, HandlerResult, Result, RetryClass,
};
use futures_util::future::poll_immediate;
use tokio::{
    sync::{MutexGuard, Notify, SemaphorePermit, oneshot},
    task::coop::consume_budget,
    time::{Instant, timeout},
};

use super::{
    CommandIds,
    crashes::Admission,
    handler::{Failure, NextAttempt},
    schedule::Change,
    term::{BACKOFF, Phase, State, Term},
};
use crate::{
    Parked, Position, Recorded, batch::OwnedEvent, follower::AbortOnDrop, progress::ParkedUntil,
    stamp::marked_stamp, telemetry,
};

/// Without any delay, a handler that never succeeds would keep a CPU busy.
const MIN_DELAY: Duration = Duration::from_millis(1);

/// The reasons of a stream whose event is suspected of crashes, and of one that is parked for them.
const WAS_INTERRUPTED: &str = "the process has ended during its last call";
const KEEPS_CRASHING: &str =
    "the process keeps ending during its call: fix the handler and call `retry`, or call `skip`";

/// The next attempt at the event that holds up a stream.
pub(super) struct Retry {
    attempt: Attempt,
    /// `None` until the call starts.
    pub(super) started_at: Option<Instant>,
    /// Cuts the delay short, and the wait behind streams that keep failing.
    hurry: Arc<Notify>,
    _task: AbortOnDrop,
}

/// What a call holds while it runs: a permit if `max_calls` is set, and an admission if owners have crashed.
type Turn<'t, 'e> = (Option<SemaphorePermit<'t>>, Option<Admission<'e>>);

/// An event, and the results of the earlier calls for it.
#[derive(Clone, Copy, Default)]
struct Attempt {
    position: Position,
    /// The failures of the handler, and those of reading the event again.
    failures: u32,
    failed_calls: u32,
    failing_since: Option<Duration>,
    postponements: u32,
}

impl Retry {
    /// Returns whether the event counts against health.
    pub(super) fn is_failing(&self, health: &health::Progress) -> bool {
        self.attempt
            .failing_since
            .is_some_and(|since| !health.fails_alone(since))
    }
}

impl Term {
    /// Retries every stream that has failed, unless its handler has named a later time.
    pub(super) fn start_round(self: &Arc<Self>, round: u64) {
        self.update(|state| {
            self.edit(state, move |progress| progress.begin_trial(round));
            for (stream, parked) in state.schedule.stored.progress.clone().parked() {
                let delay = parked.not_before().map(|time| time.saturating_sub(unix_time()));
                self.ensure_retry(state, stream, delay);
            }
        });
    }

    /// Retries the event that holds up `stream` now. Returns `false` if there is none.
    pub(super) fn retry_now(self: &Arc<Self>, stream: &str) -> bool {
        if let Some(crashes) = &self.crashes {
            crashes.pardon(stream);
        }

        let stream = Arc::<str>::from(stream);
        self.update(|state| {
            let edited = Arc::clone(&stream);
            self.edit(state, move |progress| progress.begin_trial_of(&edited));
            self.ensure_retry(state, &stream, None)
        })
    }

    /// Retries the events that one more crash would park, ahead of all others. A process that ends soon after each start for
    /// another reason could otherwise always end in the same call.
    pub(super) fn retry_prime_suspects(self: &Arc<Self>) {
        let Some(crashes) = &self.crashes else { return };

        self.update(|state| {
            for (position, stream) in crashes.prime_suspects() {
                if state.schedule.stored.progress.is_blocked_at(&stream, position) {
                    self.retry_suspect(state, &stream, position);
                }
            }
        });
    }

    /// Makes the next call for a suspect a retry, so that it holds no slot while it waits for other suspects.
    fn retry_suspect(self: &Arc<Self>, state: &mut State, stream: &Arc<str>, position: Position) {
        let progress = &mut state.schedule.stored.progress;
        let postponements = progress.parked().get(stream).map_or(0, Parked::postponements);
        progress.record_retry(stream, position, WAS_INTERRUPTED, Duration::ZERO, postponements);

        state.schedule.mark(Change::Result);
        self.ensure_retry(state, stream, None);
    }

    /// Lets `stream` continue after the event at `position`. Returns `None` if it does not wait there, and
    /// otherwise a channel for the result of the write. The channel closes if the term stops first.
    pub(super) fn skip(
        self: &Arc<Self>,
        stream: &str,
        position: Position,
    ) -> Option<oneshot::Receiver<Result<()>>> {
        self.update(|state| {
            let schedule = &mut state.schedule;
            let is_held_up = match schedule.current(stream).cloned() {
                Some(event) => {
                    event.position == position && schedule.may_skip(&event) && schedule.remove(&event)
                }
                None => {
                    let parked = schedule.stored.progress.parked().get(stream)?;
                    parked.position() == position && !parked.is_catching_up()
                }
            };
            if !is_held_up {
                return None;
            }

            state.retries.remove(stream);
            let edited = stream.to_owned();
            self.edit(state, move |progress| {
                progress.record_behind(&edited, position.next());
            });
            state.schedule.mark(Change::Result);

            let (sender, receiver) = oneshot::channel();
            state
                .skip_results
                .extend((state.phase != Phase::Stopped).then_some(sender));
            state.unsaved_skips += 1;
            Some(receiver)
        })
    }

    pub(super) fn spawn_calls(self: &Arc<Self>, first: &OwnedEvent) -> AbortOnDrop {
        AbortOnDrop(tokio::spawn(Arc::clone(self).run_calls(first.clone())).abort_handle())
    }

    /// Handles `event`, and then one due event after another.
    async fn run_calls(self: Arc<Self>, mut event: OwnedEvent) {
        // The lease may have expired since this task was spawned.
        let is_valid = || self.context.lease.state().valid_term(Instant::now()) == Some(self.number);
        self.changed.until(|| is_valid().then_some(())).await;

        loop {
            if let Some(crashes) = &self.crashes
                && crashes.is_suspect(event.stream(), event.position)
            {
                return self.update(|state| {
                    if state.schedule.remove(&event) {
                        self.retry_suspect(state, &event.stream().into(), event.position);
                    }
                });
            }

            let attempt = Attempt {
                position: event.position,
                ..Attempt::default()
            };
            let recorded = event.get();
            let (_permit, admission) = self.wait_for_turn(&event).await;
            if let Err(failure) = self.call(&recorded, attempt, admission).await {
                return self.update(|state| {
                    if let NextAttempt::NotBefore(_) = failure.next_attempt {
                        state.postponed_at = Instant::now();
                    }
                    if state.schedule.remove(&event) {
                        self.record_failure(state, &recorded.stream().into(), attempt, &failure);
                    }
                });
            }

            // A handler that never waits must not block other tasks.
            consume_budget().await;
            let Some(next) = self.finish(&event, recorded.stream()) else {
                return;
            };
            event = next;
        }
    }

    /// Waits until `max_calls` and the precautions against crashes allow the first call for `event`. Its slot does not
    /// time out meanwhile.
    async fn wait_for_turn<'t: 'e, 'e>(self: &'t Arc<Self>, event: &'e OwnedEvent) -> Turn<'t, 'e> {
        if let Some(turn) = self.try_take_turn(event) {
            return turn;
        }

        self.update(|state| state.schedule.set_started_at(event, None));
        let permit = self.acquire_permit().await;
        let admission = self.admit(event.stream(), event.position).await;
        self.until(|state| {
            let now = Instant::now();
            let may_start = self.may_start(state, now);
            state.schedule.set_started_at(event, may_start.then_some(now));
            may_start
        })
        .await;

        // The slot has a deadline again, and the event no longer waits.
        self.update(|_| ());
        (permit, admission)
    }

    fn try_take_turn<'t: 'e, 'e>(&'t self, event: &'e OwnedEvent) -> Option<Turn<'t, 'e>> {
        let permit = match &self.context.calls {
            Some(calls) => Some(calls.try_acquire().ok()?),
            None => None,
        };
        let admission = match &self.crashes {
            Some(crashes) => Some(crashes.try_admit(event.stream(), event.position)?),
            None => None,
        };
        Some((permit, admission))
    }

    async fn acquire_permit(&self) -> Option<SemaphorePermit<'_>> {
        self.context.calls.as_ref()?.acquire().await.ok()
    }

    async fn admit<'a>(&'a self, stream: &'a str, position: Position) -> Option<Admission<'a>> {
        Some(self.crashes.as_ref()?.admit(stream, position).await)
    }

    /// If the event at `position` is a suspect, waits until no other one runs.
    async fn take_suspects_turn(&self, stream: &str, position: Position) -> Option<MutexGuard<'_, ()>> {
        let crashes = self
            .crashes
            .as_ref()
            .filter(|crashes| crashes.is_suspect(stream, position))?;

        // The next owner can retry it ahead of all others only if the saved progress lists it.
        self.until(|_| self.context.published.lock().is_blocked_at(stream, position))
            .await;
        Some(crashes.take_suspects_turn().await)
    }

    /// Records a success, and returns the next event for the same slot.
    fn finish(&self, event: &OwnedEvent, stream: &str) -> Option<OwnedEvent> {
        let now = Instant::now();
        self.context
            .health
            .succeeded(now - self.context.started_at, stream);

        let mut state = self.state.lock();
        let is_first_result = state.schedule.change != Change::Result;
        let may_continue = self.may_start(&state, now);
        let next = state.schedule.finish(event, now, may_continue);
        drop(state);

        // Waking the loops of the term for every event would cost more than a fast handler does.
        if is_first_result || next.is_none() {
            self.changed.notify();
        }
        next
    }

    /// Parks the stream, or schedules another attempt.
    fn record_failure(
        self: &Arc<Self>,
        state: &mut State,
        stream: &Arc<str>,
        mut attempt: Attempt,
        failure: &Failure,
    ) {
        let (position, reason) = (attempt.position, &*failure.reason);
        let is_repeated = attempt.failures > 0
            && matches!(
                failure.next_attempt,
                NextAttempt::AfterBackoff | NextAttempt::AfterFailedRead
            );
        let change = if is_repeated {
            Change::Minor
        } else {
            Change::Result
        };
        state.schedule.mark(change);

        let progress = &mut state.schedule.stored.progress;
        let delay = match failure.next_attempt {
            NextAttempt::OnRequest => {
                return progress.record_failure(stream, position, reason, ParkedUntil::Replay);
            }
            NextAttempt::AfterBackoff => {
                self.count_failure(stream, &mut attempt, reason);
                attempt.failed_calls = attempt.failed_calls.saturating_add(1);
                self.context
                    .settings
                    .retry
                    .delay(attempt.failed_calls)
                    .max(MIN_DELAY)
            }
            NextAttempt::AfterFailedRead => {
                self.count_failure(stream, &mut attempt, reason);
                BACKOFF.after(attempt.failures - 1).pause()
            }
            NextAttempt::NotBefore(delay) => {
                attempt.postponements = attempt.postponements.saturating_add(1);
                delay.max(MIN_DELAY)
            }
        };

        let not_before = match failure.next_attempt {
            NextAttempt::NotBefore(delay) => unix_time().saturating_add(delay),
            _ => Duration::ZERO,
        };
        progress.record_retry(stream, position, reason, not_before, attempt.postponements);
        self.spawn_retry(state, stream, attempt, delay);
    }

    /// Counts a failure that will be retried, also against the reactor's health.
    fn count_failure(&self, stream: &str, attempt: &mut Attempt, reason: &str) {
        let now = self.context.started_at.elapsed();
        let since = *attempt.failing_since.get_or_insert(now);
        let cause = format!("{} fails at {}: {reason}", excerpt(stream), attempt.position);
        self.context.health.failed(now, since, stream, cause);
        attempt.failures = attempt.failures.saturating_add(1);
    }

    /// Makes sure that a stream that has failed is retried after `delay`, or immediately. Returns whether the
    /// stream has any unhandled event.
    fn ensure_retry(self: &Arc<Self>, state: &mut State, stream: &Arc<str>, delay: Option<Duration>) -> bool {
        let is_running = state.schedule.current(stream).is_some();
        let Some(parked) = state.schedule.stored.progress.parked().get(stream) else {
            return is_running;
        };

        match state.retries.get(stream) {
            Some(retry) if delay.is_none() => retry.hurry.notify_one(),
            None if !is_running && !parked.is_catching_up() => {
                let attempt = Attempt {
                    position: parked.position(),
                    postponements: parked.postponements(),
                    ..Attempt::default()
                };
                self.spawn_retry(state, stream, attempt, delay.unwrap_or_default());
            }
            _ => {}
        }
        true
    }

    fn spawn_retry(
        self: &Arc<Self>,
        state: &mut State,
        stream: &Arc<str>,
        attempt: Attempt,
        delay: Duration,
    ) {
        if state.phase != Phase::Running {
            return;
        }

        let hurry = Arc::new(Notify::new());
        let task =
            tokio::spawn(Arc::clone(self).run_retry(Arc::clone(stream), attempt, delay, Arc::clone(&hurry)));
        let retry = Retry {
            attempt,
            started_at: None,
            hurry,
            _task: AbortOnDrop(task.abort_handle()),
        };
        state.retries.insert(Arc::clone(stream), retry);
    }

    async fn run_retry(
        self: Arc<Self>,
        stream: Arc<str>,
        attempt: Attempt,
        delay: Duration,
        hurry: Arc<Notify>,
    ) {
        let is_hurried = !delay.is_zero() && timeout(delay, hurry.notified()).await.is_ok();
        let is_first = is_hurried || attempt.failures.saturating_add(attempt.postponements) <= 1;

        let _suspects_turn = self.take_suspects_turn(&stream, attempt.position).await;
        let slot = self.context.retry_slots.acquire(is_first, &hurry).await;
        let _call_permit = self.acquire_permit().await;
        self.until(|state| self.may_start(state, Instant::now())).await;
        let admission = self.admit(&stream, attempt.position).await;

        let mut call = pin!(self.read_and_call(&stream, attempt, admission));
        let in_time = timeout(slot.timeout, &mut call).await;
        drop(slot);
        let result = match in_time {
            Ok(result) => result,
            Err(_) => call.await,
        };

        self.update(|state| {
            // An operator may have skipped the event in the meantime.
            let retry = state.retries.get(&stream);
            if retry.is_none_or(|retry| retry.attempt.position != attempt.position) {
                return;
            }

            state.retries.remove(&stream);
            match result {
                Ok(next) => {
                    state.schedule.stored.progress.record_behind(&stream, next);
                    state.schedule.mark(Change::Result);
                }
                Err(failure) => self.record_failure(state, &stream, attempt, &failure),
            }
        });
    }

    /// Retries an event, and returns the position from which its stream continues.
    async fn read_and_call(
        &self,
        stream: &str,
        attempt: Attempt,
        admission: Option<Admission<'_>>,
    ) -> Result<Position, Failure> {
        let Attempt { position, .. } = attempt;
        let context = &*self.context;
        let after = position.number.saturating_sub(1);
        let read = context.feed.read_shard(position.shard, after, 1).await;
        let batch = read.map_err(|error| {
            context.retry_reads.failed(&error);
            Failure::new(error, NextAttempt::AfterFailedRead)
        })?;
        context.retry_reads.succeeded();

        let begin = |state: &mut State| {
            let now = Instant::now();
            let may_start = self.may_start(state, now);
            state.retries.get_mut(stream).is_some_and(|retry| {
                retry.started_at = may_start.then_some(now);
                may_start
            })
        };
        self.until(begin).await;

        // A stored position is only a lower bound, so it may hold an event of another stream.
        let Some(event) = batch.get(0).filter(|event| event.stream() == stream) else {
            return Ok(position);
        };
        self.call(&event, attempt, admission).await?;
        context.health.succeeded(context.started_at.elapsed(), stream);
        Ok(position.next())
    }

    /// Calls the handler once, unless the event keeps crashing the process.
    async fn call(
        &self,
        event: &Recorded<'_>,
        attempt: Attempt,
        admission: Option<Admission<'_>>,
    ) -> Result<(), Failure> {
        let result = match admission {
            Some(admission) if admission.is_refused() => Err(HandlerError::permanent(KEEPS_CRASHING)),
            Some(admission) => admission.run(self.call_handler(event)).await,
            None => self.call_handler(event).await,
        };
        let Err(error) = result else { return Ok(()) };

        let failure = self.classify(&error, attempt);
        let (name, count) = (
            &self.context.settings.name,
            attempt.failed_calls.saturating_add(1),
        );
        if failure.next_attempt == NextAttempt::OnRequest {
            telemetry::parked(name, event, count, &failure.reason);
        } else {
            telemetry::failed(name, event, count, &failure.reason);
        }
        Err(failure)
    }

    /// A panic of the handler is a permanent failure, and a timeout is a transient one.
    async fn call_handler(&self, event: &Recorded<'_>) -> HandlerResult {
        let (settings, position) = (&self.context.settings, event.position());
        let ids = CommandIds {
            source: &settings.name,
            position,
            stamp: marked_stamp(event).filter(|_| position.number > self.inherited.at(position.shard)),
        };

        let call = self.context.handler.call(event, ids);
        let mut call = pin!(telemetry::in_react_span(&settings.name, event, call));
        let panicked = || Poll::Ready(Err(HandlerError::permanent("the reaction panicked")));
        let guarded = poll_fn(|cx| {
            catch_unwind(AssertUnwindSafe(|| call.as_mut().poll(cx))).unwrap_or_else(|_| panicked())
        });
        limit_time(settings.timeout, guarded).await
    }

    /// Decides what follows an error of the handler. One attempt or postponement too many is a permanent failure.
    fn classify(&self, error: &HandlerError, attempt: Attempt) -> Failure {
        let settings = &self.context.settings;
        let (class, postponements) = (error.class(), attempt.postponements);
        let give_up =
            |after| Failure::new(format!("given up after {after}: {error}"), NextAttempt::OnRequest);

        if let Some(pause) = class.pause(postponements) {
            // One denial causes many postponements, because it is checked again long before its delay ends.
            let is_denial = matches!(class, RetryClass::Limited(_));
            if !is_denial && settings.max_postponements.is_some_and(|max| postponements >= max) {
                return give_up(format!("{postponements} postponements"));
            }
            return Failure::new(error, NextAttempt::NotBefore(pause));
        }

        let count = attempt.failed_calls.saturating_add(1);
        if class.is_permanent() {
            Failure::new(error, NextAttempt::OnRequest)
        } else if settings.retry.allows_retry(count) {
            Failure::new(error, NextAttempt::AfterBackoff)
        } else {
            give_up(format!("attempt {count}"))
        }
    }
}

/// Fails if `call` takes longer than `limit`.
async fn limit_time(limit: Duration, call: impl Future<Output = HandlerResult>) -> HandlerResult {
    // Most handlers ignore most events, and a timer would cost more than such a call.
    let mut call = pin!(call);
    if let Some(result) = poll_immediate(&mut call).await {
        return result;
    }

    timeout(limit, call).await.unwrap_or_else(|_| {
        Err(HandlerError::transient(format!(
            "the handler has timed out after {limit:?}"
        )))
    })
}

/// The time since 1970. A delay has to outlast the process, which the clock of the runtime does not.
fn unix_time() -> Duration {
    SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default()
}
