//! A saga that this process owns: appends its records, and renews its lease.
//!
//! A *recovered* saga was claimed from another engine. Two semaphores keep a recovery from flooding the
//! services: one limits the sagas that are recovered at a time, and one the attempts at their steps. A
//! saga that is slow returns both permits, so that it does not block the others.

use std::{
    pin::pin,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    time::Duration,
};

use backends::{Error, ErrorKind, Result, Retry};
use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit},
    time::{sleep, timeout},
};

use super::Inner;
use crate::{Append, Phase, SagaId, SagaLog, telemetry};

/// Attempts at a write while the log fails: about 10 s in total.
const MAX_ATTEMPTS: u32 = 16;
/// An attempt at a step of a recovered saga that takes longer returns its permits.
const SLOW_ATTEMPT: Duration = Duration::from_millis(100);

/// What the owner knows of the head of its saga. The fields are atomic, because parallel steps share
/// them.
#[derive(Debug)]
pub(super) struct OwnedSaga {
    pub(super) saga: SagaId,
    /// The fencing token of this owner. The log rejects its appends once another owner has claimed the saga.
    pub(super) epoch: u64,
    /// The number of records.
    length: AtomicU64,
    /// The end of the lease, in microseconds since the Unix epoch.
    until: AtomicU64,
    /// Whether a cancel was requested.
    is_cancelled: AtomicBool,
    /// Ends a pause between two attempts after a cancel. Created at the first pause.
    pausing: OnceLock<Arc<Notify>>,
    is_recovered: bool,
    /// The permit of a recovered saga: only so many are recovered at a time.
    recovery_permit: Mutex<Option<OwnedSemaphorePermit>>,
}

impl OwnedSaga {
    pub(super) fn new(saga: SagaId, epoch: u64, length: u64, until: u64) -> Self {
        Self {
            saga,
            epoch,
            length: AtomicU64::new(length),
            until: AtomicU64::new(until),
            is_cancelled: AtomicBool::new(false),
            pausing: OnceLock::new(),
            is_recovered: false,
            recovery_permit: Mutex::new(None),
        }
    }

    /// Marks the saga as recovered.
    pub(super) fn recovered(
        mut self,
        is_cancelled: bool,
        recovery_permit: Option<OwnedSemaphorePermit>,
    ) -> Self {
        self.is_cancelled = AtomicBool::new(is_cancelled);
        self.is_recovered = true;
        self.recovery_permit = Mutex::new(recovery_permit);
        self
    }

    pub(super) fn is_cancelled(&self) -> bool {
        self.is_cancelled.load(Ordering::Relaxed)
    }

    /// Appends a record with the time `at`, and renews the lease if less than half of it is left. Retries for
    /// about 10 s while the log fails. Returns the phase of the saga after the append.
    pub(super) async fn append<T, S, L: SagaLog>(
        &self,
        engine: &Inner<T, S, L>,
        record: Option<&[u8]>,
        phase: Phase,
        mut at: u64,
    ) -> Result<Phase> {
        let length = self.length.load(Ordering::Relaxed);
        let mut attempt = 0;
        loop {
            attempt += 1;
            let needs_renewal = self.until.load(Ordering::Relaxed) < at + engine.lease / 2;
            // An append without a record always renews the lease.
            let until = (needs_renewal || record.is_none()).then_some(at + engine.lease);

            let append = Append {
                epoch: self.epoch,
                place: length,
                record,
                phase,
                until,
                at,
            };

            match engine.log.append(&self.saga, append).await {
                Ok(is_cancelled) => {
                    self.length
                        .store(length + u64::from(record.is_some()), Ordering::Relaxed);

                    if let Some(until) = until {
                        self.until.store(until, Ordering::Relaxed);
                    }

                    if is_cancelled {
                        self.is_cancelled.store(true, Ordering::Relaxed);
                    }

                    // After a cancel request, the log does not let a record end the saga.
                    let is_end_deferred = is_cancelled && record.is_some() && phase == Phase::Ended;
                    return Ok(if is_end_deferred { Phase::Running } else { phase });
                }
                Err(error) if error.retry() == Retry::Never || gives_up(attempt) => return Err(error),
                Err(error) => {
                    if attempt == 1 {
                        telemetry::not_stored(&self.saga, &error);
                    }
                    sleep(pause(attempt)).await;
                }
            }

            at = engine.now();
        }
    }

    /// Renews the lease while a step runs. Returns only when another owner has claimed the saga.
    pub(super) async fn renew<T, S, L: SagaLog>(&self, engine: &Inner<T, S, L>) -> Error {
        loop {
            // Renews three times per lease, so that one failure does not lose it.
            sleep(Duration::from_micros(engine.lease / 3)).await;
            match self.append(engine, None, Phase::Running, engine.now()).await {
                Err(error) if error.kind() == ErrorKind::Conflict => return error,
                // If the log is still failing, the next append reports it.
                Ok(_) | Err(_) => {}
            }
        }
    }

    /// Runs an attempt at a step. In a recovered saga, the attempt first waits for a permit, and returns it
    /// after `SLOW_ATTEMPT` at the latest.
    pub(super) async fn with_attempt_permit<R, T, S, L>(
        &self,
        engine: &Inner<T, S, L>,
        attempt: impl Future<Output = R>,
    ) -> R {
        if !self.is_recovered {
            return attempt.await;
        }

        // The semaphore is never closed.
        let permit = engine.attempt_permits.acquire().await.ok();
        let mut attempt = pin!(attempt);
        if let Ok(result) = timeout(SLOW_ATTEMPT, &mut attempt).await {
            return result;
        }

        drop(permit);
        self.release_recovery_permit(engine);
        attempt.await
    }

    /// Allows another saga to be recovered while this one waits, unless too many sagas are in progress.
    pub(super) fn release_recovery_permit<T, S, L>(&self, engine: &Inner<T, S, L>) {
        if engine.count.running() < engine.max_running {
            drop(self.recovery_permit.lock().take());
        }
    }

    /// Returns the `Notify` by which a cancel in this engine ends a pause. The first call registers it in the
    /// engine, and `leave` removes it.
    pub(super) fn pausing<T, S, L>(&self, engine: &Inner<T, S, L>) -> &Arc<Notify> {
        self.pausing.get_or_init(|| {
            let pausing = Arc::default();
            engine
                .pausing
                .lock()
                .insert(self.saga.clone(), Arc::clone(&pausing));
            pausing
        })
    }

    /// Called when the saga has ended, or has another owner.
    pub(super) fn leave<T, S, L>(&self, engine: &Inner<T, S, L>) {
        if let Some(own) = self.pausing.get() {
            let mut pausing = engine.pausing.lock();
            // A later owner in the same process has an entry of its own.
            if pausing
                .get(&self.saga)
                .is_some_and(|pausing| Arc::ptr_eq(pausing, own))
            {
                pausing.remove(&self.saga);
            }
        }
    }
}

/// Repeats an idempotent call to the log for about 10 s while it fails.
pub(super) async fn with_retries<R, F: Future<Output = Result<R>>>(
    mut request: impl FnMut() -> F,
) -> Result<R> {
    let mut attempt = 0;
    loop {
        attempt += 1;
        match request().await {
            Err(error) if error.retry() != Retry::Never && !gives_up(attempt) => sleep(pause(attempt)).await,
            result => return result,
        }
    }
}

/// The pause after this many failed calls to the log: 20 ms after the first, doubling up to 1.28 s.
fn pause(attempt: u32) -> Duration {
    Duration::from_millis(10 << attempt.min(7))
}

/// Whether this was the last attempt at a call to the log.
const fn gives_up(attempt: u32) -> bool {
    attempt >= MAX_ATTEMPTS
}
