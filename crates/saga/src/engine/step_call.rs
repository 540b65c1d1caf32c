//! Calls one step or compensation until it is done or given up. Handles retries, pauses, timeouts and
//! panics.
//!
//! The `Kind` of the call decides what a failure means. An ordinary step (`Kind::Step`) can be given up, and
//! the saga then *turns back*: it undoes its steps. The *pivot* is the first step that cannot be undone. If
//! the pivot, a later step or a compensation runs out of attempts, the saga is *parked* until an operator
//! decides.

use std::{
    any::Any,
    future::poll_fn,
    mem,
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::Poll,
    time::Duration,
};

use backends::{__private::json, Result, RetryClass};
use tokio::time::{Instant, sleep, timeout};

use super::{Inner, micros, owned_saga::OwnedSaga};
use crate::{
    Backoff, Call, SagaLog, Value,
    action::{DynAction, Failure},
    rule::{Kind, Refusal},
    step::StepDefinition,
    telemetry,
};

/// The shortest delay of a postponed call. Without one, a step that always postpones would keep a CPU busy.
const MIN_DELAY: Duration = Duration::from_millis(1);
/// How long a step waits by default while its requests are not sent.
const MAX_NOT_SENT: Duration = Duration::from_mins(5);
/// How long an attempt may take, unless its step has a timeout or the deadline of the saga applies.
const DEFAULT_TIMEOUT: Duration = Duration::from_mins(5);
/// How long a call that cannot be given up is retried by default. There is a limit, because parking the saga is
/// what alerts an operator.
const DEFAULT_RETRY_TIME: Duration = Duration::from_hours(4);
/// How often such a call may be refused by default. Waiting seldom changes a refusal.
const DEFAULT_REFUSALS: u32 = 10;

/// The result of a step or compensation after all attempts.
#[derive(Debug)]
pub(super) enum StepOutcome {
    Done,
    /// The step refused, and had no effect.
    Refused(String),
    /// The step was given up before any of its requests was sent, so it had no effect.
    NotSent(String),
    /// The step was given up, and may have had an effect.
    Unknown(String),
    /// Failed, but cannot be given up: the saga is parked.
    Stuck(String),
}

/// A step or compensation that is about to be called, with what its retries depend on.
pub(super) struct StepCall<'e, T, S, L> {
    pub(super) engine: &'e Inner<T, S, L>,
    /// The saga of the step, with its lease.
    pub(super) owned: &'e OwnedSaga,
    pub(super) step: &'e StepDefinition<T, S>,
    /// The step itself, or its compensation.
    pub(super) action: &'e dyn DynAction<T, S>,
    pub(super) kind: Kind,
    /// The deadline of the saga, in microseconds since the Unix epoch. It limits only ordinary steps.
    pub(super) deadline: Option<u64>,
}

/// How often and since when a call has been postponed.
#[derive(Default)]
struct Postponements {
    count: u32,
    first: Option<Instant>,
    /// The first request that was not sent, since the step last asked for a delay itself.
    first_not_sent: Option<Instant>,
}

/// How long and how a call has failed, which limits its retries unless it has a backoff of its own.
#[derive(Default)]
struct Failures {
    refusals: u32,
    /// The time between failed attempts, without postponements. Unlike a `Backoff`, this counts the attempts
    /// themselves, or a call that keeps timing out would be retried for days.
    duration: Duration,
    /// The end of the last attempt, unless it was postponed.
    last: Option<Instant>,
}

impl<T: Value, S: Send + Sync + 'static, L: SagaLog> StepCall<'_, T, S, L> {
    /// Calls the step until it is done or given up. A failed attempt may have changed `value`, so the value
    /// is then restored from `stored_json`. Fails if the lease has ended and cannot be renewed.
    pub(super) async fn run(
        self,
        call: &mut Call<S>,
        value: &mut T,
        stored_json: &[u8],
    ) -> Result<StepOutcome> {
        let mut failing_since = None;
        let mut failing_call = None;
        let mut postponements = Postponements::default();
        let mut failures = Failures::default();
        // The log does not record what an earlier owner has sent, so we assume that it has sent a request.
        let mut may_have_effect = !call.is_first();

        loop {
            // In a recovered saga, an attempt first waits for a permit. The lease and the deadline run on
            // meanwhile, so they are read inside the `async` block, which runs only after that wait.
            let result = {
                let attempt = pin!(async {
                    self.owned.check_lease(self.engine).await?;
                    Ok::<_, backends::Error>(call_once(self.action, value, call, self.time_limit()).await)
                });
                self.owned.with_attempt_permit(self.engine, attempt).await?
            };
            let Err(Failure { class, why }) = result else {
                return Ok(StepOutcome::Done);
            };

            // A refusal promises only that this call had no effect. What follows from it depends on the kind
            // of the call, and on whether an earlier call may have had one.
            if class == RetryClass::Refused {
                match self.kind.refusal(may_have_effect) {
                    Refusal::Refused => return Ok(StepOutcome::Refused(why)),
                    Refusal::Unknown => {
                        let why = format!("refused, but an earlier call may have had an effect: {why}");
                        telemetry::attempt_failed(call, &why);
                        return Ok(StepOutcome::Unknown(why));
                    }
                    // This call may not refuse, so the refusal is retried like any other failure.
                    Refusal::Failure => {}
                }
            }

            telemetry::attempt_failed(call, &why);
            may_have_effect |= !matches!(class, RetryClass::NotSent { after_effect, .. } if !after_effect);

            // Discards what the failed attempt has changed. Only a log in memory can have an unreadable
            // value.
            if let Ok(stored_value) = json::from_slice(stored_json) {
                *value = stored_value;
            }

            let postponement = class.pause(postponements.count);
            if let Some(pause) = postponement {
                postponements.record(class);
                if let Some((since, limit)) = self.postponement_limit(&postponements)
                    && since.elapsed().saturating_add(pause) > limit
                {
                    let why = format!("postponed for more than {limit:?}: {why}");
                    return Ok(self.give_up(why, may_have_effect));
                }
            } else {
                let now = self.engine.now();
                let since = *failing_since.get_or_insert(now);
                let failure = self.engine.vitals.failed(now, since, call.key(), &why);
                // The previous guard is dropped last, so that the call counts as failing without a gap.
                drop(mem::replace(&mut failing_call, failure));
            }

            failures.record(class);
            let pause = match postponement {
                Some(pause) => Some(pause.max(MIN_DELAY)),
                None => self.pause_after(class, call.attempt, &failures),
            };
            let is_retried = match pause {
                Some(pause) => self.wait_for_retry(pause).await,
                None => false,
            };
            if !is_retried {
                return Ok(self.give_up(why, may_have_effect));
            }

            if postponement.is_some() {
                call.is_repeated = true;
            } else {
                call.attempt = call.attempt.saturating_add(1);
            }
        }
    }

    /// The outcome of a call that is not retried. Only an ordinary step can be undone, so any other call parks
    /// the saga.
    const fn give_up(&self, why: String, may_have_effect: bool) -> StepOutcome {
        match self.kind {
            Kind::Step if may_have_effect => StepOutcome::Unknown(why),
            Kind::Step => StepOutcome::NotSent(why),
            Kind::Pivot | Kind::Forward | Kind::Undo => StepOutcome::Stuck(why),
        }
    }

    /// The pause after a failure of this attempt, or `None` if it was the last one.
    fn pause_after(&self, class: RetryClass, attempt: u32, failures: &Failures) -> Option<Duration> {
        let own_backoff = if self.kind == Kind::Undo {
            self.step.undo_backoff
        } else {
            self.step.backoff
        };

        match class {
            RetryClass::Permanent => None,
            _ if own_backoff.is_none() && !failures.are_within_default_limits() => None,
            _ => {
                let backoff = own_backoff.unwrap_or(Backoff::lasting(DEFAULT_RETRY_TIME));
                backoff.allows_retry(attempt).then(|| backoff.delay(attempt))
            }
        }
    }

    fn is_retried_forever(&self) -> bool {
        self.step
            .backoff
            .is_some_and(|backoff| backoff.attempts() == u32::MAX)
    }

    /// The limit on postponing this call, with the time from which it counts.
    fn postponement_limit(&self, postponements: &Postponements) -> Option<(Instant, Duration)> {
        // Only an ordinary step can be given up.
        if self.kind != Kind::Step {
            return None;
        }

        match self.step.max_postponement {
            Some(limit) => Some((postponements.first?, limit)),
            None if self.deadline.is_some() || self.is_retried_forever() => None,
            None => Some((postponements.first_not_sent?, MAX_NOT_SENT)),
        }
    }

    /// The time limit of the next attempt.
    fn time_limit(&self) -> Duration {
        // The deadline of the saga cuts off only ordinary steps.
        let (Some(deadline), Kind::Step) = (self.deadline, self.kind) else {
            return self.step.timeout.unwrap_or(DEFAULT_TIMEOUT);
        };

        let until_deadline = Duration::from_micros(deadline.saturating_sub(self.engine.now()));
        match self.step.timeout {
            Some(timeout) => timeout.min(until_deadline),
            None => until_deadline,
        }
    }

    /// Waits for the next attempt. Returns `false` if there is none, because the saga has to turn back.
    async fn wait_for_retry(&self, pause: Duration) -> bool {
        // Another saga may be recovered while this one waits.
        self.owned.release_recovery_permit(self.engine);

        // Only an ordinary step can be cut short by the deadline or by a cancel.
        if self.kind != Kind::Step {
            sleep(pause).await;
            return true;
        }

        // The next attempt would begin after the deadline, so the step is given up without the pause.
        if let Some(deadline) = self.deadline
            && self.engine.now() + micros(pause) >= deadline
        {
            return false;
        }

        // Registered before the check below, so that a cancel in between is not missed.
        let mut cancelled = pin!(self.owned.cancel_signal(self.engine).notified());
        cancelled.as_mut().enable();

        // A renewal finds a cancel from before this pause. If it fails, the next append reports the error.
        let _ = self.owned.renew(self.engine).await;
        if self.owned.is_cancelled() {
            return false;
        }

        let is_cancelled_in_pause = timeout(pause, cancelled).await.is_ok();
        !is_cancelled_in_pause
    }
}

impl Failures {
    fn record(&mut self, class: RetryClass) {
        if class.retry_after().is_some() {
            self.last = None;
            return;
        }

        let now = Instant::now();
        if let Some(last) = self.last.replace(now) {
            self.duration += now.duration_since(last);
        }
        if class == RetryClass::Refused {
            self.refusals = self.refusals.saturating_add(1);
        }
    }

    fn are_within_default_limits(&self) -> bool {
        self.refusals < DEFAULT_REFUSALS && self.duration < DEFAULT_RETRY_TIME
    }
}

impl Postponements {
    fn record(&mut self, class: RetryClass) {
        let now = Instant::now();
        self.count = self.count.saturating_add(1);
        self.first.get_or_insert(now);
        self.first_not_sent = match class {
            RetryClass::NotSent { .. } | RetryClass::Limited(_) => self.first_not_sent.or(Some(now)),
            _ => None,
        };
    }
}

/// Calls the action once, and turns a panic or a timeout into an error.
async fn call_once<T, S>(
    action: &dyn DynAction<T, S>,
    value: &mut T,
    call: &Call<S>,
    time_limit: Duration,
) -> Result<(), Failure> {
    // The action may panic when it creates its future, and in each poll of that.
    let created = catch_unwind(AssertUnwindSafe(move || {
        // Moves the reference into the body, so that the returned future may borrow from it.
        let value = value;
        action.run(value, call)
    }));

    let mut future = match created {
        Ok(future) => future,
        Err(panic) => return Err(panic_error(&*panic)),
    };

    let mut timer = None;
    poll_fn(move |cx| {
        match catch_unwind(AssertUnwindSafe(|| future.as_mut().poll(cx))) {
            Ok(Poll::Pending) => {}
            Ok(ready) => return ready,
            Err(panic) => return Poll::Ready(Err(panic_error(&*panic))),
        }

        // The timer is created only now that the step is pending, since most steps in memory are ready at
        // once.
        let timer = timer.get_or_insert_with(|| Box::pin(sleep(time_limit)));
        timer
            .as_mut()
            .poll(cx)
            .map(|()| Err(Failure::transient(format!("no answer within {time_limit:?}"))))
    })
    .await
}

#[cold]
fn panic_error(panic: &(dyn Any + Send)) -> Failure {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    Failure::transient(format!("panicked: {}", text.unwrap_or("no reason given")))
}
