//! Sends notifications to random recipients, and waits until all have ended.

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
    Backoff, Center, Channel, Channels, Counts, Moment, Notice, People, Person, Priority, Provider, Queue,
};
use tokio::{task::yield_now, time::sleep};

use crate::ledger::{Ledger, RESTLESS};

pub(crate) struct NotifyWorkload(pub(crate) Arc<RunState>);

pub(crate) struct RunState {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) queue: Arc<dyn Queue>,
    pub(crate) people: Arc<People>,
    pub(crate) load: Load,
    pub(crate) center: OnceLock<Center>,
    /// Ends the tasks that make load beside the operations.
    pub(crate) is_over: AtomicBool,
    /// Held while the backlog is filled.
    pub(crate) filling: tokio::sync::Mutex<()>,
    pub(crate) flips: AtomicU64,
    pub(crate) began: OnceLock<Time>,
    pub(crate) end: OnceLock<FinalState>,
}

/// What the run sends.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Load {
    pub(crate) people: u64,
    pub(crate) batch: usize,
    /// The number of NORMAL notifications that always wait, while the operations send CRITICAL ones.
    pub(crate) backlog: Option<u64>,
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
    fn notice(&self, rng: &mut Rng, due: Option<Time>) -> Notice {
        // One in a hundred goes to a recipient who may be opting out right now.
        let restless = rng.below(100) == 0;
        let to = if restless {
            rng.below(RESTLESS as u64)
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

        let notice = Notice::new(Person(to as u32)).priority(priority);
        match due {
            Some(due) => notice.at(Moment::at(due + Duration::from_nanos(rng.below(1_000_000_000)))),
            None => notice,
        }
    }
}

impl RunState {
    /// Starts the center, on the runtime of the run, and the tasks that make load beside it.
    async fn start(self: &Arc<Self>) -> Result<(), BoxError> {
        let mut builder = Center::builder(Arc::clone(&self.people))
            .queue(Arc::clone(&self.queue))
            .clock(Arc::new(PreciseClock::new()))
            .patience(Duration::from_millis(200))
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

        binkit::spawn(Arc::clone(self).flip());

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

            let person = |place| Person((RESTLESS as u64 + (open + place) % self.load.people) as u32);
            let notices: Vec<Notice> = (0..BATCH).map(|place| Notice::new(person(place))).collect();
            center.send_all(&notices).await?;
            yield_now().await;
        }
    }

    /// Lets some people opt out and in again.
    async fn flip(self: Arc<Self>) {
        for who in (0..RESTLESS).cycle() {
            let person = Person(who as u32);
            let has_left = &self.ledger.has_left[who];
            let choices = self.people.choices();

            if self.is_over.load(Ordering::Relaxed)
                || choices.opt_out(person, 0, Channels::ALL).await.is_err()
            {
                return;
            }

            has_left.store(true, Ordering::SeqCst);
            yield_now().await;
            has_left.store(false, Ordering::SeqCst);

            if choices.opt_in(person, 0, Channels::ALL).is_err() {
                return;
            }

            self.flips.fetch_add(1, Ordering::Relaxed);
            yield_now().await;
        }
    }

    /// Waits until nothing is in progress.
    async fn end(&self, interrupted: bool) -> FinalState {
        const STEP: Duration = Duration::from_millis(1);

        self.is_over.store(true, Ordering::Relaxed);
        // The task that fills the backlog has ended once this lock is free.
        drop(self.filling.lock().await);

        let mut counts = self.queue.counts().await.unwrap_or_default();
        while counts.open > 0 && !interrupted {
            sleep(STEP).await;
            counts = self.queue.counts().await.unwrap_or_default();
        }

        let now = PreciseClock::new().now();
        FinalState {
            counts,
            took: now.since(self.began.get().copied().unwrap_or(now)),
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

    async fn worker(&self, id: usize) -> Result<(), BoxError> {
        if id == 0 { self.0.start().await } else { Ok(()) }
    }

    fn input(&self, _index: u64, rng: &mut Rng) -> u64 {
        rng.next_u64()
    }

    async fn op(&self, (): &mut (), seed: &u64) -> Result<(), backends::Error> {
        /// The first reminder is due after this time, when all have been accepted.
        const LEAD: Duration = Duration::from_secs(2);

        let shared = &*self.0;
        let Some(center) = shared.center.get() else {
            return Ok(());
        };

        let began = *shared.began.get_or_init(|| center.clock().now());
        let due = shared.load.reminders.then(|| began + LEAD);
        let mut rng = Rng::new(*seed, 0);
        let notices: Vec<Notice> = (0..shared.load.batch)
            .map(|_| shared.load.notice(&mut rng, due))
            .collect();

        loop {
            match center.send_all(&notices).await {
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
        let [unwanted, unmarked] =
            [&ledger.unwanted, &ledger.unmarked].map(|count| count.load(Ordering::Relaxed));
        let sent = counts.sent.iter().sum::<u64>();

        let dropped = counts.dropped.iter().flatten().sum::<u64>();
        let dead = counts.dead + counts.forgotten;
        let arrived = ledger.arrived();

        let mut invariants = vec![
            Invariant {
                name: "no message was sent after an opt-out".to_owned(),
                held: unwanted == 0,
                detail: format!(
                    "{} messages after {} opt-outs",
                    grouped(unwanted),
                    grouped(shared.flips.load(Ordering::Relaxed))
                ),
            },
            Invariant {
                name: "each repeated message was marked as such".to_owned(),
                held: unmarked == 0,
                detail: format!("{} were not", grouped(unmarked)),
            },
        ];

        if !run.interrupted {
            let asked = counts.accepted * Channel::ALL.len() as u64;
            invariants.push(Invariant {
                name: "accepted x channels = sent + not wanted + dead letters".to_owned(),
                // A message may have arrived with an unknown outcome, and become a dead letter later.
                held: asked == sent + dropped + dead && (sent..=sent + dead + dropped).contains(&arrived),
                detail: format!(
                    "{} = {} + {} + {}, and {} arrived",
                    grouped(asked),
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
