//! Seeded histories of engines whose steps fail, whose processes stop and crash, and whose log has outages.

use std::{collections::BTreeSet, future::pending, sync::Arc, time::Duration};

use backends::__private::health::PERIOD;
use clock::Clock;
use parking_lot::Mutex;
use saga::{
    Backoff, Call, Engine, HandlerError, HandlerResult, History as SagaHistory, ListFilter, ManualClock,
    Saga, SagaLog, Step, TokioClock,
};
use testkit::{
    Failed,
    operations::{
        DeadLetter, Disruption, Fault, Guarantees, HANDLER_FAILURE, Histories, History, Item, Limits,
        Observation, Outcome, Process, Profile, Receipt, Service, Steady, Time,
    },
};
use tokio::{runtime::Handle, time::timeout};

mod remote;

use remote::{Remote, Server};

#[test]
fn stops_kills_and_outages_leave_each_saga_completed_or_undone() -> Result<(), Failed> {
    let profile = Profile {
        appends_need_process: true,
        // Longer than a lease.
        max_latency: Duration::from_secs(3),
        hangs: true,
        faults: vec![Fault::LostReplies, Fault::Restart],
        ..Profile::new(Time::Paused)
    };

    Histories::new(profile, 30).run(async |history| Ok(Shop::new(history, Duration::from_secs(2))))
}

testkit::steady_tests!(keeps_going);

fn keeps_going(disruption: Disruption) -> Result<(), Failed> {
    let tick = Duration::from_secs(20);
    Histories::steady(Profile::new(Time::Paused), Steady::new(disruption, tick))
        .run(async |history| Ok(Shop::new(history, tick / 2)))
}

#[test]
fn a_month_of_sagas_stays_within_bounds() -> Result<(), Failed> {
    let month = Steady::month();
    let profile = Profile {
        steady: Some(month),
        ..Profile::new(Time::Paused)
    };
    Histories::new(profile, 1).run(async |history| Ok(Shop::new(history, month.tick)))
}

/// Each item is a saga that reserves and then charges. The history decides how charging goes, and an undone
/// or parked saga is its dead letter. The new release has another name for the reservation.
struct Shop {
    log: Server,
    /// The other times of the engines are multiples of it.
    lease: Duration,
    disruption: Option<Disruption>,
    /// Whether the new release says so. If not, it parks the sagas that it cannot undo.
    declares_rename: bool,
    clock: TokioClock,
    running_processes: usize,
    /// The sagas of killed processes. Their tasks hang in the runtime that all processes share.
    killed_tasks: u64,
    guarantees: Guarantees,
    stock: Arc<Mutex<Stock>>,
    /// Sagas that were not seen to end.
    open: BTreeSet<usize>,
    undone: BTreeSet<usize>,
    /// Sagas that wait for an operator.
    parked: u64,
}

#[derive(Default)]
struct Stock {
    reserved: BTreeSet<usize>,
    released: BTreeSet<usize>,
}

struct Services {
    process: Process,
    stock: Arc<Mutex<Stock>>,
}

impl Shop {
    fn new(history: &History, lease: Duration) -> Self {
        let mut random = history.random();
        let first_pause = Duration::from_millis(random.of(&[50, 3_000]));
        // With one attempt, no saga would be in flight when a release comes.
        let max_attempts = Some(if history.disruption().is_some() {
            4
        } else {
            random.of(&[1, 2, 4])
        });

        Self {
            log: Server::new(history),
            lease,
            disruption: history.disruption(),
            declares_rename: history.seed().is_multiple_of(2),
            clock: TokioClock::starting_at(saga::Time::ZERO),
            running_processes: 0,
            killed_tasks: 0,
            guarantees: Guarantees {
                max_attempts,
                first_pause,
                max_pause: first_pause * 3,
                ..Guarantees::default()
            },
            stock: Arc::default(),
            open: BTreeSet::new(),
            undone: BTreeSet::new(),
            parked: 0,
        }
    }

    /// A deployment in which each of six engines takes over the unfinished sagas, and is closed before their
    /// calls return. The model does not see these calls, but it would find a saga that they have parked.
    async fn roll_out(&self) -> Result<(), Failed> {
        async fn slow(_: &mut usize, _: &Call) -> HandlerResult {
            pending().await
        }

        for _ in 0..6 {
            let saga = Saga::new([Step::new("reserve", slow).undo(slow), Step::new("charge", slow)]);
            // Its clock stands still, so its leases end although its tasks go on.
            let engine = Engine::builder(saga, (), self.log.current())
                .clock(ManualClock::at(self.clock.now()))
                .lease(self.lease)
                .drain(Duration::ZERO)
                .manual_recovery()
                .build()?;

            let _ = timeout(Duration::from_millis(10), engine.take_over()).await;
            let _ = engine.close().await;
        }

        Ok(())
    }

    /// `None` if the saga has not begun.
    async fn outcome(&self, id: usize) -> Option<&'static str> {
        let stored = self.log.current().load(&id.to_string().into()).await.unwrap()?;
        Some(SagaHistory::read(&stored, "memory").unwrap().outcome())
    }
}

impl Service for Shop {
    type Instance = Engine<usize, Services, Remote>;

    fn guarantees(&self) -> Guarantees {
        self.guarantees
    }

    async fn start(&mut self, process: Process) -> Result<Self::Instance, Failed> {
        if self.running_processes == 0 && self.disruption.is_none() {
            self.roll_out().await?;
        }
        self.running_processes += 1;

        let Guarantees {
            max_attempts,
            first_pause,
            max_pause,
            ..
        } = self.guarantees;

        let backoff = Backoff::times(max_attempts.unwrap())
            .first(first_pause)
            .max_delay(with_jitter(max_pause));
        let charge = Step::new("charge", charge)
            .retry(backoff)
            .timeout(Duration::from_secs(5));
        let first_name = if process.is_new_release() {
            "hold"
        } else {
            "reserve"
        };
        let mut saga = Saga::new([Step::new(first_name, reserve).undo(release), charge]);
        if process.is_new_release() && self.declares_rename {
            saga = saga.renamed("reserve", "hold");
        }

        let log = self.log.connect(&process);
        // Only histories of steady traffic look at ended sagas in time.
        let retention = if self.disruption.is_some() {
            self.lease * 4
        } else {
            Duration::from_hours(7 * 24)
        };

        let engine = Engine::builder(
            saga,
            Services {
                process,
                stock: Arc::clone(&self.stock),
            },
            log,
        )
        .clock(self.clock)
        .lease(self.lease)
        .park_after(self.lease)
        .retention(retention)
        .drain(Duration::from_secs(600))
        .build()?;

        let watcher = engine.clone();
        let interval = self.lease / 2;
        tokio::spawn(async move { watcher.watch(interval).await });
        Ok(engine)
    }

    async fn stop(&mut self, engine: Self::Instance) -> Result<(), Failed> {
        self.running_processes -= 1;
        Ok(engine.close().await?)
    }

    async fn kill(&mut self, engine: Self::Instance) {
        self.running_processes -= 1;
        self.killed_tasks += engine.running();
    }

    async fn append(&mut self, engine: Option<&Self::Instance>, items: &[Item]) -> Vec<Receipt> {
        let mut receipts = Vec::new();
        for item in items {
            // The saga goes on after its caller has given up.
            let _ = timeout(
                Duration::from_millis(8),
                engine.unwrap().execute(item.id.to_string(), item.id),
            )
            .await;

            self.open.insert(item.id);

            receipts.push(if self.outcome(item.id).await.is_some() {
                Receipt::Accepted
            } else {
                Receipt::Ambiguous
            });
        }

        receipts
    }

    fn limits(&self) -> Limits {
        Limits {
            // A lease, the time that is left to other releases, an interval of `watch`, and the retries.
            progress: self.lease * 4 + Duration::from_secs(30),
            // The attempt that completes the period may come a pause after its end.
            alarm: PERIOD + with_jitter(self.guarantees.max_pause),
            clean_up: self.lease * 6,
            // The tasks of the engines themselves.
            spare: self.parked + 8,
            ..Limits::default()
        }
    }

    async fn observe(&mut self, engine: &Self::Instance) -> Result<Observation, Failed> {
        let tasks = Handle::current().metrics().num_alive_tasks() as u64;
        let tasks = tasks.saturating_sub(self.killed_tasks);

        Ok(Observation {
            stored: self
                .log
                .current()
                .list(ListFilter::All, None, 1 << 16)
                .await?
                .len() as u64,
            in_memory: engine.running().max(tasks),
            health: engine.health().await.map_err(|error| error.to_string()),
        })
    }

    fn back_up(&mut self) {
        self.log.back_up();
    }

    fn restore(&mut self) -> Result<(), Failed> {
        self.log.restore()
    }

    async fn dead_letters(&mut self) -> Vec<DeadLetter> {
        let mut letters = Vec::new();
        for id in self.open.clone() {
            match self.outcome(id).await {
                Some("completed") => {}
                Some("undone") => {
                    self.undone.insert(id);
                    letters.push(DeadLetter { id, attempts: None });
                }
                Some("parked") if self.disruption == Some(Disruption::Release) && !self.declares_rename => {
                    self.parked += 1;
                    letters.push(DeadLetter { id, attempts: None });
                }
                _ => continue,
            }

            self.open.remove(&id);
        }

        letters
    }

    async fn check_idle(&mut self, engine: &Self::Instance) -> Result<(), Failed> {
        for &id in &self.open {
            if let Some(outcome) = self.outcome(id).await {
                return Err(format!("saga {id} is {outcome}").into());
            }
        }

        if engine.running() == 0 {
            Ok(())
        } else {
            Err("the engine counts sagas in progress".into())
        }
    }

    async fn finish(&mut self) -> Result<(), Failed> {
        let stock = self.stock.lock();
        assert_eq!(
            stock.released, self.undone,
            "exactly the undone sagas release their reservation"
        );
        assert!(stock.released.is_subset(&stock.reserved));
        Ok(())
    }
}

/// The longest that jitter makes a pause of at least `pause`.
fn with_jitter(pause: Duration) -> Duration {
    pause * 5 / 4
}

async fn reserve(id: &mut usize, call: &Call<Services>) -> HandlerResult {
    call.process.hang_if_ended().await;
    call.stock.lock().reserved.insert(*id);
    Ok(())
}

async fn release(id: &mut usize, call: &Call<Services>) -> HandlerResult {
    call.process.hang_if_ended().await;
    call.stock.lock().released.insert(*id);
    Ok(())
}

async fn charge(id: &mut usize, call: &Call<Services>) -> HandlerResult {
    match call.process.handle(*id, Some(call.attempt())).await {
        Outcome::Done => Ok(()),
        _ => Err(HandlerError::transient(HANDLER_FAILURE)),
    }
}
