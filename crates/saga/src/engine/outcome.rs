//! Waits for the end of a saga that another task or process runs.
//!
//! A *parked* saga waits for an operator. That counts as an outcome, too.
#![expect(
    clippy::manual_async_fn,
    reason = "an `async fn` is not provably `Send` with a `dyn` log"
)]

use std::{
    collections::HashMap,
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use backends::{
    __private::{Pauses, excerpt, json},
    Error, ErrorKind, Result, Retry,
};
use parking_lot::Mutex;
use tokio::{sync::Notify, time::timeout};

use super::{Engine, Inner, Value, existing::check_kind, owned_saga::with_retries};
use crate::{
    Phase, SagaId, SagaLog, SagaOutcome,
    backend::Stored,
    plan::Plan,
    replay::{Progress, Replay, StuckStep},
};

/// The pauses between two reads of a saga that another process runs.
const BACKOFF: Pauses = Pauses::new(Duration::from_millis(20), Duration::from_secs(1));

/// In a log in memory, this follows the JSON of a value with numbers that JSON lacks. It makes the text
/// unreadable, because `Some(f64::NAN)` would otherwise be read back as `None`.
pub(super) const NON_FINITE_MARK: &[u8] = b" (NaN and infinities are shown as null)";

/// Callers that wait for a saga, by its id. The engine notifies them if it runs the saga itself.
#[derive(Debug, Default)]
pub(super) struct Waiters {
    /// The number of waiting callers. It is usually zero, and a saga then ends without taking the lock.
    count: AtomicUsize,
    by_saga: Mutex<HashMap<SagaId, SagaWaiters>>,
}

/// The callers that wait for one saga.
#[derive(Debug, Default)]
struct SagaWaiters {
    /// The number of callers; the last one removes the entry. The reference count of `end` cannot replace
    /// this, because a waiter drops its clone outside of the lock.
    count: usize,
    /// Notified when this engine stops running the saga.
    end: Arc<Notify>,
}

/// A caller that waits, until it is dropped.
struct Waiter<'a> {
    waiters: &'a Waiters,
    saga: &'a SagaId,
    end: Arc<Notify>,
}

impl<T: Value, S: Send + Sync + 'static, L: SagaLog> Engine<T, S, L> {
    /// Like [`execute`](Self::execute), but if a saga with this id is in progress in any process, waits for it
    /// instead of returning [`Conflict`](crate::ErrorKind::Conflict). This lets a client retry a request at any
    /// time and get the outcome of the first one.
    ///
    /// Put a timeout around this call. If the saga's process has exited, the saga continues only when another
    /// process [recovers](Self#recovery) it.
    ///
    /// Cancel safe: if you drop the future, the saga continues in the background, as with
    /// [`execute`](Self::execute).
    ///
    /// # Errors
    ///
    /// Returns the same errors as [`execute`](Self::execute), except for
    /// [`Conflict`](crate::ErrorKind::Conflict).
    pub fn execute_or_join(
        &self,
        id: impl Into<SagaId> + Send,
        value: T,
    ) -> impl Future<Output = Result<SagaOutcome<T>>> + Send {
        async move {
            let saga = id.into();
            match self.execute(saga.clone(), value).await {
                // The saga is in progress elsewhere. That includes one that this call began, and that another
                // process has taken over. If it is gone from the log by now, the conflict is returned.
                Err(error) if error.kind() == ErrorKind::Conflict => {
                    wait_for_outcome(&self.inner, &saga).await?.ok_or(error)
                }
                result => result,
            }
        }
    }

    /// Waits until a saga is finished or parked, whichever process runs it. Returns the same outcome as
    /// [`execute`](Self::execute), or `None` if there is no saga with this id. This never starts a saga.
    ///
    /// Use this when a client asks for the result of an earlier request. When a client retries the request
    /// itself, use [`execute_or_join`](Self::execute_or_join).
    ///
    /// Cancel safe.
    ///
    /// # Errors
    ///
    /// Returns [`Timeout`](crate::ErrorKind::Timeout) if the saga is still in progress after `within`, and
    /// [`Unsupported`](crate::ErrorKind::Unsupported) if a newer version of this crate wrote the saga.
    /// Returns [`Config`](crate::ErrorKind::Config) if the saga has none of this engine's steps, and an error if
    /// the log fails.
    pub fn outcome(
        &self,
        id: impl Into<SagaId> + Send,
        within: Duration,
    ) -> impl Future<Output = Result<Option<SagaOutcome<T>>>> + Send {
        async move {
            let engine = &**self.in_use();
            let saga = id.into();
            if let Ok(outcome) = timeout(within, wait_for_outcome(engine, &saga)).await {
                return outcome;
            }

            let text = format!("saga {} is still running after {within:?}", excerpt(saga));
            let error = Error::new(
                ErrorKind::Timeout,
                engine.log.capability().backend,
                "outcome",
                text,
            );
            Err(error.with_retry(Retry::Safe))
        }
    }
}

/// Polls the log until the saga has ended or is parked. A saga that ends in this engine cuts the pause short.
/// Returns `None` if there is no such saga.
async fn wait_for_outcome<T: Value, S, L: SagaLog>(
    engine: &Inner<T, S, L>,
    saga: &SagaId,
) -> Result<Option<SagaOutcome<T>>> {
    let waiter = engine.waiters.register(saga);
    let mut backoff = BACKOFF;
    loop {
        let mut end = pin!(waiter.end.notified());
        // Registered before the read, so that an end in between is not missed.
        end.as_mut().enable();

        let Some(stored) = with_retries(|| engine.log.load(saga)).await? else {
            return Ok(None);
        };

        check_kind(engine, "outcome", &stored)?;
        if let Some(outcome) = stored_outcome(&stored, engine.log.capability().backend)? {
            return Ok(Some(outcome));
        }
        // The end of the pause and a notification both mean: read again.
        let _ = timeout(backoff.pause(), end).await;
    }
}

/// The outcome of a saga, if it has ended or is parked.
pub(super) fn stored_outcome<T: Value>(
    stored: &Stored,
    backend: &'static str,
) -> Result<Option<SagaOutcome<T>>> {
    if stored.head.phase == Phase::Running {
        return Ok(None);
    }

    // The outcome is not stored as such. Replaying the records gives the last value, the reason why the saga
    // was undone (`cause`), and the steps for which it is parked (`stuck`).
    let Replay {
        plan,
        progress,
        value,
    } = Replay::of(stored, backend)?;

    let value = decode_value(&value, backend)?;
    Ok(Some(outcome_of(value, progress, &plan)))
}

impl Waiters {
    fn register<'a>(&'a self, saga: &'a SagaId) -> Waiter<'a> {
        self.count.fetch_add(1, Ordering::SeqCst);

        let mut by_saga = self.by_saga.lock();
        let entry = by_saga.entry(saga.clone()).or_default();
        entry.count += 1;
        let end = Arc::clone(&entry.end);

        Waiter {
            waiters: self,
            saga,
            end,
        }
    }

    /// Notifies the callers that wait for this saga.
    pub(super) fn notify(&self, saga: &SagaId) {
        if self.count.load(Ordering::SeqCst) > 0
            && let Some(entry) = self.by_saga.lock().get(saga)
        {
            entry.end.notify_waiters();
        }
    }
}

impl Drop for Waiter<'_> {
    fn drop(&mut self) {
        let mut by_saga = self.waiters.by_saga.lock();
        if let Some(entry) = by_saga.get_mut(self.saga) {
            entry.count -= 1;
            if entry.count == 0 {
                by_saga.remove(self.saga);
            }
        }

        drop(by_saga);
        self.waiters.count.fetch_sub(1, Ordering::SeqCst);
    }
}

#[test]
fn waiters_that_are_dropped_at_the_same_time_leave_no_entry() {
    let waiters = Waiters::default();
    let saga = SagaId::from("a");
    let first = waiters.register(&saga);
    let second = waiters.register(&saga);

    // The fields of a waiter are dropped after its `drop` has released the lock. This clone stands for a
    // thread that is suspended in between.
    let field_of_first = Arc::clone(&first.end);
    drop(first);
    assert_eq!(waiters.by_saga.lock().len(), 1, "the second still waits");

    drop(second);
    drop(field_of_first);
    assert!(waiters.by_saga.lock().is_empty());
}

/// The outcome of a saga that has ended or is parked.
pub(super) fn outcome_of<T>(value: T, progress: Progress, plan: &Plan) -> SagaOutcome<T> {
    if let Some(StuckStep { step, why }) = progress.stuck.into_iter().next() {
        let step = plan.name(step).to_owned();
        return SagaOutcome::Parked { value, step, why };
    }

    match progress.cause {
        Some(cause) => SagaOutcome::Undone { value, cause },
        None => SagaOutcome::Completed(value),
    }
}

pub(super) fn decode_value<T: Value>(json: &[u8], backend: &'static str) -> Result<T> {
    json::from_slice(json).map_err(|error| {
        let why = if json.ends_with(NON_FINITE_MARK) {
            "the stored value cannot be read, because it has NaN or an infinity".to_owned()
        } else {
            format!(
                "the stored value cannot be read by this version: {}",
                excerpt(error)
            )
        };
        Error::new(ErrorKind::Unsupported, backend, "read", why)
    })
}
