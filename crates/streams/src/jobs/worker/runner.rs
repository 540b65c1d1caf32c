//! The *runner*: calls the handler of a kind for the jobs on a [desk](super::desk), and decides what their results mean.

use std::{
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    pin::pin,
    sync::Arc,
    thread,
    time::Duration,
};

use backends::{Backoff, ErrorKind, HandlerError, Result, RetryClass};
use futures_util::{FutureExt as _, StreamExt as _, stream::FuturesUnordered};
use tokio::{
    runtime::Handle,
    select,
    sync::oneshot,
    task::{
        coop::{consume_budget, unconstrained},
        yield_now,
    },
    time::{Instant, sleep_until, timeout},
};
use tracing::instrument::WithSubscriber as _;

use super::{
    Desk, Handler,
    desk::{Held, report},
};
use crate::{
    Delivery,
    algorithm::delivery_queue::TIMEOUT_REASON,
    dead::shorten,
    delivery::Ticket,
    jobs::{
        GROUP, JobId,
        attempt::{Attempt, StopOnDrop},
        store::{Claim, Outcome, Report},
        time::to_micros,
    },
    run::{catch_panic, panic_reason},
    span,
};

/// A job that cannot be parsed is tried this long, because a newer release may have pushed it.
pub(super) const UNREADABLE: Backoff = Backoff::lasting(Duration::from_mins(15))
    .first(Duration::from_secs(1))
    .max_delay(Duration::from_mins(1));
/// Handlers that never wait give way to other tasks after this time.
const TIME_SLICE: Duration = Duration::from_millis(1);
/// As much as the main thread has on most systems, because the runtime's own setting cannot be read.
const STACK_BYTES: usize = 8 << 20;
const MAX_THREAD_END: Duration = Duration::from_secs(1);

pub(super) struct Runner {
    pub(super) desk: Arc<Desk>,
    pub(super) handler: Handler,
}

/// The thread of a runner. Dropping this cancels its handlers.
pub(super) struct RunnerThread {
    stop: oneshot::Sender<()>,
    ended: oneshot::Receiver<thread::Result<()>>,
}

/// How the call of a handler has ended.
enum Ending {
    Done,
    Failed(HandlerError),
    Unreadable(String),
    Stopped,
}

impl RunnerThread {
    /// Awaits `work`, and then ends the thread. A panic that no attempt has caught, as in the drop of a handler, is passed on.
    pub(super) async fn keep_during<T>(mut self, work: impl Future<Output = T>) -> T {
        let output = select! {
            output = work => output,
            Ok(Err(panic)) = &mut self.ended => resume_unwind(panic),
        };

        // The caller can rely on the handler being dropped, unless that still blocks the thread.
        drop(self.stop);
        let _ = timeout(MAX_THREAD_END, self.ended).await;
        output
    }
}

impl Runner {
    /// Runs on a thread of its own, in the context of the current runtime, until the result is dropped.
    pub(super) fn spawn_thread(self) -> Result<RunnerThread> {
        let (queue, runtime) = (Arc::clone(&self.desk.queue), Handle::current());
        let ((stop, stopped), (is_running, ended)) = (oneshot::channel(), oneshot::channel());

        let run = async move {
            select! {
                biased;
                _ = stopped => {}
                () = self.run() => {}
            }
        };
        let run = run.with_current_subscriber();
        let body = move || {
            let _ = is_running.send(catch_unwind(AssertUnwindSafe(|| runtime.block_on(run))));
        };

        let builder = thread::Builder::new().name("jobs".into());
        match builder.stack_size(STACK_BYTES).spawn(body) {
            Ok(_) => Ok(RunnerThread { stop, ended }),
            Err(error) => {
                let text = format!("a thread for the handlers cannot be started: {error}");
                Err(queue.error(ErrorKind::Overloaded, "run", text).with_source(error))
            }
        }
    }

    /// Never returns. Dropping this cancels the handlers.
    pub(super) async fn run(&self) {
        let mut attempts = FuturesUnordered::new();
        let mut last_yield = Instant::now();

        loop {
            // A job starts only once the previous one has been polled. If that blocks, the others can still be given back.
            if let Some((held, attempt, deadline)) = self.desk.start_next() {
                attempts.push(self.attempt(held, attempt, deadline));
                if let Some(Some(report)) = attempts.next().now_or_never() {
                    self.desk.finish(report);
                }
            } else {
                select! {
                    biased;
                    Some(report) = attempts.next() => self.desk.finish(report),
                    () = self.desk.claimed.notified() => {}
                }
            }

            if last_yield.elapsed() >= TIME_SLICE {
                yield_now().await;
                last_yield = Instant::now();
            } else {
                // With Tokio's paused clock, the time slice never ends. The task's budget makes it yield then.
                consume_budget().await;
            }
        }
    }

    async fn attempt(
        &self,
        Held { claim, token, .. }: Held,
        attempt: Arc<Attempt>,
        deadline: Instant,
    ) -> Report {
        let started_at = Instant::now();
        self.desk.telemetry.started();

        let mut guard = StopOnDrop(Some(Arc::clone(&attempt)));
        let ending = select! {
            biased;
            () = unconstrained(attempt.until_stopped()) => None,
            ending = self.call(&claim, &attempt) => {
                guard.0 = None;
                // A handler that blocks this thread cannot be dropped. If it has given up by itself, its work is incomplete.
                (!attempt.is_stop_noticed()).then_some(ending)
            }
            // The handler may use up the task's budget, which must not hold up its timer.
            () = unconstrained(async { sleep_until(deadline).await }) => None,
        };
        let ending = ending.unwrap_or_else(|| match Instant::now() >= deadline {
            true => Ending::Failed(HandlerError::transient(TIMEOUT_REASON)),
            false => Ending::Stopped,
        });
        drop(guard);
        self.desk.telemetry.ended(started_at.elapsed());

        let (outcome, delay, error) = self.judge(&claim, ending);
        Report {
            delay: to_micros(delay),
            error,
            ..report(claim.id, token, outcome, attempt.output())
        }
    }

    async fn call(&self, claim: &Claim, attempt: &Arc<Attempt>) -> Ending {
        if claim.record.time_to_live().is_some_and(|left| left.is_zero()) {
            return Ending::Failed(HandlerError::permanent("it has reached its maximum age"));
        }

        let delivery = Delivery {
            record: claim.record.clone(),
            id: JobId(claim.id).to_entry(),
            attempt: claim.attempts,
            postponements: claim.postponements,
            is_last_attempt: self.desk.settings.retry.is_last(claim.failures),
            job: Some(Arc::clone(attempt)),
            ticket: Ticket::default(),
            _liveness: Arc::default(),
        };
        let handled = async {
            match (self.handler)(delivery.clone()) {
                Ok(handled) => handled.await.map_or_else(Ending::Failed, |()| Ending::Done),
                Err(error) => Ending::Unreadable(shorten(&error.to_string()).to_owned()),
            }
        };

        let handled = pin!(span::instrument(
            &self.desk.queue.name,
            GROUP,
            &delivery,
            catch_panic(handled)
        ));
        let panicked = |panic: Box<_>| Ending::Failed(HandlerError::transient(panic_reason(&*panic)));
        handled.await.unwrap_or_else(panicked)
    }

    /// Returns the outcome of an attempt, the time until the next one, and the reason.
    fn judge(&self, claim: &Claim, ending: Ending) -> (Outcome, Duration, String) {
        let (desk, retry) = (&*self.desk, &self.desk.settings.retry);
        let uptime = desk.queue.origin.elapsed();
        let work = claim.record.key().map_or(claim.id, |_| claim.record.key_hash());

        let (class, reason) = match ending {
            Ending::Done => {
                desk.progress.succeeded(uptime, &work);
                desk.telemetry.done();
                return (Outcome::Done, Duration::ZERO, String::new());
            }
            Ending::Stopped => return (Outcome::Interrupted, Duration::ZERO, String::new()),
            Ending::Unreadable(reason) if UNREADABLE.allows_retry(claim.misreads.saturating_add(1)) => {
                desk.telemetry.unreadable(claim.id, &reason);
                return (Outcome::Unreadable, UNREADABLE.delay(claim.misreads + 1), reason);
            }
            Ending::Unreadable(reason) => (RetryClass::Permanent, reason),
            Ending::Failed(error) => (error.class(), shorten(&error.to_string()).to_owned()),
        };

        if let Some(delay) = class.pause(claim.postponements) {
            // Without any delay, a handler that always postpones would keep a CPU busy.
            return (Outcome::Postponed, delay.max(Duration::from_millis(1)), reason);
        }

        // The pauses so far tell well enough since when the job has been failing, perhaps in other workers.
        let pauses =
            (1..=claim.failures.min(100)).map(|failures| retry.backoff.delay_with_random(failures, 0));
        let failing_since = pauses.fold(uptime, Duration::saturating_sub);
        desk.progress.failed(uptime, failing_since, &work, &reason);

        let is_dead = class.is_permanent() || retry.is_last(claim.failures);
        desk.telemetry.failed(claim.id, claim.attempts, &reason, is_dead);
        match is_dead {
            true => (Outcome::Dead, Duration::ZERO, reason),
            false => (
                Outcome::Failed,
                retry.backoff.delay(claim.failures.saturating_add(1)),
                reason,
            ),
        }
    }
}
