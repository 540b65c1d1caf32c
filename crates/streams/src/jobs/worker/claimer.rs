//! The *claimer*: the task that makes a worker's exchanges for one kind, and keeps its [desk](super::desk) filled.

use std::{future::pending, pin::pin, sync::Arc, time::Duration};

use backends::{ErrorKind, Result, Retry};
use tokio::{
    select,
    sync::{Notify, watch},
    task::coop::consume_budget,
    time::{Instant, sleep, sleep_until},
};

use super::{BACKOFF, Desk};
use crate::{
    jobs::{
        import::Gate,
        outage::OutageTracker,
        store::{Bells, Exchange, Reply, Subscription},
        time::{YEAR, between},
    },
    telemetry,
};

/// Jobs that become due in quick succession share an exchange.
const MIN_PAUSE: Duration = Duration::from_millis(1);
/// How long after the end of `drain` a worker still tries to send its reports.
const LAST_REPORT_TIME: Duration = Duration::from_secs(2);
const GAUGE_INTERVAL: Duration = Duration::from_secs(10);

pub(super) struct Claimer {
    pub(super) desk: Arc<Desk>,
    pub(super) bells: Arc<Bells>,
    pub(super) subscription: Box<dyn Subscription>,
}

impl Claimer {
    /// Runs until the sender of `stop` is dropped, and the desk is empty. Fails only if the backend is closed.
    pub(super) async fn run(self, stop: watch::Receiver<()>) -> Result<()> {
        let exchanged = Notify::new();
        select! {
            biased;
            () = self.shut_down(stop.clone()) => Ok(()),
            result = self.repeat_exchanges(stop, &exchanged) => result,
            () = self.keep_gauges(&exchanged), if telemetry::metrics::IS_ENABLED => Ok(()),
        }
    }

    /// Returns only if the worker has not stopped in time by itself.
    async fn shut_down(&self, mut stop: watch::Receiver<()>) {
        let _ = stop.changed().await;
        self.desk.begin_stop();

        sleep(self.desk.settings.drain).await;
        let has_interrupted = self.desk.interrupt();
        if has_interrupted {
            telemetry::jobs_interrupted(&self.desk.queue.name);
        }

        sleep(LAST_REPORT_TIME).await;
        if !has_interrupted && !self.desk.has_stopped() {
            telemetry::jobs_interrupted(&self.desk.queue.name);
        }
    }

    async fn repeat_exchanges(&self, stop: watch::Receiver<()>, exchanged: &Notify) -> Result<()> {
        let desk = &*self.desk;
        let mut outage = OutageTracker::new(&desk.queue, "exchange", BACKOFF);
        let mut stop = Some(stop);

        loop {
            let sent_at = Instant::now();
            let (request, confirmed) = desk.request();

            let result = self.with_deadlines(desk.store.exchange(&request)).await;
            let mut reply = match result {
                Ok(reply) => reply,
                Err(error) if error.kind() == ErrorKind::Closed => return Err(error),
                Err(_) if desk.has_stopped() => return Ok(()),
                Err(error) => {
                    desk.note_failure(&request);
                    if error.retry() == Retry::Ambiguous {
                        desk.note_lost_reply(&request);
                    }
                    desk.exchanges.refused(desk.queue.origin.elapsed(), &error);
                    self.with_deadlines(sleep(outage.failed(&error))).await;
                    continue;
                }
            };

            desk.accept(&request, confirmed, sent_at, &mut reply);
            desk.exchanges.accepted();
            outage.succeeded();
            for id in &reply.died {
                desk.telemetry.crashed_too_often(*id);
            }
            exchanged.notify_one();

            // A request for no job has also taken the worker off the list of idle ones.
            if request.free == 0 && desk.has_stopped() {
                return Ok(());
            }
            self.with_deadlines(self.wait(&request, sent_at, &reply, &mut stop))
                .await;
            consume_budget().await;
        }
    }

    /// Waits until there is a reason for another exchange. `stop` is taken once it has been that reason.
    async fn wait(
        &self,
        request: &Exchange,
        sent_at: Instant,
        reply: &Reply,
        stop: &mut Option<watch::Receiver<()>>,
    ) {
        let desk = &*self.desk;
        if reply.needs_horizon {
            self.bells.import.notify_one();
        }
        if reply.has_more && stop.is_some() {
            return tokio::task::yield_now().await;
        }

        let received_at = Instant::now();
        let poll_interval = desk
            .settings
            .poll_interval
            .unwrap_or_else(|| self.subscription.poll_interval());
        let due_at = received_at + between(reply.now, reply.next_due).clamp(MIN_PAUSE, YEAR);
        let mut gate = desk.gate.clone();
        let is_further = |gate: &Gate| reply.needs_horizon && gate.horizon() > Some(request.horizon);

        loop {
            let (needed_at, has_free_slot) = desk.next_exchange(sent_at);
            let wake_at = match (has_free_slot, request.free) {
                // The store does not know yet that this worker is idle.
                (true, 0) => received_at,
                (true, _) => due_at.min(received_at + poll_interval),
                (false, _) => received_at + YEAR,
            };
            let wake_at = needed_at.map_or(wake_at, |needed_at| needed_at.min(wake_at));
            if wake_at <= Instant::now() || is_further(&gate.borrow_and_update()) {
                return;
            }

            select! {
                biased;
                // This can see the signal before `shut_down` does. A request for jobs would then be the last one, and the
                // worker would wait for the end of `drain`.
                () = until_dropped(stop) => return desk.begin_stop(),
                () = self.bells.jobs.notified(), if has_free_slot => return,
                () = desk.news.arrived.notified() => {}
                Ok(()) = gate.changed() => {}
                () = sleep_until(wake_at) => {}
            }
        }
    }

    /// Awaits `future`, and meanwhile enforces the deadlines of the jobs on the desk.
    async fn with_deadlines<T>(&self, future: impl Future<Output = T>) -> T {
        let mut future = pin!(future);
        loop {
            let Some(deadline) = self.desk.enforce_deadlines() else {
                return future.await;
            };
            select! {
                biased;
                output = &mut future => return output,
                () = sleep_until(deadline) => {}
            }
        }
    }

    /// Sets the gauges after exchanges. So in memory, an idle worker sets no timer, and lets a paused clock skip any time.
    async fn keep_gauges(&self, exchanged: &Notify) {
        loop {
            exchanged.notified().await;
            // The exchanges report an outage.
            let _ = self.desk.queue.measure().await;
            sleep(GAUGE_INTERVAL).await;
        }
    }
}

/// Waits until the sender is dropped, and then takes the receiver. Cancel safe.
async fn until_dropped(stop: &mut Option<watch::Receiver<()>>) {
    match stop {
        Some(receiver) => _ = receiver.changed().await,
        None => pending().await,
    }
    *stop = None;
}
