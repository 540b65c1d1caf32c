//! Finishes the sagas that other processes left unfinished.
#![expect(clippy::manual_async_fn, reason = "as in engine.rs")]

use std::{ops::AddAssign, sync::Arc, time::Duration};

use backends::{Error, ErrorKind, Result};
use tokio::{
    sync::{OwnedSemaphorePermit, Semaphore},
    task::JoinSet,
};

use super::{
    Engine, Inner, Value,
    drive::{SagaRun, UnfinishedSaga},
    micros,
    owned_saga::{OwnedSaga, with_retries},
    skewed_leases::SkewedLeases,
};
use crate::{BoxFuture, Ended, Head, Lease, SagaId, SagaLog, Which, telemetry};

/// The number of sagas per listing. It is high because a listing may have to read all sagas.
pub(super) const PAGE: usize = 10_000;
/// The number of sagas that are recovered at a time, not counting those that wait for a step. Their writes
/// share a synchronisation of the disk, which takes hardly longer than for a single one.
const MAX_RECOVERIES: usize = 4_096;
/// The number of sagas that are forgotten at a time: other writes wait meanwhile.
const FORGOTTEN: usize = 1_000;

/// Counts the sagas of a recovery by their outcome.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Recovered {
    /// All steps were done.
    pub completed: u64,
    /// The steps that had an effect were undone.
    pub undone: u64,
    /// Parked: an operator has to decide.
    pub parked: u64,
    /// Claimed by another engine, before or during the recovery.
    pub taken: u64,
    /// Left alone, because this release cannot read them or lacks one of their steps. They stay due.
    pub foreign: u64,
    /// Not finished, because the log failed. They stay due; this engine claims those that it had claimed
    /// again once their lease has ended.
    pub failed: u64,
}

impl<T: Value, S: Send + Sync + 'static, L: SagaLog> Engine<T, S, L> {
    /// Claims the sagas whose lease has ended, and runs each to its end. The sagas do not wait for each
    /// other.
    ///
    /// If the returned future is dropped, the claimed sagas continue in the background.
    ///
    /// # Errors
    ///
    /// If the log cannot be listed. The errors of single sagas are counted in [`Recovered`].
    pub fn recover(&self) -> impl Future<Output = Result<Recovered>> + Send {
        async move { self.sweep(false, true).await }
    }

    /// Claims the unfinished sagas of all other engines, even if their lease has not ended, and runs each to
    /// its end. Call it when a process starts that is the only one to use the log.
    ///
    /// If another process uses the log after all, the records stay consistent, but steps may be called twice.
    ///
    /// # Errors
    ///
    /// The errors of [`recover`](Self::recover).
    pub fn take_over(&self) -> impl Future<Output = Result<Recovered>> + Send {
        async move { self.sweep(true, true).await }
    }

    /// Recovers sagas and forgets old ones at every interval, until the engine is closed. Spawn it once in
    /// each process.
    ///
    /// Cancel safe.
    pub fn watch(&self, every: Duration) -> impl Future<Output = ()> + Send {
        async move {
            let mut search = SkewedLeases::default();
            loop {
                // A saga that fails now is due again at the next interval. The loop does not wait for the
                // sagas, which may take long.
                if let Err(error) = self.sweep(false, false).await {
                    telemetry::not_searched(&self.0.name, &error);
                }

                let room = Arc::new(Semaphore::new(MAX_RECOVERIES));
                let mut tasks = Tasks(JoinSet::new());
                let early = search.due(&self.0).await;

                let early = early.inspect_err(|error| telemetry::not_searched(&self.0.name, error));
                for head in early.unwrap_or_default() {
                    let place = Arc::clone(&room).acquire_owned().await.ok();
                    tasks.spawn(one(Arc::clone(&self.0), head, place));
                }

                drop(tasks);
                let before = self.0.now().saturating_sub(micros(self.0.keep));
                while let Ok(FORGOTTEN..) = self.0.log.forget(before, FORGOTTEN).await {}

                if self.0.count.closed_within(every).await {
                    return;
                }
            }
        }
    }

    async fn sweep(&self, is_everything: bool, waits: bool) -> Result<Recovered> {
        let engine = &self.0;
        let room = Arc::new(Semaphore::new(MAX_RECOVERIES));
        let mut tasks = Tasks(JoinSet::new());
        let mut total = Recovered::default();

        let mut after: Option<SagaId> = None;
        loop {
            let due = Which::Due(if is_everything { FAR } else { engine.now() });
            let heads = with_retries(|| engine.log.list(due, after.as_ref(), PAGE)).await?;
            let Some(last) = heads.last() else { break };
            after = Some(last.saga.clone());

            for head in heads {
                if is_everything && head.lease.owner == engine.owner {
                    continue;
                }

                // The semaphore is never closed.
                let place = Arc::clone(&room).acquire_owned().await.ok();
                tasks.spawn(one(Arc::clone(engine), head, place));

                while let Some(done) = tasks.0.try_join_next() {
                    total += done.unwrap_or_default();
                }
            }
        }

        while waits && let Some(done) = tasks.0.join_next().await {
            total += done.unwrap_or_default();
        }
        Ok(total)
    }
}

/// Later than any lease ends, and an exact integer on every backend.
pub(super) const FAR: u64 = 1 << 53;

/// Recovered sagas, which continue when this is dropped.
struct Tasks(JoinSet<Recovered>);

impl Tasks {
    fn spawn(&mut self, saga: impl Future<Output = Recovered> + Send + 'static) {
        self.0.spawn(Box::pin(saga) as BoxFuture<'static, Recovered>);
    }
}

impl Drop for Tasks {
    fn drop(&mut self) {
        self.0.detach_all();
    }
}

async fn one<T: Value, S: Send + Sync + 'static, L: SagaLog>(
    engine: Arc<Inner<T, S, L>>,
    head: Head,
    room: Option<OwnedSemaphorePermit>,
) -> Recovered {
    let mut result = Recovered::default();
    let ended = resume(&engine, head, room).await;
    telemetry::recovered(engine.log.capability().backend, &engine.name, &ended);

    let count = match ended {
        Ok(Some(Ended::Completed(()))) => &mut result.completed,
        Ok(Some(Ended::Undone { .. })) => &mut result.undone,
        Ok(Some(Ended::Parked { .. })) => &mut result.parked,
        Ok(None) => &mut result.taken,
        Err(error) => match error.kind() {
            ErrorKind::Conflict => &mut result.taken,
            ErrorKind::Unsupported | ErrorKind::Corrupt => &mut result.foreign,
            _ => &mut result.failed,
        },
    };

    *count = 1;
    result
}

async fn resume<T: Value, S: Send + Sync + 'static, L: SagaLog>(
    engine: &Inner<T, S, L>,
    head: Head,
    room: Option<OwnedSemaphorePermit>,
) -> Result<Option<Ended<()>>> {
    let backend = engine.log.capability().backend;
    let Some(_entered) = engine.count.enter() else {
        return Err(Error::new(
            ErrorKind::Closed,
            backend,
            "recover",
            "the engine was closed",
        ));
    };

    let lease = Lease {
        owner: Arc::clone(&engine.owner),
        until: engine.now() + engine.lease,
    };
    let claimed = claim(engine, &head, &lease).await;

    let claimed = claimed.inspect_err(|error| telemetry::not_recovered(&head.saga, error));
    let Some((head, left)) = claimed? else {
        return Ok(None);
    };

    let owned =
        OwnedSaga::new(head.saga, head.epoch, head.length, lease.until).recovered(head.is_cancelled, room);

    Ok(Some(
        match SagaRun::resume(engine, &owned, left).finish().await? {
            Ended::Completed(_) => Ended::Completed(()),
            Ended::Undone { cause, .. } => Ended::Undone { value: (), cause },
            Ended::Parked { step, why, .. } => Ended::Parked { value: (), step, why },
        },
    ))
}

/// Claims a saga and reads its state. `None` if another engine has it.
async fn claim<T: Value, S: Send + Sync + 'static, L: SagaLog>(
    engine: &Inner<T, S, L>,
    head: &Head,
    lease: &Lease,
) -> Result<Option<(Head, UnfinishedSaga<T, S>)>> {
    // A saga that this release cannot finish is not claimed, so that another release can claim it.
    let Some(seen) = with_retries(|| engine.log.load(&head.saga)).await? else {
        return Ok(None);
    };

    let mut left = UnfinishedSaga::read(engine, &seen)?;
    let Some(stored) = engine.log.claim(head, lease).await? else {
        return Ok(None);
    };

    if stored.head.length != seen.head.length {
        left = UnfinishedSaga::read(engine, &stored)?;
    }
    Ok(Some((stored.head, left)))
}

impl AddAssign for Recovered {
    fn add_assign(&mut self, other: Self) {
        self.completed += other.completed;
        self.undone += other.undone;
        self.parked += other.parked;
        self.taken += other.taken;
        self.foreign += other.foreign;
        self.failed += other.failed;
    }
}
