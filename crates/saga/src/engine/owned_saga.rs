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
use crate::{Append, Head, Phase, SagaId, SagaLog, Stored, telemetry};

/// Attempts at a write while the log fails: about 10 s in total.
const MAX_ATTEMPTS: u32 = 16;
/// In a recovered saga, an attempt at a step releases its permits after this time.
const SLOW_ATTEMPT: Duration = Duration::from_millis(100);

/// The owner's copy of the *head* of its saga: the state that the log keeps beside the records. The fields
/// are atomic, because parallel steps share them.
#[derive(Debug)]
pub(super) struct OwnedSaga {
    pub(super) saga: SagaId,
    /// The fencing token of this owner. The log rejects its appends once another owner has claimed the saga.
    pub(super) epoch: u64,
    /// The number of records.
    length: AtomicU64,
    /// The end of the lease, in microseconds since the Unix epoch.
    lease_end: AtomicU64,
    /// Whether a cancel was requested.
    is_cancelled: AtomicBool,
    /// Ends a pause between two attempts after a cancel. Created at the first pause.
    cancel_signal: OnceLock<Arc<Notify>>,
    is_recovered: bool,
    /// The permit of a recovered saga: only so many are recovered at a time.
    recovery_permit: Mutex<Option<OwnedSemaphorePermit>>,
}

impl OwnedSaga {
    /// A saga that this engine has just begun, with a lease that ends at `until`.
    pub(super) fn begun(saga: SagaId, until: u64) -> Self {
        let first_epoch = 1;
        let record_count = 1;
        Self::new(saga, first_epoch, record_count, until)
    }

    fn new(saga: SagaId, epoch: u64, length: u64, until: u64) -> Self {
        Self {
            saga,
            epoch,
            length: AtomicU64::new(length),
            lease_end: AtomicU64::new(until),
            is_cancelled: AtomicBool::new(false),
            cancel_signal: OnceLock::new(),
            is_recovered: false,
            recovery_permit: Mutex::new(None),
        }
    }

    /// A saga that this engine has claimed from another one. `head` is its state after the claim.
    pub(super) fn recovered(head: Head, until: u64, recovery_permit: Option<OwnedSemaphorePermit>) -> Self {
        Self {
            is_cancelled: AtomicBool::new(head.is_cancelled),
            is_recovered: true,
            recovery_permit: Mutex::new(recovery_permit),
            ..Self::new(head.saga, head.epoch, head.length, until)
        }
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
            let needs_renewal = self.lease_end.load(Ordering::Relaxed) < at + engine.lease_micros / 2;
            // An append without a record always renews the lease.
            let until = (needs_renewal || record.is_none()).then_some(at + engine.lease_micros);

            let append = Append {
                epoch: self.epoch,
                place: length,
                record,
                phase,
                until,
                at,
            };

            match engine.log.append(&self.saga, append).await {
                Ok(is_cancelled) => return Ok(self.update_head(&append, is_cancelled)),
                Err(error) if !should_retry(&error, attempt) => return Err(error),
                Err(error) => {
                    // Only the first failure of an append is reported.
                    if attempt == 1 {
                        telemetry::append_failed(&self.saga, &error);
                    }
                    sleep(backoff_delay(attempt)).await;
                }
            }

            // Time has passed in the pause, so the next attempt decides anew whether to renew the lease.
            at = engine.now();
        }
    }

    /// Ends or parks the saga by an append without a record.
    pub(super) async fn set_final_phase<T, S, L: SagaLog>(
        &self,
        engine: &Inner<T, S, L>,
        phase: Phase,
    ) -> Result<()> {
        let conflict = match self.append(engine, None, phase, engine.now()).await {
            Err(error) if error.kind() == ErrorKind::Conflict => error,
            result => return result.map(drop),
        };

        // An ended saga refuses every append without a record, also the repetition of one whose response was
        // lost. If the epoch is still that of this owner, nobody else can have ended the saga.
        match with_retries(|| engine.log.load(&self.saga)).await? {
            Some(Stored { head, .. }) if head.epoch == self.epoch && head.phase == phase => Ok(()),
            _ => Err(conflict),
        }
    }

    /// Applies an append that the log has accepted to the local state. Returns the phase of the saga.
    fn update_head(&self, append: &Append<'_>, is_cancelled: bool) -> Phase {
        let new_length = append.place + u64::from(append.record.is_some());
        self.length.store(new_length, Ordering::Relaxed);

        if let Some(until) = append.until {
            self.lease_end.store(until, Ordering::Relaxed);
        }
        if is_cancelled {
            self.is_cancelled.store(true, Ordering::Relaxed);
        }

        append.resulting_phase(is_cancelled)
    }

    /// Renews the lease while a step runs. Returns only when another owner has claimed the saga.
    pub(super) async fn keep_lease<T, S, L: SagaLog>(&self, engine: &Inner<T, S, L>) -> Error {
        loop {
            // Renews three times per lease, so that one failure does not lose it.
            sleep(Duration::from_micros(engine.lease_micros / 3)).await;
            match self.append(engine, None, Phase::Running, engine.now()).await {
                Err(error) if error.kind() == ErrorKind::Conflict => return error,
                // If the log is still failing, the next append reports it.
                Ok(_) | Err(_) => {}
            }
        }
    }

    /// Runs an attempt at a step. In a recovered saga, the attempt first waits for a permit, and releases it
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

        // The attempt is slow. It continues without its permits, so that it does not block other sagas.
        drop(permit);
        self.release_recovery_permit(engine);
        attempt.await
    }

    /// Allows another saga to be recovered while this one waits. If the engine already runs its maximum of
    /// sagas, the permit is kept, so that recovery adds no more.
    pub(super) fn release_recovery_permit<T, S, L>(&self, engine: &Inner<T, S, L>) {
        if engine.running.count() < engine.max_running {
            drop(self.recovery_permit.lock().take());
        }
    }

    /// Returns the `Notify` by which a cancel in this engine ends a pause. The first call registers it in the
    /// engine, and `remove_cancel_signal` removes it.
    pub(super) fn cancel_signal<T, S, L>(&self, engine: &Inner<T, S, L>) -> &Arc<Notify> {
        self.cancel_signal.get_or_init(|| {
            let signal = Arc::default();
            engine
                .cancel_signals
                .lock()
                .insert(self.saga.clone(), Arc::clone(&signal));
            signal
        })
    }

    /// Called when the saga has ended, or has another owner.
    pub(super) fn remove_cancel_signal<T, S, L>(&self, engine: &Inner<T, S, L>) {
        let Some(signal) = self.cancel_signal.get() else {
            return;
        };
        let mut signals = engine.cancel_signals.lock();

        // A later owner in the same process has registered a signal of its own, which stays.
        if let Some(registered) = signals.get(&self.saga)
            && Arc::ptr_eq(registered, signal)
        {
            signals.remove(&self.saga);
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
            Err(error) if should_retry(&error, attempt) => sleep(backoff_delay(attempt)).await,
            result => return result,
        }
    }
}

/// The pause after this many failed calls to the log: 20 ms after the first, doubling up to 1.28 s.
fn backoff_delay(attempt: u32) -> Duration {
    Duration::from_millis(10 << attempt.min(7))
}

/// Whether a call to the log is repeated after this attempt has failed.
fn should_retry(error: &Error, attempt: u32) -> bool {
    error.retry() != Retry::Never && attempt < MAX_ATTEMPTS
}
