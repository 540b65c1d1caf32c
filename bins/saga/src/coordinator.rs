//! The coordinator that runs the sagas. It crashes after a number of writes: its log refuses further ones,
//! and the next coordinator takes over.

use std::sync::{
    Arc,
    atomic::{AtomicU64, Ordering},
};

use parking_lot::Mutex;
use saga::{
    Append, Capability, Ended, Engine, Error, ErrorKind, Head, Lease, Recovered, Result, SagaId, SagaLog,
    Stored, Which,
};
use tokio::task::JoinSet;

use crate::{
    order::{Order, Shop, saga},
    shop::Books,
};

/// The most attempts to finish the sagas that are left at the end of a run.
const LAST_ROUNDS: usize = 10;

type Process<L> = Engine<Order, Shop, LimitedLog<L>>;

pub(crate) struct Coordinator<L> {
    books: Arc<Books>,
    log: L,
    /// The number of writes after which a coordinator crashes.
    life: Option<u64>,
    now: Mutex<RunningCoordinator<L>>,
    takeovers: Mutex<JoinSet<Result<Recovered>>>,
}

struct RunningCoordinator<L> {
    engine: Process<L>,
    /// The number of coordinators before this one.
    number: u64,
}

impl<L: SagaLog + Clone> Coordinator<L> {
    pub(crate) fn new(books: Arc<Books>, log: L, life: Option<u64>) -> Result<Self> {
        let engine = process(&books, &log, life)?;
        let now = Mutex::new(RunningCoordinator { engine, number: 0 });

        Ok(Self {
            books,
            log,
            life,
            now,
            takeovers: Mutex::default(),
        })
    }

    /// Runs a saga. `None` if its coordinator has crashed, and the next one finishes it.
    pub(crate) async fn execute(&self, id: SagaId, order: Order) -> Result<Option<Ended<Order>>> {
        let (engine, number) = {
            let now = self.now.lock();
            (now.engine.clone(), now.number)
        };

        match engine.execute(id, order).await {
            Err(error) if error.kind() == ErrorKind::Closed && engine.log().is_dead() => {
                self.replace(number)?;
                Ok(None)
            }
            ended => ended.map(Some),
        }
    }

    /// Lets another coordinator take over, once for each crash.
    fn replace(&self, number: u64) -> Result<()> {
        let mut now = self.now.lock();
        if now.number == number {
            let engine = process(&self.books, &self.log, self.life)?;
            let next = engine.clone();
            self.takeovers.lock().spawn(async move { next.take_over().await });
            *now = RunningCoordinator {
                engine,
                number: number + 1,
            };
        }

        Ok(())
    }

    /// The number of crashes.
    pub(crate) fn deaths(&self) -> u64 {
        self.now.lock().number
    }

    pub(crate) const fn log(&self) -> &L {
        &self.log
    }

    pub(crate) fn books(&self) -> &Books {
        &self.books
    }

    /// Finishes all sagas that are unfinished, with a coordinator that does not crash.
    pub(crate) async fn finish(&self) -> Result<Recovered> {
        let mut takeovers = std::mem::take(&mut *self.takeovers.lock());
        let mut total = Recovered::default();
        while let Some(taken) = takeovers.join_next().await {
            // A coordinator that crashed while it took over has no result.
            total += taken.ok().and_then(Result::ok).unwrap_or_default();
        }

        // A busy server answers some requests too late. A coordinator does not take over its own sagas, so
        // each round has a new one.
        for _ in 0..LAST_ROUNDS {
            let round = process(&self.books, &self.log, None)?.take_over().await?;
            total += round;
            if round.failed + round.taken == 0 {
                break;
            }
        }

        Ok(total)
    }
}

fn process<L: SagaLog + Clone>(books: &Arc<Books>, log: &L, life: Option<u64>) -> Result<Process<L>> {
    let shop = Shop {
        books: Arc::clone(books),
        log: Arc::new(log.clone()),
    };
    let mortal = LimitedLog {
        log: log.clone(),
        left: life.map(AtomicU64::new),
    };

    Engine::builder(saga(), shop, mortal).most(u64::MAX).build()
}

/// A log that accepts a limited number of writes.
#[derive(Debug)]
pub(crate) struct LimitedLog<L> {
    log: L,
    left: Option<AtomicU64>,
}

impl<L> LimitedLog<L> {
    fn is_dead(&self) -> bool {
        self.left
            .as_ref()
            .is_some_and(|left| left.load(Ordering::Relaxed) == 0)
    }

    fn write(&self) -> Result<()> {
        let Some(left) = &self.left else { return Ok(()) };
        let lives = left.fetch_update(Ordering::Relaxed, Ordering::Relaxed, |left| left.checked_sub(1));
        lives
            .map(|_| ())
            .map_err(|_| Error::new(ErrorKind::Closed, "saga", "write", "the coordinator has died"))
    }
}

impl<L: SagaLog> SagaLog for LimitedLog<L> {
    fn capability(&self) -> Capability {
        self.log.capability()
    }

    async fn begin(&self, saga: &SagaId, lease: &Lease, record: &[u8], at: u64) -> Result<bool> {
        self.write()?;
        self.log.begin(saga, lease, record, at).await
    }

    async fn append(&self, saga: &SagaId, append: Append<'_>) -> Result<bool> {
        self.write()?;
        self.log.append(saga, append).await
    }

    async fn claim(&self, head: &Head, lease: &Lease) -> Result<Option<Stored>> {
        self.write()?;
        self.log.claim(head, lease).await
    }

    async fn load(&self, saga: &SagaId) -> Result<Option<Stored>> {
        self.log.load(saga).await
    }

    async fn list(&self, which: Which, after: Option<&SagaId>, most: usize) -> Result<Vec<Head>> {
        self.log.list(which, after, most).await
    }

    async fn cancel(&self, saga: &SagaId) -> Result<bool> {
        self.log.cancel(saga).await
    }

    async fn forget(&self, before: u64, most: usize) -> Result<usize> {
        self.log.forget(before, most).await
    }

    async fn health(&self) -> Result<()> {
        self.log.health().await
    }

    async fn close(&self) -> Result<()> {
        self.log.close().await
    }
}
