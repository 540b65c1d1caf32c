//! The load test: sends notifications to random recipients, waits until all have ended, and checks the
//! counts. A notification becomes one *message* on each channel. The `Center` sends these to the `Ledger`,
//! which stands in for the providers and records what arrives.
//!
//! Three tasks run beside the measured operations. One lets some recipients opt out and in again, and one
//! discards dead letters. With `--backlog`, the third keeps the queue filled with normal notifications, which the
//! critical ones have to pass.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::ErrorKind;
use bench::{BoxError, Check, Class, Completion, Durability, Outcome, Rng, RunFacts, Workload};
use clock::{Clock, PreciseClock, Time};
use notification::{
    Backoff, Category, Center, Channel, Channels, Counts, Notification, Priority, Provider, Queue,
    RecipientId, Recipients, Schedule,
};
use parking_lot::Mutex;
use tokio::{
    task::yield_now,
    time::{Instant, sleep},
};

use crate::{
    check,
    ledger::{LIFETIME, Ledger, TOGGLING_RECIPIENTS},
    probes,
    remote_queue::Remote,
    totals::{CHANNELS, FinalState, Messages},
};

/// A backlog is filled in small batches, since no other task can use the queue while it is changed.
pub(crate) const BACKLOG_BATCH: u64 = 128;

/// The index of the only category of notifications.
const CATEGORY: u8 = 0;

// The indexes of the classes of outcomes.
const ACCEPTED: u8 = 0;
const FAILED: u8 = 1;

/// One operation sends a batch of notifications.
pub(crate) struct NotifyWorkload {
    pub(crate) state: Arc<RunState>,
    pub(crate) durability: Durability,
    /// Whether the channels were told to fail.
    pub(crate) has_faults: bool,
}

/// What the operations, the tasks beside them and the report share.
pub(crate) struct RunState {
    pub(crate) load: Load,
    pub(crate) ledger: Arc<Ledger>,
    queue: Queue,
    /// The same queue, if it is on a server.
    remote: Option<Remote>,
    recipients: Arc<Recipients>,
    /// Started by the first worker.
    center: OnceLock<Center>,
    /// Ends the tasks that run beside the operations.
    is_over: AtomicBool,
    /// Held while a batch is added to the backlog, so that `finish` can wait for that batch.
    backlog_lock: tokio::sync::Mutex<()>,
    /// The number of opt-outs that `toggle_opt_outs` has completed.
    opt_outs: AtomicU64,
    /// When the measurement began.
    started_at: OnceLock<Time>,
    /// When the first reminder of the current phase is due.
    reminders_due: Mutex<Option<Time>>,
    /// The notifications that the operations of the current phase have sent, and the queue has accepted.
    accepted: AtomicU64,
    /// The counts of the queue after the last drain, and before the measured phase.
    drained: Mutex<Counts>,
    before: Mutex<Counts>,
    /// Set by `checks`, for the report.
    pub(crate) end: OnceLock<FinalState>,
}

/// What the run sends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    /// The number of recipients.
    pub(crate) people: u64,
    /// The notifications of one operation.
    pub(crate) batch: usize,
    /// The number of NORMAL notifications that always wait, while the operations send CRITICAL ones.
    pub(crate) backlog: Option<u64>,
    /// Whether all notifications are scheduled for the same second.
    pub(crate) reminders: bool,
}

impl Load {
    /// The number of notifications of the operations that have not ended. Beside a backlog, the counts show only
    /// those that wait for their first attempt.
    fn in_progress(&self, counts: &Counts) -> u64 {
        if self.backlog.is_none() {
            return counts.open;
        }

        let by_channel = counts
            .queued
            .iter()
            .map(|queued| queued[Priority::Critical as usize]);
        by_channel.max().unwrap_or(0)
    }

    /// A random notification. With `due`, it is scheduled for a time within the second after that.
    fn random_notification(&self, rng: &mut Rng, due: Option<Time>) -> Notification {
        // One in a hundred goes to a recipient who may be opting out right now.
        let is_toggling = rng.below(100) == 0;
        let to = if is_toggling {
            rng.below(TOGGLING_RECIPIENTS as u64)
        } else {
            rng.below(self.people)
        };

        // Without a backlog: 1 % critical, 9 % high, 80 % normal and 10 % low.
        let priority = match rng.below(100) {
            _ if self.backlog.is_some() => Priority::Critical,
            0 => Priority::Critical,
            1..10 => Priority::High,
            10..90 => Priority::Normal,
            _ => Priority::Low,
        };

        let notification = Notification::new(RecipientId(to as u32)).priority(priority);
        match due {
            Some(due) => notification.at(Schedule::at(due + Duration::from_nanos(rng.below(1_000_000_000)))),
            None => notification,
        }
    }
}

impl RunState {
    pub(crate) fn new(
        load: Load,
        queue: Queue,
        remote: Option<Remote>,
        ledger: Ledger,
    ) -> backends::Result<Self> {
        Ok(Self {
            load,
            ledger: Arc::new(ledger),
            queue,
            remote,
            recipients: Arc::new(Recipients::new([Category::new("news")])?),
            center: OnceLock::new(),
            is_over: AtomicBool::new(false),
            backlog_lock: tokio::sync::Mutex::default(),
            opt_outs: AtomicU64::new(0),
            started_at: OnceLock::new(),
            reminders_due: Mutex::default(),
            accepted: AtomicU64::new(0),
            drained: Mutex::default(),
            before: Mutex::default(),
            end: OnceLock::new(),
        })
    }

    /// Starts the center, on the runtime of the run, and the tasks that make load beside it.
    async fn start(self: &Arc<Self>) -> Result<(), BoxError> {
        // The backlog comes first, because the workers of the center may empty it faster than it fills.
        if let Some(backlog) = self.load.backlog {
            self.fill_backlog(backlog).await?;
        }

        let mut builder = Center::builder(Arc::clone(&self.recipients))
            .queue(self.queue.clone())
            .clock(Arc::new(PreciseClock::new()))
            .timeout(Duration::from_millis(200))
            .backoff(
                Backoff::forever()
                    .first(Duration::from_millis(10))
                    .max_delay(Duration::from_secs(10)),
            );

        for channel in Channel::ALL {
            builder = builder.provider(channel, Arc::clone(&self.ledger) as Arc<dyn Provider>, Vec::new());
        }

        let center = builder.start()?;
        // Only the first call starts the tasks.
        let was_started = self.center.set(center).is_err();
        if was_started {
            return Ok(());
        }

        binkit::spawn(Arc::clone(self).toggle_opt_outs());
        binkit::spawn(Arc::clone(self).discard_dead_letters());

        if let Some(backlog) = self.load.backlog {
            binkit::spawn(Arc::clone(self).keep_backlog_filled(backlog));
        }

        Ok(())
    }

    /// Keeps dead letters from filling the queue, until the run is over or the queue fails. They are still counted.
    async fn discard_dead_letters(self: Arc<Self>) {
        const BATCH: usize = 1_000;
        const INTERVAL: Duration = Duration::from_millis(100);

        while !self.is_over.load(Ordering::Relaxed) {
            let Ok(letters) = self.queue.dead_letters(None, BATCH).await else {
                return;
            };
            // Most runs never have so many, and are not disturbed by the writes.
            if letters.len() < BATCH {
                sleep(INTERVAL).await;
                continue;
            }

            let letters: Vec<_> = letters.iter().map(|letter| (letter.id, letter.channel)).collect();
            if self.queue.discard(&letters).await.is_err() {
                return;
            }
            yield_now().await;
        }
    }

    /// Replaces the notifications that leave the backlog, until the run is over or the queue fails.
    async fn keep_backlog_filled(self: Arc<Self>, backlog: u64) {
        while !self.is_over.load(Ordering::Relaxed) {
            match self.fill_backlog(backlog).await {
                // Critical notifications may fill a small queue for a moment.
                Err(error) if error.kind() != ErrorKind::Overloaded => return,
                _ => yield_now().await,
            }
        }
    }

    /// Adds NORMAL notifications until `backlog` are in progress.
    async fn fill_backlog(&self, backlog: u64) -> Result<(), backends::Error> {
        loop {
            let _filling = self.backlog_lock.lock().await;
            let in_progress = self.counts().await?.open;
            if in_progress >= backlog || self.is_over.load(Ordering::Relaxed) {
                return Ok(());
            }

            // The backlog goes to recipients who never opt out.
            let notifications: Vec<Notification> = (in_progress..in_progress + BACKLOG_BATCH)
                .map(|number| TOGGLING_RECIPIENTS as u64 + number % self.load.people)
                .map(|to| Notification::new(RecipientId(to as u32)))
                .collect();
            self.queue.put(&notifications, &[]).await?;
            yield_now().await;
        }
    }

    /// Lets some recipients opt out and in again.
    async fn toggle_opt_outs(self: Arc<Self>) {
        for number in (0..TOGGLING_RECIPIENTS).cycle() {
            let recipient = RecipientId(number as u32);
            let is_opted_out = &self.ledger.is_opted_out[number];
            let preferences = self.recipients.preferences();

            if self.is_over.load(Ordering::Relaxed) {
                return;
            }
            if preferences
                .opt_out(recipient, CATEGORY, Channels::ALL)
                .await
                .is_err()
            {
                return;
            }

            // The ledger counts a message that arrives while this flag is set as a violation. So the flag is
            // set only between the confirmed opt-out and the opt-in. The yield lets the workers run in
            // between.
            is_opted_out.store(true, Ordering::SeqCst);
            yield_now().await;
            is_opted_out.store(false, Ordering::SeqCst);

            if preferences.opt_in(recipient, CATEGORY, Channels::ALL).is_err() {
                return;
            }

            self.opt_outs.fetch_add(1, Ordering::Relaxed);
            yield_now().await;
        }
    }

    /// The counts of the queue, without the probes.
    async fn counts(&self) -> backends::Result<Counts> {
        let mut counts = self.queue.counts().await?;
        if self.remote.is_some() {
            counts.accepted = counts.accepted.saturating_sub(probes::COUNT);
            counts.open = counts.open.saturating_sub(probes::COUNT);
        }
        Ok(counts)
    }

    /// Waits until the counts satisfy `is_done`, or the queue fails or stalls. Keeps the last ones in `drained`.
    async fn wait_until(&self, is_done: impl Fn(&Counts) -> bool) {
        const POLL_INTERVAL: Duration = Duration::from_millis(1);
        /// Longer than the pauses between attempts.
        const STALL_TIMEOUT: Duration = Duration::from_secs(30);

        let mut changed_at = Instant::now();
        while let Ok(counts) = self.counts().await {
            let previous = std::mem::replace(&mut *self.drained.lock(), counts);
            if counts != previous {
                changed_at = Instant::now();
            }

            if is_done(&counts) || changed_at.elapsed() > STALL_TIMEOUT {
                return;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Stops the tasks beside the operations, and waits until nothing is in progress, unless the run was
    /// `interrupted`.
    async fn finish(&self, interrupted: bool) -> FinalState {
        self.is_over.store(true, Ordering::Relaxed);
        // Wait for a batch of the backlog that is being added. No other follows, since `is_over` is set.
        drop(self.backlog_lock.lock().await);

        // Without a backlog, the runner has waited already.
        let is_drained = interrupted || self.load.backlog.is_none();
        self.wait_until(|counts| is_drained || counts.open == 0).await;
        // After a failure of the queue, these are old, and do not match the messages that have arrived.
        let counts = *self.drained.lock();

        let now = PreciseClock::new().now();
        FinalState {
            counts,
            measured: Messages::between(&self.before.lock(), &counts),
            elapsed: now.since(self.started_at.get().copied().unwrap_or(now)),
        }
    }
}

impl Workload for NotifyWorkload {
    /// In an open loop, when the next call was due.
    type Worker = Option<Time>;
    /// The seed from which the recipients are chosen.
    type Input = u64;
    type Output = Result<(), backends::Error>;

    fn classes(&self) -> &'static [Class] {
        const { &[Class::success("accepted"), Class::error("failed")] }
    }

    fn unit(&self) -> bench::Unit {
        bench::Unit::new("notifications").in_batches_of(self.state.load.batch)
    }

    async fn worker(&self, id: usize) -> Result<Option<Time>, BoxError> {
        // All workers share one center, which the first one starts.
        if id == 0 {
            self.state.start().await?;
        }
        Ok(None)
    }

    fn begin_measurement(&self) {
        let state = &*self.state;
        *state.before.lock() = *state.drained.lock();
        *state.reminders_due.lock() = None;
        state.accepted.store(0, Ordering::Relaxed);
        state.ledger.begin_measurement();
        state.started_at.get_or_init(|| PreciseClock::new().now());
    }

    fn due(&self, next_due: &mut Option<Time>, due: Time) {
        *next_due = Some(due);
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    async fn op(&self, due: &mut Option<Time>, seed: &u64) -> Result<(), backends::Error> {
        /// The first reminder is due after this time, when all have been accepted.
        const LEAD_TIME: Duration = Duration::from_secs(2);

        let state = &*self.state;
        let Some(center) = state.center.get() else {
            return Ok(());
        };

        let called_at = due.unwrap_or_else(|| center.clock().now());
        let reminders_due = state
            .load
            .reminders
            .then(|| *state.reminders_due.lock().get_or_insert(called_at + LEAD_TIME));

        let mut rng = Rng::new(*seed, 0);
        let mut notifications: Vec<Notification> = (0..state.load.batch)
            .map(|_| state.load.random_notification(&mut rng, reminders_due))
            .collect();

        loop {
            // The ledger finds the time of the call by the expiry. A reminder is timed from its own due time.
            if !state.load.reminders {
                let lifetime = LIFETIME.saturating_sub(center.clock().now().since(called_at));
                for notification in &mut notifications {
                    notification.lifetime = Some(lifetime);
                }
            }

            match center.send_all(&notifications).await {
                Ok(receipts) => {
                    state.accepted.fetch_add(receipts.len() as u64, Ordering::Relaxed);
                    return Ok(());
                }
                // This waits only while the queue is full.
                Err(error) if error.kind() == ErrorKind::Overloaded => {
                    center.queue().wait_for_capacity().await;
                }
                Err(error) => return Err(error),
            }
        }
    }

    fn settle(&self, _: &mut Option<Time>, _: u64, sent: Self::Output) -> Outcome {
        match sent {
            Ok(()) => Outcome::Class(ACCEPTED),
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    async fn drain(&self) {
        let state = &*self.state;
        state
            .wait_until(|counts| state.load.in_progress(counts) == 0)
            .await;
    }

    /// A notification is complete once its message on each channel was sent, or was not wanted.
    fn completed(&self) -> Option<Completion> {
        let state = &*self.state;
        let drained = *state.drained.lock();
        let accepted = state.accepted.load(Ordering::Relaxed);

        // The queue counts dead letters by message, and those of a backlog among them.
        let given_up = match state.load.backlog {
            Some(_) => 0,
            None => Messages::between(&state.before.lock(), &drained).dead,
        };
        let failed = (state.load.in_progress(&drained) + given_up.div_ceil(CHANNELS)).min(accepted);

        let completion = Completion::new("notifications", accepted - failed);
        Some(
            completion
                .with_failed(failed)
                .with_latency_of(&state.ledger.until_sent),
        )
    }

    fn injected_faults(&self) -> Option<String> {
        self.has_faults.then(|| "--faults".to_owned())
    }

    fn durability(&self) -> Option<Durability> {
        Some(self.durability.clone())
    }

    fn checks(&self, run: &RunFacts) -> Vec<Check> {
        let state = &*self.state;
        let end = binkit::wait(state.finish(run.interrupted));
        let end = state.end.get_or_init(|| end);

        let opt_outs = state.opt_outs.load(Ordering::Relaxed);
        check::all(&state.ledger, state.remote.as_ref(), opt_outs, end, run)
    }
}

#[cfg(test)]
mod tests {
    use notification::{Faults, Settings};

    use super::*;
    use crate::ledger::Timed;

    #[tokio::test]
    async fn a_run_starts_with_its_backlog_and_has_sent_none_of_it() {
        for backlog in [None, Some(2 * BACKLOG_BATCH)] {
            let load = Load {
                people: 1_000,
                batch: 1,
                backlog,
                reminders: false,
            };
            let queue = Queue::in_memory(Settings::default(), Arc::new(PreciseClock::new()));
            let ledger = Ledger::new(1_000, Faults::default(), Timed::Critical);
            let state = Arc::new(RunState::new(load, queue, None, ledger).unwrap());

            let started = tokio::time::timeout(Duration::from_secs(60), state.start()).await;
            started.expect("the backlog never filled").unwrap();

            // The runtime has one thread, so no worker has run since `start` returned.
            assert_eq!(state.ledger.arrived(), 0);
            assert_eq!(state.counts().await.unwrap().open, backlog.unwrap_or(0));
        }
    }
}
