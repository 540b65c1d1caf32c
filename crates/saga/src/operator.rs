//! Manual decisions about *parked* sagas: those with a step or compensation that failed in all its
//! attempts.
//!
//! The [`Operator`] calls no step. It claims the saga, appends its decision as records, and lets the
//! lease expire, so that an engine continues from there.
//!
//! The step that has failed is *stuck*. The *pivot* is the first step that cannot be undone. A saga is *due*
//! for recovery once its lease has ended.

#![expect(
    clippy::manual_async_fn,
    reason = "an `async fn` is not provably `Send` with a `dyn` log"
)]

use std::sync::Arc;

use backends::{Error, ErrorKind, Result};
use clock::{Clock, WallClock};

use crate::{
    Append, Head, History, Lease, ListFilter, Phase, SagaId, SagaLog, record::Event, replay::Replay,
    step_set::StepSet,
};

/// How long a decision may take to write, in microseconds, before engines may claim the saga.
const LEASE_MICROS: u64 = 10_000_000;

/// Lists and shows the sagas of a log, and decides about parked ones. It needs no code of the steps.
///
/// ```
/// use saga::{ListFilter, Operator, SagaLog};
///
/// async fn retry_parked(log: impl SagaLog) -> saga::Result<()> {
///     let operator = Operator::new(log);
///     for head in operator.list(ListFilter::Parked, None, 100).await? {
///         operator.retry(&head.saga).await?;
///     }
///     Ok(())
/// }
/// ```
#[derive(Debug)]
pub struct Operator<L> {
    log: L,
    clock: Arc<dyn Clock>,
}

impl<L: SagaLog> Operator<L> {
    /// Creates an operator for this log.
    pub fn new(log: L) -> Self {
        Self {
            log,
            clock: Arc::new(WallClock),
        }
    }

    /// Lists sagas, see [`SagaLog::list`]. Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of the log.
    pub fn list(
        &self,
        filter: ListFilter,
        after: Option<&SagaId>,
        limit: usize,
    ) -> impl Future<Output = Result<Vec<Head>>> + Send {
        async move { self.log.list(filter, after, limit).await }
    }

    /// Returns the history of a saga. Cancel safe.
    ///
    /// # Errors
    ///
    /// The errors of the log; [`Unsupported`](crate::ErrorKind::Unsupported) if a newer release wrote the
    /// saga.
    pub fn show(&self, saga: &SagaId) -> impl Future<Output = Result<Option<History>>> + Send {
        async move {
            let stored = self.log.load(saga).await?;
            stored
                .map(|stored| History::read(&stored, self.log.capability().backend))
                .transpose()
        }
    }

    /// Lets a parked saga continue where it stopped, with all its attempts available again. An engine
    /// continues it at its next recovery.
    ///
    /// Not cancel safe, but safe to repeat.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if the saga is not parked,
    /// [`Conflict`](crate::ErrorKind::Conflict) if another operator decided at the same time; the errors of
    /// the log.
    pub fn retry(&self, saga: &SagaId) -> impl Future<Output = Result<()>> + Send {
        async move { self.decide("retry", saga, |_| Ok(vec![Event::Retried])).await }
    }

    /// Marks `step` or its compensation as done by hand, and lets the saga continue from there. The log keeps
    /// `why`.
    ///
    /// Not cancel safe: a repeated call returns [`Invalid`](crate::ErrorKind::Invalid).
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if the saga is not parked at that step; the errors of
    /// [`retry`](Self::retry).
    pub fn resolve(&self, saga: &SagaId, step: &str, why: &str) -> impl Future<Output = Result<()>> + Send {
        async move {
            let decision = |replay: &Replay| match find_stuck(replay, step) {
                Some(index) => Ok(vec![Event::Settled { step: index, why }]),
                None => Err(format!(
                    "saga {saga} is parked at {}, not at {step}",
                    stuck_names(replay)
                )),
            };
            self.decide("resolve", saga, decision).await
        }
    }

    /// Declares that the pivot `step`, at which the saga is parked, had no effect, and undoes the steps
    /// before it. The log keeps `why`.
    ///
    /// Not cancel safe, but safe to repeat: the call returns [`Invalid`](crate::ErrorKind::Invalid) once the
    /// decision is stored. An interrupted call may have [retried](Self::retry) the saga instead.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if the saga is not parked at its pivot, or if `step` is not the
    /// pivot; the errors of [`retry`](Self::retry).
    pub fn refuse(&self, saga: &SagaId, step: &str, why: &str) -> impl Future<Output = Result<()>> + Send {
        async move {
            self.decide("refuse", saga, |replay| match find_stuck(replay, step) {
                Some(index) if replay.plan.pivot() == Some(index) && !replay.state.is_undoing => {
                    // Only a step in progress can refuse, so the stuck one is resumed first.
                    Ok(vec![Event::Retried, Event::Refused { step: index, why }])
                }
                _ => Err(format!("saga {saga} is not parked at a pivot {step}")),
            })
            .await
        }
    }

    /// Claims a parked saga, and appends the events that `decision` returns. An error of `decision` is the
    /// reason why the request is invalid.
    async fn decide<'a>(
        &self,
        op: &'static str,
        saga: &SagaId,
        decision: impl FnOnce(&Replay) -> Result<Vec<Event<'a>>, String>,
    ) -> Result<()> {
        let backend = self.log.capability().backend;
        let invalid = |why: String| Error::new(ErrorKind::Invalid, backend, op, why);
        let conflict = || {
            let why = format!("saga {saga} was changed meanwhile by another operator or owner");
            Error::new(ErrorKind::Conflict, backend, op, why)
        };

        let Some(stored) = self.log.load(saga).await? else {
            return Err(invalid(format!("there is no saga {saga}")));
        };
        if stored.head.phase != Phase::Parked {
            return Err(invalid(format!("saga {saga} is not parked")));
        }

        // All events are checked and encoded before the claim.
        let replay = Replay::of(&stored, backend)?;
        let events = decision(&replay).map_err(invalid)?;
        let now = self.clock.now().as_micros();
        let records = encode_events(&replay, &events, now).ok_or_else(conflict)?;

        // The claim starts a new epoch, so only one of several operators can append. It fails if the saga has
        // changed since it was loaded.
        let lease = Lease {
            owner: "operator".into(),
            until: now + LEASE_MICROS,
        };
        let claimed = self.log.claim(&stored.head, &lease).await?.ok_or_else(conflict)?;

        for (index, (record, phase)) in records.iter().enumerate() {
            let is_last = index + 1 == records.len();
            let append = Append {
                epoch: claimed.head.epoch,
                place: claimed.head.length + index as u64,
                record: Some(record),
                phase: *phase,
                // The last record ends the lease, which makes the saga due at once.
                until: is_last.then_some(now),
                at: now,
            };
            self.log.append(saga, append).await?;
        }

        Ok(())
    }
}

/// Encodes each event as a record, with the phase of the saga after it. Returns `None` if an event
/// contradicts the records before it.
fn encode_events(replay: &Replay, events: &[Event<'_>], now: u64) -> Option<Vec<(Vec<u8>, Phase)>> {
    // No engine runs a parked saga.
    let steps_in_progress = StepSet::EMPTY;
    let mut state = replay.state;
    let mut records = Vec::with_capacity(events.len());

    for event in events {
        state.apply(&replay.plan, event.change()?).ok()?;
        let phase = state.next(&replay.plan, steps_in_progress).phase();

        let mut record = Vec::new();
        event.write(now, &mut record);
        records.push((record, phase));
    }

    Some(records)
}

/// The names of the stuck steps, separated by commas.
fn stuck_names(replay: &Replay) -> String {
    let names: Vec<_> = replay
        .stuck
        .iter()
        .map(|stuck| replay.plan.name(stuck.step))
        .collect();
    names.join(", ")
}

/// The index of the step `name`, if the saga is parked at it.
fn find_stuck(replay: &Replay, name: &str) -> Option<usize> {
    let mut stuck = replay.stuck.iter().map(|stuck| stuck.step);
    stuck.find(|index| replay.plan.name(*index) == name)
}
