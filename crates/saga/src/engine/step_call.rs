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
    panic::{AssertUnwindSafe, catch_unwind},
    pin::pin,
    task::Poll,
    time::Duration,
};

use tokio::time::{sleep, timeout};

use super::{Inner, micros, owned_saga::OwnedSaga};
use crate::{
    Backoff, Call, Phase, SagaLog, StepError, StepResult, Value,
    action::DynAction,
    rule::{Kind, Refusal},
    step::StepDefinition,
    telemetry,
};

/// The result of a step or compensation after all attempts.
#[derive(Debug)]
pub(super) enum StepOutcome {
    Done,
    /// The step refused, and had no effect.
    Refused(String),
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
    pub(super) kind: Kind,
    /// The deadline of the saga, in microseconds since the Unix epoch. It limits only ordinary steps.
    pub(super) deadline: Option<u64>,
}

impl<T: Value, S: Send + Sync + 'static, L: SagaLog> StepCall<'_, T, S, L> {
    /// Calls the step until it is done or given up. A failed attempt may have changed `value`, so the value
    /// is then restored from `stored_json`.
    pub(super) async fn run(self, call: &mut Call<S>, value: &mut T, stored_json: &[u8]) -> StepOutcome {
        let (action, backoff): (_, &Backoff) = match (&self.step.undo, self.kind) {
            (Some(undo), Kind::Undo) => (undo, &self.step.undo_backoff),
            // The saga began under a release that had a compensation for this step, and this release has
            // none.
            (None, Kind::Undo) => return StepOutcome::Done,
            _ => (&self.step.action, &self.step.backoff),
        };

        loop {
            // In a recovered saga, an attempt first waits for a permit, and the deadline comes closer
            // meanwhile. So `time_limit` is called inside the `async` block, which runs only after that wait.
            let attempt = async { call_once(&**action, value, call, self.time_limit()).await };
            let why = match self.owned.with_attempt_permit(self.engine, attempt).await {
                Ok(()) => return StepOutcome::Done,
                // A refusal promises only that this call had no effect. What follows from it depends on the
                // kind of the call, and on whether the step may have been called before.
                Err(StepError::Refused(why)) => match self.kind.refusal(!call.is_first()) {
                    Refusal::Refused => return StepOutcome::Refused(why),
                    Refusal::Unknown => {
                        let why = format!("refused, but an earlier call may have had an effect: {why}");
                        telemetry::attempt_failed(call, &why);
                        return StepOutcome::Unknown(why);
                    }
                    // This call may not refuse, so the refusal is retried like any other failure.
                    Refusal::Failure => why,
                },
                Err(StepError::Unknown(why)) => why,
            };

            telemetry::attempt_failed(call, &why);
            // Discards what the failed attempt has changed in `value`.
            if let Ok(stored_value) = serde_json::from_slice(stored_json) {
                *value = stored_value;
            }

            // `pause` returns `None` if this was the last attempt.
            let is_retried = match backoff.pause(call.attempt) {
                Some(pause) => self.wait_for_retry(pause).await,
                None => false,
            };
            if !is_retried {
                // Only an ordinary step can be given up and undone. Any other call parks the saga.
                return if self.kind == Kind::Step {
                    StepOutcome::Unknown(why)
                } else {
                    StepOutcome::Stuck(why)
                };
            }

            call.attempt = call.attempt.saturating_add(1);
        }
    }

    /// The time limit of the next attempt.
    fn time_limit(&self) -> Option<Duration> {
        // The deadline of the saga cuts off only ordinary steps.
        let (Some(deadline), Kind::Step) = (self.deadline, self.kind) else {
            return self.step.timeout;
        };

        let until_deadline = Duration::from_micros(deadline.saturating_sub(self.engine.now()));
        match self.step.timeout {
            Some(timeout) => Some(timeout.min(until_deadline)),
            None => Some(until_deadline),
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

        // An append without a record renews the lease, and updates `is_cancelled` from the log. So it finds a
        // cancel from before this pause. If it fails, the next append reports the error.
        let _ = self
            .owned
            .append(self.engine, None, Phase::Running, self.engine.now())
            .await;
        if self.owned.is_cancelled() {
            return false;
        }

        let is_cancelled_in_pause = timeout(pause, cancelled).await.is_ok();
        !is_cancelled_in_pause
    }
}

/// Calls the action once, and turns a panic or a timeout into an error.
async fn call_once<T, S>(
    action: &dyn DynAction<T, S>,
    value: &mut T,
    call: &Call<S>,
    time_limit: Option<Duration>,
) -> StepResult {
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
        let Some(time_limit) = time_limit else {
            return Poll::Pending;
        };
        let timer = timer.get_or_insert_with(|| Box::pin(sleep(time_limit)));
        timer
            .as_mut()
            .poll(cx)
            .map(|()| Err(StepError::Unknown(format!("no answer within {time_limit:?}"))))
    })
    .await
}

#[cold]
fn panic_error(panic: &(dyn Any + Send)) -> StepError {
    let text = panic.downcast_ref::<&str>().copied();
    let text = text.or_else(|| panic.downcast_ref::<String>().map(String::as_str));
    StepError::Unknown(format!("panicked: {}", text.unwrap_or("no reason given")))
}
