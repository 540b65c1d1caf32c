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
    Backoff, Center, Channel, Channels, Counts, Notification, Priority, Provider, Queue, RecipientId,
    Recipients, Schedule,
};
use tokio::{task::yield_now, time::sleep};

use crate::ledger::{Ledger, TOGGLING_RECIPIENTS};

pub(crate) struct NotifyWorkload(pub(crate) Arc<RunState>);

pub(crate) struct RunState {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) queue: Arc<dyn Queue>,
    pub(crate) people: Arc<Recipients>,
    pub(crate) load: Load,
    pub(crate) center: OnceLock<Center>,
    /// Ends the tasks that make load beside the operations.
    pub(crate) is_over: AtomicBool,
    /// Held while the backlog is filled.
    pub(crate) filling: tokio::sync::Mutex<()>,
    pub(crate) opt_outs: AtomicU64,
    pub(crate) started_at: OnceLock<Time>,
    pub(crate) end: OnceLock<FinalState>,
}

/// What the run sends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) people: u64,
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
    pub(crate) took: Duration,
}

impl Load {
    /// A random notification. With `due`, it is scheduled for a time within the second after that.
    fn notification(&self, rng: &mut Rng, due: Option<Time>) -> Notification {
        // One in a hundred goes to a recipient who may be opting out right now.
        let is_toggling = rng.below(100) == 0;
        let to = if is_toggling {
            rng.below(TOGGLING_RECIPIENTS as u64)
        } else {
            rng.below(self.people)
        };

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
    /// Starts the center, on the runtime of the run, and the tasks that make load beside it.
    async fn start(self: &Arc<Self>) -> Result<(), BoxError> {
        let mut builder = Center::builder(Arc::clone(&self.people))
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
        if self.center.set(center).is_err() {
            return Ok(());
        }

        binkit::spawn(Arc::clone(self).toggle_opt_outs());

        if let Some(backlog) = self.load.backlog {
            self.fill(backlog).await?;
            let shared = Arc::clone(self);

            binkit::spawn(async move {
                while !shared.is_over.load(Ordering::Relaxed) && shared.fill(backlog).await.is_ok() {
                    yield_now().await;
                }
            });
        }

        Ok(())
    }

    /// Adds NORMAL notifications until `backlog` are in progress.
    async fn fill(&self, backlog: u64) -> Result<(), backends::Error> {
        /// Small batches, since no other task can use the queue while it is changed.
        const BATCH: u64 = 128;

        let Some(center) = self.center.get() else {
            return Ok(());
        };

        loop {
            let _turn = self.filling.lock().await;
            let open = self.queue.counts().await?.open;
            if open >= backlog || self.is_over.load(Ordering::Relaxed) {
                return Ok(());
            }

            let person =
                |index| RecipientId((TOGGLING_RECIPIENTS as u64 + (open + index) % self.load.people) as u32);
            let notifications: Vec<Notification> =
                (0..BATCH).map(|index| Notification::new(person(index))).collect();
            center.send_all(&notifications).await?;
            yield_now().await;
        }
    }

    /// Lets some recipients opt out and in again.
    async fn toggle_opt_outs(self: Arc<Self>) {
        for recipient in (0..TOGGLING_RECIPIENTS).cycle() {
            let person = RecipientId(recipient as u32);
            let is_opted_out = &self.ledger.is_opted_out[recipient];
            let preferences = self.people.preferences();

            if self.is_over.load(Ordering::Relaxed)
                || preferences.opt_out(person, 0, Channels::ALL).await.is_err()
            {
                return;
            }

            // The flag is set only between the confirmed opt-out and the opt-in, when nothing may arrive.
            is_opted_out.store(true, Ordering::SeqCst);
            yield_now().await;
            is_opted_out.store(false, Ordering::SeqCst);

            if preferences.opt_in(person, 0, Channels::ALL).is_err() {
                return;
            }

            self.opt_outs.fetch_add(1, Ordering::Relaxed);
            yield_now().await;
        }
    }

    /// Waits until nothing is in progress.
    async fn end(&self, interrupted: bool) -> FinalState {
        const POLL_INTERVAL: Duration = Duration::from_millis(1);

        self.is_over.store(true, Ordering::Relaxed);
        // Wait for a batch of the backlog that is being added. No other follows, since `is_over` is set.
        drop(self.filling.lock().await);

        let mut counts = self.queue.counts().await.unwrap_or_default();
        while counts.open > 0 && !interrupted {
            sleep(POLL_INTERVAL).await;
            counts = self.queue.counts().await.unwrap_or_default();
        }

        let now = PreciseClock::new().now();
        FinalState {
            counts,
            took: now.since(self.started_at.get().copied().unwrap_or(now)),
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
        if id == 0 { self.0.start().await } else { Ok(()) }
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    async fn op(&self, (): &mut (), seed: &u64) -> Result<(), backends::Error> {
        /// The first reminder is due after this time, when all have been accepted.
        const LEAD_TIME: Duration = Duration::from_secs(2);

        let shared = &*self.0;
        let Some(center) = shared.center.get() else {
            return Ok(());
        };

        let started_at = *shared.started_at.get_or_init(|| center.clock().now());
        let due = shared.load.reminders.then(|| started_at + LEAD_TIME);
        let mut rng = Rng::new(*seed, 0);
        let notifications: Vec<Notification> = (0..shared.load.batch)
            .map(|_| shared.load.notification(&mut rng, due))
            .collect();

        loop {
            match center.send_all(&notifications).await {
                Err(error) if error.kind() == ErrorKind::Overloaded => center.queue().room().await,
                sent => return sent.map(|_| ()),
            }
        }
    }

    fn settle(&self, (): &mut (), _: u64, sent: Self::Output) -> Outcome {
        match sent {
            Ok(()) => Outcome::Class(0),
            Err(error) => Outcome::Error(1, error.to_string().into()),
        }
    }

    fn verify(&self, run: &RunFacts) -> Vec<Invariant> {
        let shared = &*self.0;
        let end = binkit::wait(shared.end(run.interrupted));
        let end = shared.end.get_or_init(|| end);
        let counts = &end.counts;
        let ledger = &shared.ledger;
        let [after_opt_out, unmarked_repeats] =
            [&ledger.after_opt_out, &ledger.unmarked_repeats].map(|count| count.load(Ordering::Relaxed));
        let sent = counts.sent.iter().sum::<u64>();

        let dropped = counts.dropped.iter().flatten().sum::<u64>();
        let dead = counts.dead + counts.forgotten;
        let arrived = ledger.arrived();

        let mut invariants = vec![
            Invariant {
                name: "no message was sent after an opt-out".to_owned(),
                held: after_opt_out == 0,
                detail: format!(
                    "{} messages after {} opt-outs",
                    grouped(after_opt_out),
                    grouped(shared.opt_outs.load(Ordering::Relaxed))
                ),
            },
            Invariant {
                name: "each repeated message was marked as such".to_owned(),
                held: unmarked_repeats == 0,
                detail: format!("{} were not", grouped(unmarked_repeats)),
            },
        ];

        if !run.interrupted {
            let expected = counts.accepted * Channel::ALL.len() as u64;
            invariants.push(Invariant {
                name: "accepted x channels = sent + not wanted + dead letters".to_owned(),
                // A message may have arrived with an unknown outcome, and become a dead letter later.
                held: expected == sent + dropped + dead && (sent..=sent + dead + dropped).contains(&arrived),
                detail: format!(
                    "{} = {} + {} + {}, and {} arrived",
                    grouped(expected),
                    grouped(sent),
                    grouped(dropped),
                    grouped(dead),
                    grouped(arrived)
                ),
            });
        }

        invariants
    }
}
