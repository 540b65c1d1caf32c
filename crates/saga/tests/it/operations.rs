//! Seeded histories of engines whose steps fail, whose processes stop and crash, and whose log has outages.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use clock::Clock;
use parking_lot::Mutex;
use saga::{
    Append, Backoff, Call, Capability, Engine, Error, ErrorKind, Head, History as SagaHistory, Lease,
    ListFilter, Memory, Result, Saga, SagaId, SagaLog, StepError, StepResult, Stored, no_undo, step,
};
use testkit::{
    Failed,
    operations::{
        DeadLetter, Fault, Guarantees, Histories, History, Item, Outcome, Process, Profile, Receipt,
        RequestError, Service, Time,
    },
};
use tokio::time::{Instant, timeout};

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

    Histories::new(profile, 30).run(async |history| Ok(Shop::new(history)))
}

/// Each item is a saga that reserves and then charges. The history decides how charging goes, and an undone
/// saga is its dead letter.
struct Shop {
    log: Memory,
    clock: PausedClock,
    guarantees: Guarantees,
    stock: Arc<Mutex<Stock>>,
    /// Sagas that were not seen to end.
    open: BTreeSet<usize>,
    undone: BTreeSet<usize>,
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
    fn new(history: &History) -> Self {
        let mut random = history.random();
        let first_pause = Duration::from_millis(random.of(&[50, 3_000]));
        let max_attempts = Some(random.of(&[1, 2, 4]));

        Self {
            log: Memory::new(),
            clock: PausedClock(Instant::now()),
            guarantees: Guarantees {
                max_attempts,
                first_pause,
                max_pause: first_pause * 3,
                ..Guarantees::default()
            },
            stock: Arc::default(),
            open: BTreeSet::new(),
            undone: BTreeSet::new(),
        }
    }

    /// `None` if the saga has not begun.
    async fn outcome(&self, id: usize) -> Option<&'static str> {
        let stored = self.log.load(&id.to_string().into()).await.unwrap()?;
        Some(SagaHistory::read(&stored, "memory").unwrap().outcome())
    }
}

impl Service for Shop {
    type Instance = Engine<usize, Services, Remote>;

    fn guarantees(&self) -> Guarantees {
        self.guarantees
    }

    async fn start(&mut self, process: Process) -> Result<Self::Instance, Failed> {
        let Guarantees {
            max_attempts,
            first_pause,
            max_pause,
            ..
        } = self.guarantees;

        let backoff = Backoff::times(max_attempts.unwrap())
            .first(first_pause)
            .max_delay(max_pause);
        let charge = step("charge", charge, no_undo)
            .retry(backoff)
            .timeout(Duration::from_secs(5));
        let saga = Saga::new([step("reserve", reserve, release), charge]);

        let log = Remote {
            log: self.log.clone(),
            process: process.clone(),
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
        .lease(Duration::from_secs(2))
        .drain(Duration::from_secs(600))
        .build()?;

        let watcher = engine.clone();
        tokio::spawn(async move { watcher.watch(Duration::from_secs(1)).await });
        Ok(engine)
    }

    async fn stop(&mut self, engine: Self::Instance) -> Result<(), Failed> {
        Ok(engine.close().await?)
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

    async fn dead_letters(&mut self) -> Vec<DeadLetter> {
        let mut letters = Vec::new();
        for id in self.open.clone() {
            match self.outcome(id).await {
                Some("completed") => {}
                Some("undone") => {
                    self.undone.insert(id);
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

async fn reserve(id: &mut usize, call: &Call<Services>) -> StepResult {
    call.process.hang_if_ended().await;
    call.stock.lock().reserved.insert(*id);
    Ok(())
}

async fn release(id: &mut usize, call: &Call<Services>) -> StepResult {
    call.process.hang_if_ended().await;
    call.stock.lock().released.insert(*id);
    Ok(())
}

async fn charge(id: &mut usize, call: &Call<Services>) -> StepResult {
    match call.process.handle(*id, Some(call.attempt())).await {
        Outcome::Done => Ok(()),
        _ => Err(StepError::Unknown("the bank does not answer".to_owned())),
    }
}

/// The clock of the runtime.
#[derive(Clone, Copy, Debug)]
struct PausedClock(Instant);

impl Clock for PausedClock {
    fn now(&self) -> clock::Time {
        clock::Time::ZERO + self.0.elapsed()
    }
}

/// The log behind the network of a process.
#[derive(Debug)]
struct Remote {
    log: Memory,
    process: Process,
}

impl Remote {
    async fn request<T>(&self, request: impl Future<Output = Result<T>>) -> Result<T> {
        self.process
            .request(request)
            .await
            .map_err(|failure| match failure {
                RequestError::Unavailable => {
                    Error::new(ErrorKind::Unavailable, "remote", "request", "no connection")
                }
                RequestError::Timeout => Error::new(ErrorKind::Timeout, "remote", "request", "no reply"),
            })?
    }
}

impl SagaLog for Remote {
    fn capability(&self) -> Capability {
        self.log.capability()
    }

    async fn begin(&self, saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Result<bool> {
        self.request(self.log.begin(saga, lease, record, at)).await
    }

    async fn append(&self, saga: &SagaId, append: Append<'_>) -> Result<bool> {
        self.request(self.log.append(saga, append)).await
    }

    async fn claim(&self, head: &Head, lease: &Lease) -> Result<Option<Stored>> {
        self.request(self.log.claim(head, lease)).await
    }

    async fn load(&self, saga: &SagaId) -> Result<Option<Stored>> {
        self.request(self.log.load(saga)).await
    }

    async fn list(&self, which: ListFilter, after: Option<&SagaId>, most: usize) -> Result<Vec<Head>> {
        self.request(self.log.list(which, after, most)).await
    }

    async fn cancel(&self, saga: &SagaId) -> Result<bool> {
        self.request(self.log.cancel(saga)).await
    }

    async fn forget(&self, before: u64, most: usize) -> Result<usize> {
        self.request(self.log.forget(before, most)).await
    }

    async fn health(&self) -> Result<()> {
        self.log.health().await
    }

    async fn close(&self) -> Result<()> {
        self.log.close().await
    }
}
