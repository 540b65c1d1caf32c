//! Manual decisions about *parked* sagas: those with a step or compensation that failed in all its
//! attempts.
//!
//! The [`Operator`] calls no step. It claims the saga, appends its decision as records, and lets the
//! lease expire, so that an engine continues from there.
//!
//! The step that has failed is *stuck*. The *pivot* is the first step that cannot be undone. A saga is *due*
//! for recovery once its lease has ended.

// `async fn` does not work with an `Arc<dyn DynSagaLog>`, as in `engine.rs`.
#![expect(clippy::manual_async_fn, reason = "see above")]

use std::sync::Arc;

use backends::{Error, ErrorKind, Result};
use clock::{Clock, WallClock};

use crate::{
    Append, Head, History, Lease, ListFilter, Phase, SagaId, SagaLog, plan::one, record::Event,
    replay::Replay,
};

/// How long a decision may take to write, in microseconds, before engines may claim the saga.
const LEASE: u64 = 10_000_000;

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
    /// Not cancel safe: a repeated call returns `Invalid`.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if the saga is not parked at that step; the errors of
    /// [`retry`](Self::retry).
    pub fn resolve(&self, saga: &SagaId, step: &str, why: &str) -> impl Future<Output = Result<()>> + Send {
        async move {
            self.decide("resolve", saga, |replay| {
                let Some(index) = find_stuck(replay, step) else {
                    let stuck: Vec<_> = replay
                        .stuck
                        .iter()
                        .map(|(index, _)| replay.plan.name(*index))
                        .collect();
                    return Err(format!(
                        "saga {saga} is parked at {}, not at {step}",
                        stuck.join(", ")
                    ));
                };
                Ok(vec![Event::Settled { step: index, why }])
            })
            .await
        }
    }

    /// Declares that the pivot `step`, at which the saga is parked, had no effect, and undoes the steps
    /// before it. The log keeps `why`.
    ///
    /// Not cancel safe, but safe to repeat: the call returns `Invalid` once the decision is stored. An
    /// interrupted call may have [retried](Self::retry) the saga instead.
    ///
    /// # Errors
    ///
    /// [`Invalid`](crate::ErrorKind::Invalid) if the saga is not parked at its pivot, or if `step` is not the
    /// pivot; the errors of [`retry`](Self::retry).
    pub fn refuse(&self, saga: &SagaId, step: &str, why: &str) -> impl Future<Output = Result<()>> + Send {
        async move {
            self.decide("refuse", saga, |replay| match find_stuck(replay, step) {
                Some(index) if one(index) == replay.plan.pivot() && !replay.state.is_undoing => {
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
        let refuse = |kind, why| Error::new(kind, backend, op, why);
        let stored = self.log.load(saga).await?;

        let stored = stored.ok_or_else(|| refuse(ErrorKind::Invalid, format!("there is no saga {saga}")))?;
        if stored.head.phase != Phase::Parked {
            return Err(refuse(ErrorKind::Invalid, format!("saga {saga} is not parked")));
        }

        let mut replay = Replay::of(&stored, backend, |_, _, _| {})?;
        let events = decision(&replay).map_err(|why| refuse(ErrorKind::Invalid, why))?;

        let lost = || {
            refuse(
                ErrorKind::Conflict,
                format!("saga {saga} was changed meanwhile by another operator or owner"),
            )
        };

        let at = self.clock.now().as_micros();
        // Checks and encodes all events before the claim. Each gets the phase that follows it while no step
        // is in progress.
        let mut writes = Vec::with_capacity(events.len());
        for event in events {
            if event
                .change()
                .is_none_or(|change| replay.state.apply(&replay.plan, change).is_err())
            {
                return Err(lost());
            }

            let mut record = Vec::new();
            event.write(at, &mut record);
            writes.push((record, replay.state.next(&replay.plan, 0).phase()));
        }

        let lease = Lease {
            owner: "operator".into(),
            until: at + LEASE,
        };
        let claimed = self.log.claim(&stored.head, &lease).await?.ok_or_else(lost)?;
        let epoch = claimed.head.epoch;
        let last = writes.len() - 1;

        for (index, (record, phase)) in writes.iter().enumerate() {
            let append = Append {
                epoch,
                place: claimed.head.length + index as u64,
                record: Some(record),
                phase: *phase,
                // The last record makes the saga due at once.
                until: (index == last).then_some(at),
                at,
            };
            self.log.append(saga, append).await?;
        }

        Ok(())
    }
}

/// The index of the step `name`, if the saga is parked at it.
fn find_stuck(replay: &Replay, name: &str) -> Option<usize> {
    let mut stuck = replay.stuck.iter().map(|(index, _)| *index);
    stuck.find(|index| replay.plan.name(*index) == name)
}
