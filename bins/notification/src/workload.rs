//! The load test: sends notifications to random recipients, waits until all have ended, and checks the
//! counts. A notification becomes one *message* on each channel. The `Center` sends these to the `Ledger`,
//! which stands in for the providers and records what arrives.
//!
//! Two tasks run beside the measured operations. One lets some recipients opt out and in again. With
//! `--backlog`, another keeps the queue filled with normal notifications, which the critical ones have to
//! pass.

use std::{
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::ErrorKind;
use bench::{BoxError, Class, ClassKind, Invariant, Outcome, Rng, RunFacts, Workload, format::grouped};
use clock::{Clock, PreciseClock, Time};
use notification::{
    Backoff, Category, Center, Channel, Channels, Counts, Notification, Priority, Provider, Queue,
    RecipientId, Recipients, Schedule,
};
use tokio::{task::yield_now, time::sleep};

use crate::ledger::{Ledger, TOGGLING_RECIPIENTS};

/// A backlog is filled in small batches, since no other task can use the queue while it is changed.
pub(crate) const BACKLOG_BATCH: u64 = 128;

/// The index of the only category of notifications.
const CATEGORY: u8 = 0;

// The indexes of the classes of outcomes.
const ACCEPTED: u8 = 0;
const FAILED: u8 = 1;

/// One operation sends a batch of notifications.
pub(crate) struct NotifyWorkload(pub(crate) Arc<RunState>);

/// What the operations, the tasks beside them and the report share.
pub(crate) struct RunState {
    pub(crate) load: Load,
    pub(crate) ledger: Arc<Ledger>,
    queue: Arc<dyn Queue>,
    recipients: Arc<Recipients>,
    /// Started by the first worker.
    center: OnceLock<Center>,
    /// Ends the tasks that run beside the operations.
    is_over: AtomicBool,
    /// Held while a batch is added to the backlog, so that `finish` can wait for that batch.
    backlog_lock: tokio::sync::Mutex<()>,
    /// The number of opt-outs that `toggle_opt_outs` has completed.
    opt_outs: AtomicU64,
    /// The time of the first operation.
    started_at: OnceLock<Time>,
    /// Set by `verify`, for the report.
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

/// The state at the end of the run.
#[derive(Clone, Copy, Debug)]
pub(crate) struct FinalState {
    pub(crate) counts: Counts,
    /// From the first operation to the last message.
    pub(crate) elapsed: Duration,
}

impl FinalState {
    /// The messages that were sent, over all channels.
    pub(crate) fn sent(&self) -> u64 {
        self.counts.sent.iter().sum()
    }

    /// The messages that were not sent though nothing failed, as after an opt-out.
    pub(crate) fn dropped(&self) -> u64 {
        self.counts.dropped.iter().flatten().sum()
    }

    /// The messages that were given up, including those that the queue no longer stores.
    pub(crate) const fn dead_letters(&self) -> u64 {
        self.counts.dead + self.counts.forgotten
    }
}

impl Load {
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
    pub(crate) fn new(load: Load, queue: Arc<dyn Queue>, ledger: Ledger) -> backends::Result<Self> {
        Ok(Self {
            load,
            ledger: Arc::new(ledger),
            queue,
            recipients: Arc::new(Recipients::new([Category::new("news")])?),
            center: OnceLock::new(),
            is_over: AtomicBool::new(false),
            backlog_lock: tokio::sync::Mutex::default(),
            opt_outs: AtomicU64::new(0),
            started_at: OnceLock::new(),
            end: OnceLock::new(),
        })
    }

    /// Starts the center, on the runtime of the run, and the tasks that make load beside it.
    async fn start(self: &Arc<Self>) -> Result<(), BoxError> {
        let mut builder = Center::builder(Arc::clone(&self.recipients))
            .queue(Arc::clone(&self.queue))
            .clock(Arc::new(PreciseClock::new()))
            .timeout(Duration::from_millis(200))
            .backoff(Backoff {
                unit: Duration::from_millis(10),
                most: Duration::from_secs(10),
            });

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

        if let Some(backlog) = self.load.backlog {
            self.fill_backlog(backlog).await?;
            binkit::spawn(Arc::clone(self).keep_backlog_filled(backlog));
        }

        Ok(())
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
        let Some(center) = self.center.get() else {
            return Ok(());
        };

        loop {
            let _filling = self.backlog_lock.lock().await;
            let in_progress = self.queue.counts().await?.open;
            if in_progress >= backlog || self.is_over.load(Ordering::Relaxed) {
                return Ok(());
            }

            // The backlog goes to recipients who never opt out.
            let notifications: Vec<Notification> = (in_progress..in_progress + BACKLOG_BATCH)
                .map(|number| TOGGLING_RECIPIENTS as u64 + number % self.load.people)
                .map(|to| Notification::new(RecipientId(to as u32)))
                .collect();
            center.send_all(&notifications).await?;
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

    /// Stops the tasks beside the operations, and waits until nothing is in progress, unless the run was
    /// `interrupted`.
    async fn finish(&self, interrupted: bool) -> FinalState {
        const POLL_INTERVAL: Duration = Duration::from_millis(1);

        self.is_over.store(true, Ordering::Relaxed);
        // Wait for a batch of the backlog that is being added. No other follows, since `is_over` is set.
        drop(self.backlog_lock.lock().await);

        // `open` counts the notifications in progress. A queue that fails gives zero counts, which end the
        // wait and do not match the messages that have arrived.
        let mut counts = self.queue.counts().await.unwrap_or_default();
        while counts.open > 0 && !interrupted {
            sleep(POLL_INTERVAL).await;
            counts = self.queue.counts().await.unwrap_or_default();
        }

        let now = PreciseClock::new().now();
        FinalState {
            counts,
            elapsed: now.since(self.started_at.get().copied().unwrap_or(now)),
        }
    }
}

impl Workload for NotifyWorkload {
    type Worker = ();
    /// The seed from which the recipients are chosen.
    type Input = u64;
    type Output = Result<(), backends::Error>;

    fn classes(&self) -> &'static [Class] {
        &[
            Class {
                name: "accepted",
                kind: ClassKind::Success,
            },
            Class {
                name: "failed",
                kind: ClassKind::Error,
            },
        ]
    }

    fn unit(&self) -> bench::Unit {
        bench::Unit::new("notifications").in_batches_of(self.0.load.batch)
    }

    async fn worker(&self, id: usize) -> Result<(), BoxError> {
        // All workers share one center, which the first one starts.
        if id == 0 { self.0.start().await } else { Ok(()) }
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    async fn op(&self, (): &mut (), seed: &u64) -> Result<(), backends::Error> {
        /// The first reminder is due after this time, when all have been accepted.
        const LEAD_TIME: Duration = Duration::from_secs(2);

        let state = &*self.0;
        let Some(center) = state.center.get() else {
            return Ok(());
        };

        let started_at = *state.started_at.get_or_init(|| center.clock().now());
        let due = state.load.reminders.then(|| started_at + LEAD_TIME);
        let mut rng = Rng::new(*seed, 0);
        let notifications: Vec<Notification> = (0..state.load.batch)
            .map(|_| state.load.random_notification(&mut rng, due))
            .collect();

        // While the queue is full, `room` waits for free capacity.
        loop {
            match center.send_all(&notifications).await {
                Err(error) if error.kind() == ErrorKind::Overloaded => center.queue().room().await,
                sent => return sent.map(|_| ()),
            }
        }
    }

    fn settle(&self, (): &mut (), _: u64, sent: Self::Output) -> Outcome {
        match sent {
            Ok(()) => Outcome::Class(ACCEPTED),
            Err(error) => Outcome::Error(FAILED, error.to_string().into()),
        }
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        let state = &*self.0;
        let end = binkit::wait(state.finish(run.interrupted));
        let end = state.end.get_or_init(|| end);

        let after_opt_out = state.ledger.after_opt_out.load(Ordering::Relaxed);
        let unmarked_repeats = state.ledger.unmarked_repeats.load(Ordering::Relaxed);

        let mut invariants = vec![
            Invariant {
                name: "no message was sent after an opt-out".to_owned(),
                held: after_opt_out == 0,
                detail: format!(
                    "{} messages after {} opt-outs",
                    grouped(after_opt_out),
                    grouped(state.opt_outs.load(Ordering::Relaxed))
                ),
            },
            Invariant {
                name: "each repeated message was marked as such".to_owned(),
                held: unmarked_repeats == 0,
                detail: format!("{} were not", grouped(unmarked_repeats)),
            },
        ];

        if !run.interrupted {
            invariants.push(counts_add_up(end, state.ledger.arrived()));
        }

        invariants
    }
}

/// Checks that each message has ended in one way, and that the ledger agrees with the queue.
fn counts_add_up(end: &FinalState, arrived: u64) -> Invariant {
    let expected = end.counts.accepted * Channel::ALL.len() as u64;
    let sent = end.sent();
    let dropped = end.dropped();
    let dead = end.dead_letters();
    let ended = sent + dropped + dead;

    Invariant {
        name: "accepted x channels = sent + not wanted + dead letters".to_owned(),
        // A message may have arrived with an unknown outcome, and have been dropped or given up later.
        held: expected == ended && (sent..=ended).contains(&arrived),
        detail: format!(
            "{} = {} + {} + {}, and {} arrived",
            grouped(expected),
            grouped(sent),
            grouped(dropped),
            grouped(dead),
            grouped(arrived)
        ),
    }
}
